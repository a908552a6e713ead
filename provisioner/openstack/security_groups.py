"""The security groups of new ports: the operator's, or else one of the provider's own.

The project's `default` group is never used, because it would admit tenants to every other server in that group.
"""

from datetime import datetime

from cloud import NEUTRON, Cloud, Json
from failures import Failure, Rejected, Undecided
from lookups import filter_for, only_one
from polling import turn
from protocol import CALL_TIMEOUT_SECONDS
from settings import Settings
from tags import tag

# Neutron can delete a group while a port is created with it, and that port then has none. No order takes this long.
DUPLICATE_AGE_SECONDS = CALL_TIMEOUT_SECONDS


def find_named_groups(cloud: Cloud, settings: Settings) -> list[Json]:
    groups = []
    for name in settings.security_groups:
        matches = cloud.get_all(NEUTRON, "/security-groups", "security_groups", **filter_for(name))
        own = [it for it in matches if it["project_id"] == cloud.project]
        group = only_one("security group", name, "security_groups", own or matches)
        if group["name"] == "default":
            raise Failure("the security group default would admit tenants to every server in it: remove it from `openstack.security_groups`")
        groups.append(group)
    return groups


def find_own_groups(cloud: Cloud, settings: Settings) -> list[Json]:
    """The oldest first. A request that arrives late can create a second one."""
    marks = {"project_id": cloud.project, "description": tag("owner", settings.owner)}
    listed = cloud.get_all(NEUTRON, "/security-groups", "security_groups", **marks)
    own = [group for group in listed if all(group.get(name) == value for name, value in marks.items())]
    return sorted(own, key=lambda it: (it["created_at"], it["id"]))


def ensure_groups(cloud: Cloud, settings: Settings) -> list[str]:
    """Returns the groups' IDs. The provider's own admits all of IPv4: the node guard is the firewall, and its ports change."""
    if settings.security_groups:
        return [it["id"] for it in find_named_groups(cloud, settings)]
    groups = find_own_groups(cloud, settings)
    if not groups:
        with turn(tag("owner", settings.owner)):
            if not find_own_groups(cloud, settings):
                fields = {"name": f"gatehouse-{settings.owner}"[:255], "description": tag("owner", settings.owner)}
                cloud.post(NEUTRON, "/security-groups", {"security_group": fields})
        groups = find_own_groups(cloud, settings)
    if not groups:
        raise Undecided("Neutron does not list the security group that it has just created: try again")
    group, *duplicates = groups
    for direction in ("ingress", "egress"):
        if not any(admits_everything(it, direction) for it in group["security_group_rules"]):
            add_rule(cloud, group["id"], direction)
    for duplicate in duplicates:
        if cloud.now() - datetime.fromisoformat(duplicate["created_at"]).timestamp() < DUPLICATE_AGE_SECONDS:
            continue
        try:
            cloud.delete(NEUTRON, f"/security-groups/{duplicate['id']}")
        except Rejected as error:
            if error.kind != "SecurityGroupInUse":
                raise
    return [group["id"]]


def add_rule(cloud: Cloud, group_id: str, direction: str) -> None:
    rule = {"security_group_id": group_id, "direction": direction, "ethertype": "IPv4"}
    try:
        cloud.post(NEUTRON, "/security-group-rules", {"security_group_rule": rule})
    except Rejected as error:
        if error.kind != "SecurityGroupRuleExists":
            raise


def admits_everything(rule: Json, direction: str) -> bool:
    is_limited = any(rule.get(it) for it in ("protocol", "remote_group_id", "remote_address_group_id"))
    return (rule["direction"], rule["ethertype"]) == (direction, "IPv4") and not is_limited and rule["remote_ip_prefix"] in (None, "0.0.0.0/0")
