"""`resize`: takes the server from whichever state an earlier call has left it in to the new flavor, confirmed and running."""

from actions import act, start
from cloud import NOVA, Cloud, Json
from creation import is_over_quota
from failures import Failure, NoCapacity, Rejected
from flavors import Flavors
from holdings import Holdings
from polling import polls
from protocol import Request
from servers import Server
from settings import Settings
from tags import Scope

# Nova copies the disk to another hypervisor. This is below the broker's default timeout.
TIMEOUT_SECONDS = 1500
# A request without a response may have started a resize that was rolled back, with a reboot.
MAX_REQUESTS = 3


def resize(cloud: Cloud, settings: Settings, request: Request) -> Json:
    scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
    server_id, size = request.text("id"), request.size()
    flavors = Flavors.fetch(cloud, settings.flavors)
    is_accepted, requests = False, 0
    for _ in polls(TIMEOUT_SECONDS):
        server = next((it for it in Holdings.find_without_volumes(cloud, scope).servers if it.id == server_id), None)
        if server is None:
            raise Failure(f"{scope.key} has no server {server_id}: replace the node")
        if server.task is not None or server.status == "BUILD":
            continue
        flavor = flavors.choose_for_resize(size, server.flavor, server.boot_volume_id is not None)
        try:
            if server.status == "VERIFY_RESIZE":
                act(cloud, server, {"confirmResize": None})
            elif flavor.name != server.flavor.name and server.status in ("ACTIVE", "SHUTOFF"):
                if is_accepted or requests == MAX_REQUESTS:
                    raise explain_rollback(cloud, server, flavor.name)
                requests += 1
                is_accepted = act(cloud, server, {"resize": {"flavorRef": flavor.id}})
            elif server.status == "ACTIVE":
                return {}
            else:
                start(cloud, server)
        except Rejected as error:
            if is_over_quota(str(error)) or "No valid host" in str(error):
                raise NoCapacity(f"{server} has no room to become {flavor.name}, because {error}: ask for quota or capacity") from None
            raise Failure(f"{server} cannot become {flavor.name}, because {error}: ask the cloud's operator") from None
    raise Failure(f"the resize of {scope.key} has not ended after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")


def explain_rollback(cloud: Cloud, server: Server, flavor_name: str) -> Failure:
    """Nova schedules a resize after it has accepted it. If that fails, only the server's log of actions tells."""
    path = f"/servers/{server.id}/os-instance-actions"
    newest = next((it for it in cloud.get(NOVA, path)["instanceActions"] if it["action"] == "resize"), None)
    events = cloud.get(NOVA, f"{path}/{newest['request_id']}")["instanceAction"].get("events", []) if newest else []
    # A project's members see no reasons, but they see whether a hypervisor was involved.
    if events and not any(it["event"].startswith("compute_") for it in events):
        return NoCapacity(f"no hypervisor has room for {server} as {flavor_name}: ask the cloud's operator for capacity")
    return Failure(f"Nova has failed to resize {server} to {flavor_name}: see `openstack server event list {server.id}`")
