"""Finds and deletes the servers and ports of a cluster or a key. Nothing else deletes either."""

import time
from dataclasses import dataclass
from typing import Iterator

from cloud import NEUTRON, NOVA, Cloud, Json
from failures import Failure, Rejected, log
from servers import Port, Server
from tags import Scope

MAX_POLL_INTERVAL_SECONDS = 5
# How long a caller goes without a full look.
BRIEF_WAIT_SECONDS = 20
FAULT_TIMEOUT_SECONDS = 2


@dataclass(frozen=True)
class Holdings:
    servers: list[Server]
    ports: list[Port]

    @staticmethod
    def find(cloud: Cloud, scope: Scope) -> "Holdings":
        tags = scope.server_tags()
        listed = cloud.get_all(NOVA, "/servers/detail", "servers", tags=",".join(tags))
        servers = {it["id"]: Server.parse(with_fault(cloud, it)) for it in listed if exists(it) and is_tagged(it, tags)}
        ports = []
        for port in find_ports(cloud, scope):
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
        return Holdings([it for it in self.servers if it.id != server.id], ports)

    def is_empty(self) -> bool:
        return not self.servers and not self.ports

    def delete(self, cloud: Cloud) -> None:
        """Takes the next step. A port outlives its server, so that it can reveal one that a listing omits."""
        for server in self.servers:
            if not server.is_leaving():
                delete_server(cloud, server)
        for port in self.ports:
            if all(port.id != it.port_id and port.device_id != it.id for it in self.servers):
                delete_port(cloud, port.id)


def find_ports(cloud: Cloud, scope: Scope) -> list[Port]:
    # An administrator's token would list the ports of all projects.
    marks = {"project_id": cloud.project, "description": scope.port_description()}
    if scope.key is not None:
        marks["name"] = scope.key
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


def wait_while_listed(cloud: Cloud, scope: Scope, **filters: str) -> None:
    """Waits briefly while the scope has such a server. Unlike `Holdings.find`, this costs Neutron nothing."""
    for _ in polls(BRIEF_WAIT_SECONDS):
        if not cloud.get(NOVA, "/servers", tags=",".join(scope.server_tags()), **filters)["servers"]:
            return


def polls(timeout_seconds: float) -> Iterator[None]:
    """Yields at once, and then at growing intervals until the timeout."""
    began = time.monotonic()
    yield
    while (elapsed := time.monotonic() - began) < timeout_seconds:
        time.sleep(min(1 + elapsed / 10, MAX_POLL_INTERVAL_SECONDS))
        yield
