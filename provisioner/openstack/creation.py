"""Creates one server, with a port of its own."""

from dataclasses import dataclass

from cloud import NEUTRON, NOVA, Cloud, Json
from failures import Failure, NoCapacity, Rejected, Undecided
from flavors import Flavors
from holdings import delete_port
from lookups import find_image, find_network
from protocol import Request
from security_groups import ensure_groups
from servers import HOST_KEY, KEY, PORT, Port
from settings import Settings
from tags import Scope


@dataclass(frozen=True)
class Blueprint:
    image_id: str
    flavor_id: str
    network_id: str

    @staticmethod
    def resolve(cloud: Cloud, settings: Settings, flavors: Flavors, size: str) -> "Blueprint":
        image = find_image(cloud, settings)
        return Blueprint(image["id"], flavors.choose(size, image["min_disk"]).id, find_network(cloud, settings)["id"])


def create_server(cloud: Cloud, settings: Settings, request: Request, blueprint: Blueprint, zone: str) -> str:
    """Returns its ID. After `Undecided`, the port or the server may exist.

    No port is offered to two servers: when one of them failed or was deleted, Nova would detach the port from the other.
    """
    scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
    metadata: Json = {KEY: scope.key, HOST_KEY: request.text("host_key")}
    server: Json = {
        "name": scope.key,
        "imageRef": blueprint.image_id,
        "flavorRef": blueprint.flavor_id,
        "availability_zone": zone,
        "tags": scope.server_tags(),
        "user_data": request.encoded_user_data(),
        "config_drive": True,
    }
    port_id = create_usable_port(cloud, settings, scope, blueprint.network_id, request.texts("reserved_addresses"))
    server |= {"networks": [{"port": port_id}], "metadata": {**metadata, PORT: port_id}}
    try:
        return str(cloud.post(NOVA, "/servers", {"server": server})["server"]["id"])
    except Rejected as error:
        delete_port(cloud, port_id)
        if is_over_quota(str(error)):
            raise NoCapacity(f"the project's quota has no room for {scope.key}, because {error}: have it raised") from None
        # A concurrent call has deleted it as surplus.
        if port_id in str(error) and "found" in str(error):
            raise Undecided(f"the port of {scope.key} is gone, because {error}: try again") from None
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
