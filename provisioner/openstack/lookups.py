"""Finds the image, the network and the zones that the settings name."""

import re

from cloud import GLANCE, NEUTRON, NOVA, Cloud, Json, Service
from failures import Failure
from settings import Settings
from tags import tag


def has_servers(cloud: Cloud, settings: Settings) -> bool:
    return bool(cloud.get(NOVA, "/servers", tags=tag("owner", settings.owner), limit="1")["servers"])


def ambiguous_region(cloud: Cloud) -> str | None:
    """The message for credentials that are valid in several regions, of which no setting chooses one."""
    others = cloud.other_regions()
    return f"the credentials are for {cloud.location()}, but also for {', '.join(others)}: set `openstack.region`" if others else None


def find_image(cloud: Cloud, settings: Settings) -> Json:
    images = cloud.get(GLANCE, "/images", **filter_for(settings.image))["images"]
    if not images and "id" in filter_for(settings.image):
        # Listings omit hidden and community images, as clouds mark their outdated ones.
        images = [it for it in [cloud.find(GLANCE, f"/images/{settings.image}")] if it]
    image = only_one("image", settings.image, "image", images)
    if image["status"] != "active":
        raise Failure(f"the image {settings.image} is {image['status']}, not active: set `openstack.image` to another")
    return image


def find_network(cloud: Cloud, settings: Settings) -> Json:
    networks = cloud.get_all(NEUTRON, "/networks", "networks", **filter_for(settings.network))
    network = only_one("network", settings.network, "network", networks)
    # The node guard trusts source addresses, and a tenant is root on its hosts.
    if network.get("port_security_enabled") is False:
        raise Failure(
            f"the network {settings.network} has port security disabled, so a tenant could use another's addresses: "
            "run `openstack network set --enable-port-security` on it"
        )
    return network


def available_zones(cloud: Cloud, service: Service = NOVA) -> list[str]:
    zones = cloud.get(service, "/os-availability-zone")["availabilityZoneInfo"]
    return sorted(it["zoneName"] for it in zones if it["zoneState"]["available"])


def usable_zones(configured: list[str], available: list[str]) -> list[str]:
    return [it for it in configured if it in available] if configured else available


def filter_for(name_or_id: str) -> dict[str, str]:
    is_id = re.fullmatch("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", name_or_id)
    return {"id" if is_id else "name": name_or_id}


def only_one(kind: str, name: str, setting: str, matches: list[Json]) -> Json:
    """Never guesses: another project can share an object of the same name."""
    if not matches:
        raise Failure(f"the {kind} {name} does not exist: set `openstack.{setting}` to one of `openstack {kind} list`")
    if len(matches) > 1:
        raise Failure(f"the {kind} name {name} is ambiguous: give an ID in `openstack.{setting}`")
    return matches[0]
