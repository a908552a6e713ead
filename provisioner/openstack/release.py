"""`clusters`, `list` and `release`, with which the broker finds and removes everything that `acquire` has created."""

from cloud import CINDER, Cloud, Json
from failures import Failure
from holdings import Holdings, find_owned_servers, wait_while_listed
from lookups import available_zones, usable_zones
from placement import delete_unused_server_groups
from polling import polls
from protocol import Request
from servers import elect
from settings import Settings
from tags import Scope, data_disk_marks, tagged_values
from volumes import find_volumes

TIMEOUT_SECONDS = 600
# A hypervisor that fails to delete a server puts it into ERROR, again and again.
MAX_DELETIONS = 3


def list_clusters(cloud: Cloud, settings: Settings, _request: Request) -> Json:
    own = find_owned_servers(cloud, settings.owner)
    with_disks = {it.cluster for it in find_volumes(cloud, data_disk_marks(settings.owner))}
    return {"clusters": sorted({name for server in own for name in tagged_values("cluster", server["tags"])} | with_disks)}


def list_hosts(cloud: Cloud, settings: Settings, request: Request) -> Json:
    scope = Scope(settings.owner, request.text("cluster"))
    if request.fields.get("only_states"):
        holdings = Holdings.find_without_volumes(cloud, scope)
        # Only a boot volume can refute that a key is lost, so stopped servers are started while Cinder is down.
        is_enough = not lost_keys(holdings)
        return {"hosts": [], **states(holdings if is_enough else Holdings.find(cloud, scope))}
    holdings = Holdings.find(cloud, scope)
    ids, keys = ids_by_key(holdings, cloud.now()), {it.id: it.key for it in holdings.servers}
    disks = find_volumes(cloud, data_disk_marks(scope.owner, scope.cluster))
    return {
        "hosts": [{"key": key, "id": ids[key]} for key in sorted(ids)],
        "zones": usable_zones(settings.zones, available_zones(cloud)),
        "offers_disks": settings.data_disks and cloud.has(CINDER),
        "disks": [{"key": it.key, "id": it.id, "bytes": it.size_gb << 30, "host": next(map(keys.get, it.server_ids), None)} for it in disks],
        **states(holdings),
    }


def states(holdings: Holdings) -> Json:
    return {"stopped": sorted(it.key for it in holdings.servers if it.is_stopped()), "lost": lost_keys(holdings)}


def lost_keys(holdings: Holdings) -> list[str]:
    """A deleted server leaves its port detached, and a soft-deleted one does not. Another project's credentials list neither."""
    return sorted({it.key for it in holdings.ports if not it.device_id} - {it.key for it in holdings.servers} - {it.key for it in holdings.volumes})


def ids_by_key(holdings: Holdings, now: float) -> dict[str, str]:
    """A key that has no server is listed with the ID of a port or a volume."""
    ids = {it.key: it.id for it in holdings.volumes} | {it.key: it.id for it in holdings.ports}
    for server in holdings.servers:
        ids[server.key] = (elect([it for it in holdings.servers if it.key == server.key], now) or server).id
    return ids


def release(cloud: Cloud, settings: Settings, request: Request) -> Json:
    """Goes by the key alone, and returns only once it has seen that nothing is left."""
    scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
    cloud.require_location(request.fields.get("location"), f"the server of {scope.key}")
    deletions: list[str] = []
    for _ in polls(TIMEOUT_SECONDS):
        holdings = Holdings.find(cloud, scope)
        if holdings.ports and not holdings.servers:
            holdings.delete(cloud)
            # A creation that was still under way may have used one of them.
            holdings = Holdings.find(cloud, scope)
        if holdings.is_empty():
            delete_unused_server_groups(cloud, settings.owner)
            return {}
        if stuck := next((it for it in holdings.volumes if it.status == "error_deleting"), None):
            raise Failure(f"Cinder fails to delete {stuck}: ask the cloud's operator")
        for server in holdings.servers:
            if not server.is_leaving():
                if deletions.count(server.id) == MAX_DELETIONS:
                    raise Failure(f"Nova fails to delete {server} ({server.fault}): ask the cloud's operator")
                deletions.append(server.id)
        holdings.delete(cloud)
        wait_while_listed(cloud, scope)
    raise Failure(f"the server or the boot volume of {scope.key} still exists after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")
