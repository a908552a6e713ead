"""`clusters`, `list` and `release`, with which the broker finds and removes everything that `acquire` has created."""

from cloud import NOVA, Cloud, Json
from failures import Failure
from holdings import Holdings, exists, is_tagged, polls, wait_while_listed
from lookups import available_zones, usable_zones
from protocol import Request
from servers import elect
from settings import Settings
from tags import Scope, tag, tagged_values

TIMEOUT_SECONDS = 600
# A hypervisor that fails to delete a server puts it into ERROR, again and again.
MAX_DELETIONS = 3


def list_clusters(cloud: Cloud, settings: Settings, _request: Request) -> Json:
    owner = tag("owner", settings.owner)
    listed = cloud.get_all(NOVA, "/servers/detail", "servers", tags=owner)
    own = [it for it in listed if exists(it) and is_tagged(it, [owner])]
    return {"clusters": sorted({name for server in own for name in tagged_values("cluster", server["tags"])})}


def list_hosts(cloud: Cloud, settings: Settings, request: Request) -> Json:
    holdings = Holdings.find(cloud, Scope(settings.owner, request.text("cluster")))
    ids = ids_by_key(holdings, cloud.now())
    return {
        "hosts": [{"key": key, "id": ids[key]} for key in sorted(ids)],
        "zones": usable_zones(settings.zones, available_zones(cloud)),
        "stopped": sorted(it.key for it in holdings.servers if it.is_stopped()),
        # A deleted server leaves its port detached, and a soft-deleted one does not. Another project's credentials list neither.
        "lost": sorted({it.key for it in holdings.ports if not it.device_id} - {it.key for it in holdings.servers}),
    }


def ids_by_key(holdings: Holdings, now: float) -> dict[str, str]:
    """A key that has nothing but a port is listed with the port's ID."""
    ids = {it.key: it.id for it in holdings.ports}
    for server in holdings.servers:
        ids[server.key] = (elect([it for it in holdings.servers if it.key == server.key], now) or server).id
    return ids


def release(cloud: Cloud, settings: Settings, request: Request) -> Json:
    """Goes by the key alone, and returns only once it has seen that nothing is left."""
    scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
    location = request.fields.get("location")
    if location and location != cloud.location():
        raise Failure(f"the server of {scope.key} is in {location}, but the credentials are for {cloud.location()}: correct `openstack.clouds`")
    deletions: list[str] = []
    for _ in polls(TIMEOUT_SECONDS):
        holdings = Holdings.find(cloud, scope)
        if holdings.ports and not holdings.servers:
            holdings.delete(cloud)
            # A creation that was still under way may have used one of them.
            holdings = Holdings.find(cloud, scope)
        if holdings.is_empty():
            return {}
        for server in holdings.servers:
            if not server.is_leaving():
                if deletions.count(server.id) == MAX_DELETIONS:
                    raise Failure(f"Nova fails to delete {server} ({server.fault}): ask the cloud's operator")
                deletions.append(server.id)
        holdings.delete(cloud)
        wait_while_listed(cloud, scope)
    raise Failure(f"the server of {scope.key} still exists after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")
