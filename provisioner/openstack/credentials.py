"""Reads clouds.yaml with the official SDK. The environment and the SDK's other files have no say."""

import logging
from typing import Any

from failures import Failure
from settings import Settings


def load_region(settings: Settings) -> tuple[Any, list[str]]:
    """Returns the SDK's `CloudRegion`, which has not contacted the cloud yet, and the entry's `regions`."""
    try:
        from openstack.config.loader import OpenStackConfig
    except ImportError:
        raise Failure("the OpenStack SDK is missing on this machine: install the package python3-openstacksdk") from None
    # Its warnings would repeat our errors.
    logging.disable(logging.WARNING)
    path = settings.clouds
    clouds = read_clouds(path)
    name = choose_cloud(settings, sorted(clouds))
    overrides = {key: value for key, value in {"cacert": settings.ca, "region_name": settings.region}.items() if value}
    # A dashboard writes all regions, whichever its user has selected.
    regions = [str(it.get("name") if isinstance(it, dict) else it) for it in clouds[name].get("regions") or []]
    if settings.region and regions and settings.region not in regions:
        raise Failure(f"the cloud {name} in {path} has no region {settings.region}: set `openstack.region` to one of {', '.join(regions)}")
    try:
        config = OpenStackConfig(config_files=[path], secure_files=[], vendor_files=[], load_envvars=False)
        region = config.get_one(name, **overrides)
    except Exception as error:
        # Only this message is known to hold nothing but the names of fields.
        reason = str(error) if type(error).__name__ == "MissingRequiredOptions" else type(error).__name__
        advice = "check that its `auth` has every field, including the password or `application_credential_secret`"
        raise Failure(f"the cloud {name} in {path} is unusable ({reason}): {advice}") from None
    if region.config["auth_type"].endswith("password") and not region.config["auth"].get("password"):
        raise Failure(f"the cloud {name} in {path} has no `auth.password`, and secure.yaml is not read: add it, or use an application credential")
    return region, regions


def read_clouds(path: str) -> dict[str, Any]:
    """The file's entries. The SDK would skip a file that it cannot open, and its parser's messages quote the password."""
    import yaml

    try:
        with open(path, encoding="utf-8") as file:
            text = file.read()
    except OSError as error:
        raise Failure(f"the clouds file {path} cannot be read ({error.strerror}): correct `openstack.clouds`") from None
    except UnicodeDecodeError:
        raise Failure(f"the clouds file {path} is not in UTF-8: save it in that encoding") from None
    if "export OS_" in text:
        raise Failure(f"the clouds file {path} is an openrc script: download the clouds.yaml from the cloud's dashboard instead")
    try:
        document = yaml.safe_load(text)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        place = f" in line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise Failure(f"the clouds file {path} is not a valid clouds.yaml{place}: check the quotes there, and indent with spaces") from None
    clouds = document.get("clouds") if isinstance(document, dict) else None
    if not isinstance(clouds, dict) or not clouds or not all(isinstance(it, dict) for it in clouds.values()):
        raise Failure(f"the clouds file {path} has no entry under `clouds:`: download it again from the cloud's dashboard")
    return clouds


def choose_cloud(settings: Settings, names: list[str]) -> str:
    if settings.cloud is None and len(names) == 1:
        return names[0]
    if settings.cloud in names:
        return str(settings.cloud)
    condition = "has several clouds" if settings.cloud is None else f"has no cloud {settings.cloud}"
    raise Failure(f"the clouds file {settings.clouds} {condition}: set `openstack.cloud` to one of {', '.join(names)}")
