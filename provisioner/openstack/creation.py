"""Creates one server, with a port of its own, and a boot volume if its flavor needs one."""

from dataclasses import dataclass

from cloud import NEUTRON, NOVA, Cloud, Json
from failures import Failure, NoCapacity, Rejected, Undecided
from flavors import Flavors
from holdings import delete_port, wait_while_listed
from lookups import find_image, find_network
from placement import ensure_server_group
from polling import TURN_SECONDS, turn
from protocol import Request
from security_groups import ensure_groups
from servers import BOOT_VOLUME, HOST_KEY, PORT, Port
from settings import Settings
from tags import KEY, Scope
from volumes import create_boot_volume, discard_volume, read_volume


@dataclass(frozen=True)
class Blueprint:
    image: Json
    flavor_id: str
    needs_boot_volume: bool
    network_id: str
    # Nova's guide warns against naming its default zone, which would keep the server from being migrated to a later one.
    names_zone: bool

    @staticmethod
    def resolve(cloud: Cloud, settings: Settings, flavors: Flavors, size: str, available_zones: list[str]) -> "Blueprint":
        image = find_image(cloud, settings)
        flavor, needs_boot_volume = flavors.choose_for_creation(size, image["min_disk"])
        return Blueprint(image, flavor.id, needs_boot_volume, find_network(cloud, settings)["id"], available_zones != ["nova"])


def create_server(cloud: Cloud, settings: Settings, request: Request, blueprint: Blueprint, zone: str, joins_group: bool) -> str:
    """Returns its ID. After `Undecided`, the port, the volume or the server may exist.

    No port or volume is offered to two servers: when one of them failed or was deleted, Nova would take it from the other.
    """
    scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
    metadata: Json = {KEY: scope.key, HOST_KEY: request.text("host_key")}
    server: Json = {
        "name": scope.key,
        "flavorRef": blueprint.flavor_id,
        "tags": scope.server_tags(),
        "user_data": request.encoded_user_data(),
        "config_drive": True,
        "metadata": metadata,
    }
    if blueprint.names_zone:
        server["availability_zone"] = zone
    metadata[PORT] = port_id = create_usable_port(cloud, settings, scope, blueprint.network_id, request.texts("reserved_addresses"))
    server["networks"] = [{"port": port_id}]
    group_id = ensure_server_group(cloud, scope) if joins_group else None
    if blueprint.needs_boot_volume:
        try:
            metadata[BOOT_VOLUME] = volume_id = create_boot_volume(cloud, settings, scope, blueprint.image, zone)
        except Failure:
            delete_port(cloud, port_id)
            raise
        root = {"boot_index": 0, "uuid": volume_id, "source_type": "volume", "destination_type": "volume", "delete_on_termination": True}
        server["block_device_mapping_v2"] = [root]
    else:
        server["imageRef"] = blueprint.image["id"]
    if group_id is None:
        return submit(cloud, scope, server, {})
    # The scheduler learns where a group's member is only once that is built.
    with turn(f"{group_id} {zone}"):
        server_id = submit(cloud, scope, server, {"os:scheduler_hints": {"group": group_id}})
        wait_while_listed(cloud, scope, TURN_SECONDS, status="BUILD")
    return server_id


def submit(cloud: Cloud, scope: Scope, server: Json, hints: Json) -> str:
    """If Nova rejects the server, its port and its volume are deleted."""
    try:
        return str(cloud.post(NOVA, "/servers", {"server": server, **hints})["server"]["id"])
    except Rejected as error:
        port_id, volume_id = server["metadata"][PORT], server["metadata"].get(BOOT_VOLUME)
        # A concurrent call has deleted either as surplus.
        is_gone = port_id in str(error) and "found" in str(error)
        delete_port(cloud, port_id)
        if volume_id:
            volume = read_volume(cloud, volume_id)
            is_gone |= volume is None or volume.status == "deleting"
            discard_volume(cloud, volume_id)
        if is_over_quota(str(error)):
            raise NoCapacity(f"the project's quota has no room for {scope.key}, because {error}: have it raised") from None
        if is_gone:
            raise Undecided(f"the port or the boot volume of {scope.key} is gone, because {error}: try again") from None
        raise Failure(f"the server of {scope.key} cannot be created, because {error}: run `provisioner platform check`") from None


def create_usable_port(cloud: Cloud, settings: Settings, scope: Scope, network_id: str, reserved_addresses: list[str]) -> str:
    """A port that gets the address of a lost node stays until the acquisition ends, so that the next port gets another."""
    for _ in range(len(reserved_addresses) + 1):
        port = create_port(cloud, settings, scope, network_id)
        if port.ipv4_address not in reserved_addresses:
            return port.id
    raise Undecided(f"each port of {scope.key} has got the address of another node: try again")


def create_port(cloud: Cloud, settings: Settings, scope: Scope, network_id: str) -> Port:
    try:
        port = {
            "network_id": network_id,
            "name": scope.key,
            "description": scope.port_description(),
            "security_groups": ensure_groups(cloud, settings),
        }
        return Port.parse(cloud.post(NEUTRON, "/ports", {"port": port})["port"])
    except Rejected as error:
        if error.kind == "OverQuota":
            raise NoCapacity(f"the project's quota has no room for {scope.key}, because {error}: have it raised") from None
        if error.kind == "IpAddressGenerationFailure":
            raise NoCapacity(f"the network {settings.network} has no free address for {scope.key}: enlarge its subnet") from None
        if error.kind == "SecurityGroupNotFound":
            raise Undecided(f"the security group for {scope.key} is gone, because {error}: try again") from None
        raise Failure(f"the port of {scope.key} cannot be created, because {error}: run `provisioner platform check`") from None


def is_over_quota(message: str) -> bool:
    """Nova uses status 403 for policy too. The second wording is that of Keystone's unified limits."""
    return "quota exceeded" in message.lower() or "over limit" in message.lower() or "over a limit" in message.lower()
