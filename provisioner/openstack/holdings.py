"""Finds and deletes the servers, ports and boot volumes of a cluster or a key."""

from dataclasses import dataclass, field
from itertools import compress

from cloud import NEUTRON, NOVA, Cloud, Json
from failures import Failure, Rejected, log
from polling import polls
from servers import Port, Server
from tags import Scope, boot_volume_marks, tag
from volumes import Volume, delete_volume, find_volumes

# How long a caller goes without a full look.
BRIEF_WAIT_SECONDS = 20
FAULT_TIMEOUT_SECONDS = 2


@dataclass(frozen=True)
class Holdings:
    servers: list[Server]
    ports: list[Port]
    volumes: list[Volume] = field(default_factory=list)

    @staticmethod
    def find(cloud: Cloud, scope: Scope) -> "Holdings":
        # First, so that the server of an attached volume is listed too.
        volumes = find_volumes(cloud, boot_volume_marks(scope.owner, scope.cluster, scope.key))
        found = Holdings.find_without_volumes(cloud, scope)
        own = {it.id for it in found.servers}
        # A volume stays with a foreign or soft-deleted server that has it.
        is_free = [all(it in own or cloud.find(NOVA, f"/servers/{it}") is None for it in volume.server_ids) for volume in volumes]
        return Holdings(found.servers, found.ports, list(compress(volumes, is_free)))

    @staticmethod
    def find_without_volumes(cloud: Cloud, scope: Scope) -> "Holdings":
        tags = scope.server_tags()
        listed = cloud.get_all(NOVA, "/servers/detail", "servers", tags=",".join(tags))
        servers = {it["id"]: Server.parse(with_fault(cloud, it)) for it in listed if exists(it) and is_tagged(it, tags)}
        ports = []
        for port in find_ports(cloud, scope.port_description(), scope.key):
            # A listing silently omits the servers of a cell that is down. A request for one of them fails, as it should.
            is_unlisted = port.device_id and port.device_id not in servers
            found = cloud.find(NOVA, f"/servers/{port.device_id}") if is_unlisted else None
            if found and exists(found["server"]):
                if not is_tagged(found["server"], tags):
                    log(f"the port {port.id} is attached to the foreign server {port.device_id}, and is left alone")
                    continue
                servers[port.device_id] = Server.parse(found["server"])
            ports.append(port)
        return Holdings(list(servers.values()), ports)

    def without(self, server: Server) -> "Holdings":
        ports = [it for it in self.ports if it.id != server.port_id and it.device_id != server.id]
        volumes = [it for it in self.volumes if not uses(server, it)]
        return Holdings([it for it in self.servers if it.id != server.id], ports, volumes)

    def is_empty(self) -> bool:
        return not self.servers and not self.ports and not self.volumes

    def delete(self, cloud: Cloud) -> None:
        """Takes the next step. A port outlives its server, so that it can reveal one that a listing omits."""
        for server in self.servers:
            # Also one that is being deleted: its hypervisor may have died with the request.
            delete_server(cloud, server)
        for port in self.ports:
            if all(port.id != it.port_id and port.device_id != it.id for it in self.servers):
                delete_port(cloud, port.id)
        for volume in self.volumes:
            if not any(uses(it, volume) for it in self.servers):
                delete_volume(cloud, volume)


def find_owned_servers(cloud: Cloud, owner: str) -> list[Json]:
    """Those of all clusters."""
    tags = [tag("owner", owner)]
    listed = cloud.get_all(NOVA, "/servers/detail", "servers", tags=tags[0])
    return [it for it in listed if exists(it) and is_tagged(it, tags)]


def uses(server: Server, volume: Volume) -> bool:
    return volume.id == server.boot_volume_id or server.id in volume.server_ids


def find_ports(cloud: Cloud, description: str, key: str | None = None) -> list[Port]:
    # An administrator's token would list the ports of all projects.
    marks = {"project_id": cloud.project, "description": description}
    if key is not None:
        marks["name"] = key
    listed = cloud.get_all(NEUTRON, "/ports", "ports", **marks)
    return [Port.parse(port) for port in listed if all(port.get(name) == value for name, value in marks.items())]


def with_fault(cloud: Cloud, server: Json) -> Json:
    """A listing has the faults of only one cell, which may lack "no valid host". And Nova records a fault just after the status."""
    if server["status"] == "ERROR" and "fault" not in server:
        for _ in polls(FAULT_TIMEOUT_SECONDS):
            found = cloud.find(NOVA, f"/servers/{server['id']}")
            if found is None or "fault" in found["server"]:
                return dict(found["server"]) if found else server
    return server


def is_tagged(server: Json, tags: list[str]) -> bool:
    """Repeats the listing's filter, because Nova ignores a filter that it does not allow."""
    return set(tags) <= set(server.get("tags", []))


def exists(server: Json) -> bool:
    return server["status"] not in ("DELETED", "SOFT_DELETED")


def delete_server(cloud: Cloud, server: Server) -> None:
    try:
        cloud.delete(NOVA, f"/servers/{server.id}")
    except Rejected as error:
        raise Failure(f"{server} cannot be deleted, because {error}: unlock it, or ask the cloud's operator") from None


def delete_port(cloud: Cloud, port_id: str) -> None:
    cloud.delete(NEUTRON, f"/ports/{port_id}")


def wait_while_listed(cloud: Cloud, scope: Scope, timeout_seconds: float = BRIEF_WAIT_SECONDS, /, **filters: str) -> None:
    """Waits briefly while the scope has such a server. Unlike `Holdings.find`, this costs Neutron nothing."""
    for _ in polls(timeout_seconds):
        if not cloud.get(NOVA, "/servers", tags=",".join(scope.server_tags()), **filters)["servers"]:
            return
