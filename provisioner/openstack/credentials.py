"""Reads clouds.yaml with the official SDK. The environment and the SDK's other files have no say."""

import logging
from typing import Any

from failures import Failure
from settings import Settings


def load_region(settings: Settings) -> Any:
    """Returns the SDK's `CloudRegion`, which has not contacted the cloud yet."""
    try:
        from openstack.config.loader import OpenStackConfig
    except ImportError:
        raise Failure("the OpenStack SDK is missing on this machine: install the package python3-openstacksdk") from None
    # Its warnings would repeat our errors.
    logging.disable(logging.WARNING)
    path = settings.clouds
    try:
        # The SDK skips a file that it cannot open.
        with open(path, "rb"):
            config = OpenStackConfig(config_files=[path], secure_files=[], vendor_files=[], load_envvars=False)
    except OSError as error:
        raise Failure(f"the clouds file {path} cannot be read ({error.strerror}): correct `openstack.clouds`") from None
    except Exception:
        # A parser's message quotes the file, with its password.
        raise Failure(f"the clouds file {path} is not a valid clouds.yaml: download it again from the cloud's dashboard") from None
    name = choose_cloud(settings, sorted(config.get_cloud_names()))
    try:
        return config.get_one(name, **({"cacert": settings.ca} if settings.ca else {}))
    except Exception as error:
        # Only this message is known to hold nothing but the names of fields.
        reason = str(error) if type(error).__name__ == "MissingRequiredOptions" else type(error).__name__
        advice = "check that its `auth` has every field, including the password or `application_credential_secret`"
        raise Failure(f"the cloud {name} in {path} is unusable ({reason}): {advice}") from None


def choose_cloud(settings: Settings, names: list[str]) -> str:
    if settings.cloud is None and len(names) == 1:
        return names[0]
    if settings.cloud in names:
        return str(settings.cloud)
    condition = "has several clouds" if settings.cloud is None else f"has no cloud {settings.cloud}"
    raise Failure(f"the clouds file {settings.clouds} {condition}: set `openstack.cloud` to one of {', '.join(names)}")
