"""`acquire`: looks at what the key has, and takes the next step, until it has one running server and nothing else."""

from functools import cached_property

from actions import start
from cloud import Cloud, Json
from creation import Blueprint, create_server, is_over_quota
from failures import Failure, NoCapacity, Undecided, ZoneFailure, log
from flavors import Flavors
from holdings import Holdings, wait_while_listed
from lookups import ambiguous_region, available_zones, has_servers, usable_zones
from polling import polls
from protocol import Request
from servers import Server, elect
from settings import Settings
from tags import Scope

# Below the broker's default timeout, so that it gets a reason.
TIMEOUT_SECONDS = 1500
# How long a server or a volume may take to go. After that it is left to `release`.
DELETE_TIMEOUT_SECONDS = 60
# Creations whose outcome stays unknown, or whose server somebody else deletes.
SPARE_CREATIONS = 4


def acquire(cloud: Cloud, settings: Settings, request: Request) -> Json:
    # Existing servers show which region is meant.
    if (message := ambiguous_region(cloud)) and not has_servers(cloud, settings):
        raise Failure(message)
    return Acquisition(cloud, settings, request).run()


class Acquisition:
    def __init__(self, cloud: Cloud, settings: Settings, request: Request) -> None:
        self.cloud, self.settings, self.request = cloud, settings, request
        self.scope = Scope(settings.owner, request.text("cluster"), request.text("key"))
        self.size = request.size()
        # The zones of the servers that this call has waited for. An older call's failure says nothing about a zone today.
        self.awaited: dict[str, str] = {}
        self.failures_by_zone: dict[str, str] = {}
        self.joins_group = request.has_peers()
        self.creations = 0
        self.last_setback = "its servers were deleted while they were built"
        self.no_capacity: NoCapacity | None = None
        self.leaving_since: dict[str, float] = {}

    @cached_property
    def flavors(self) -> Flavors:
        return Flavors.fetch(self.cloud, self.settings.flavors)

    @cached_property
    def available_zones(self) -> list[str]:
        return available_zones(self.cloud)

    @cached_property
    def blueprint(self) -> Blueprint:
        return Blueprint.resolve(self.cloud, self.settings, self.flavors, self.size, self.available_zones)

    @cached_property
    def zones(self) -> list[str]:
        preferred = self.request.texts("zones")
        if self.request.fields.get("disk") and preferred:
            # Its data disk is there, also if the settings no longer name that zone.
            return usable_zones(preferred, self.available_zones)
        return rank_zones(preferred, usable_zones(self.settings.zones, self.available_zones))

    def run(self) -> Json:
        for _ in polls(TIMEOUT_SECONDS):
            holdings = Holdings.find(self.cloud, self.scope)
            host = elect(holdings.servers, self.cloud.now())
            if self.delete_failed(holdings):
                continue
            if host is None:
                self.create(holdings)
                continue
            self.no_capacity = None
            if not host.has_run and host.status == "BUILD":
                self.awaited.setdefault(host.id, host.zone)
                wait_while_listed(self.cloud, self.scope, status="BUILD")
            elif host.status in ("ACTIVE", "VERIFY_RESIZE"):
                surplus = holdings.without(host)
                surplus.delete(self.cloud)
                if not self.should_wait_for([it.id for it in surplus.servers] + [it.id for it in surplus.volumes]):
                    return self.describe(host, holdings)
            elif host.task is None:
                start(self.cloud, host)
        raise Failure(f"the server of {self.scope.key} does not run after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")

    def delete_failed(self, holdings: Holdings) -> bool:
        """Returns whether to wait until they are gone: they count against the quota."""
        failed = []
        for server in holdings.servers:
            if failure := server.build_failure(self.cloud.now()):
                failed.append(server)
                if "ServerGroup" in failure:
                    # Nova accepts a group whose policy its scheduler is not configured for.
                    self.joins_group = False
                elif server.id in self.awaited or server.status == "BUILD":
                    self.failures_by_zone[self.awaited.get(server.id, server.zone)] = failure
                if not server.is_leaving():
                    log(f"{server} has failed, and is deleted: {failure}")
        # A deleted server may still have been attaching its port, so that goes only afterwards.
        Holdings(failed, []).delete(self.cloud)
        return self.should_wait_for([it.id for it in failed])

    def should_wait_for(self, leaving_ids: list[str]) -> bool:
        now = self.cloud.now()
        waited = [now - self.leaving_since.setdefault(it, now) for it in leaving_ids]
        return any(it < DELETE_TIMEOUT_SECONDS for it in waited)

    def create(self, holdings: Holdings) -> None:
        """Leaves other ports and volumes alone until it gives up or needs their quota: a concurrent call may be about to use one."""
        untried = [it for it in self.zones if it not in self.failures_by_zone]
        if not untried:
            holdings.delete(self.cloud)
            raise explain_failures(self.scope, self.failures_by_zone)
        if self.no_capacity is not None and holdings.is_empty():
            # Only now is it certain that no concurrent call for this key has taken the last place.
            raise self.no_capacity
        if self.creations >= len(self.zones) + SPARE_CREATIONS:
            holdings.delete(self.cloud)
            raise self.no_capacity or Failure(f"{self.scope.key} has no server after {self.creations} attempts: {self.last_setback}")
        if self.no_capacity is not None:
            holdings.delete(self.cloud)
        self.creations += 1
        self.no_capacity = None
        try:
            self.awaited[create_server(self.cloud, self.settings, self.request, self.blueprint, untried[0], self.joins_group)] = untried[0]
            wait_while_listed(self.cloud, self.scope, status="BUILD")
        except NoCapacity as error:
            self.no_capacity = error
        except ZoneFailure as error:
            log(str(error))
            self.failures_by_zone[untried[0]] = str(error)
        except Undecided as error:
            log(str(error))
            self.last_setback = str(error)

    def describe(self, host: Server, holdings: Holdings) -> Json:
        address = next((it.ipv4_address for it in holdings.ports if it.id == host.port_id), None)
        if address is None or host.host_key is None:
            lacking = "a port with an IPv4 address" if address is None else "the host key in its metadata"
            raise Failure(f"{host} lacks {lacking}: run `provisioner platform check`, and replace the node")
        return {
            "id": host.id,
            "address": address,
            "host_key": host.host_key,
            "zone": host.zone or None,
            "sizes": self.flavors.sizes_for(host.flavor, host.boot_volume_id is not None),
            "cloud_init": True,
            "location": self.cloud.location(),
        }


def rank_zones(preferred: list[str], usable: list[str]) -> list[str]:
    return list(dict.fromkeys([*(it for it in preferred if it in usable), *usable]))


def explain_failures(scope: Scope, failures_by_zone: dict[str, str]) -> Failure:
    if not failures_by_zone:
        return NoCapacity(f"no zone is available for {scope.key}: compare `openstack.zones` with `openstack availability zone list`")
    reasons = "; ".join(f"{zone}: {failure}" for zone, failure in failures_by_zone.items())
    if all(it.startswith("No valid host") or is_over_quota(it) for it in failures_by_zone.values()):
        return NoCapacity(f"no zone has room for {scope.key} ({reasons}): ask the cloud's operator for capacity")
    return Failure(f"the server of {scope.key} has failed in every zone ({reasons}): ask the cloud's operator")
