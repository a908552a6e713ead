"""Keeps a cluster's masters on different hypervisors, with a server group that has the policy `soft-anti-affinity`.

A group has no tags, so its name is the description of its cluster's ports. A port is created before its server's group is looked up,
and a group is deleted only while no port has that description. So no group goes while a server is about to join it.
"""

from collections import defaultdict

from cloud import NOVA, Cloud, Json
from failures import Rejected, log
from holdings import find_ports
from polling import turn
from servers import Server
from tags import Scope, tag


def ensure_server_group(cloud: Cloud, scope: Scope) -> str | None:
    """Returns its ID, unless the quota or the cloud allows none."""
    name = scope.port_description()
    try:
        with turn(name):
            # A request that arrived late can have made a second one.
            if groups := [it for it in list_server_groups(cloud) if it["name"] == name]:
                return str(max(groups, key=lambda it: (len(it["members"]), it["id"]))["id"])
            fields = {"name": name, "policies": ["soft-anti-affinity"]}
            return str(cloud.post(NOVA, "/os-server-groups", {"server_group": fields})["server_group"]["id"])
    except Rejected as error:
        log(f"{scope.key} gets no server group, and may share a hypervisor with another master, because {error}")
        return None


def delete_unused_server_groups(cloud: Cloud, owner: str) -> None:
    """Those of any cluster, so that none is left by a call that was killed."""
    try:
        groups = list_server_groups(cloud)
    except Rejected:
        # Such a cloud has created none.
        return
    for group in groups:
        if group["name"].startswith(f"{tag('owner', owner)} ") and not group["members"] and not find_ports(cloud, group["name"]):
            cloud.delete(NOVA, f"/os-server-groups/{group['id']}")


def list_server_groups(cloud: Cloud) -> list[Json]:
    """This collection has offsets in place of links."""
    groups: dict[str, Json] = {}
    while True:
        page = cloud.get(NOVA, "/os-server-groups", offset=str(len(groups)))["server_groups"]
        if all(it["id"] in groups for it in page):
            return list(groups.values())
        groups |= {it["id"]: it for it in page}


def masters_on_one_hypervisor(servers: list[Server]) -> list[list[str]]:
    """The keys of a cluster's masters that share one, for each such set."""
    keys: dict[tuple[str, str], set[str]] = defaultdict(set)
    for server in servers:
        # The broker names a master `master-N`.
        cluster, separator, number = server.key.rpartition("-master-")
        if separator and number.isdecimal() and server.hypervisor:
            keys[cluster, server.hypervisor].add(server.key)
    return sorted(sorted(it) for it in keys.values() if len(it) > 1)
