"""`attach`, `destroy` and `release-disk`: a node's data disk, which is a volume that outlives its servers.

A volume is deleted only by `release-disk`, or as a duplicate of the one that the broker has named. One with the same marks that is
much newer is somebody's copy, as from a Cinder backup, and is never deleted. Cinder attaches a volume to one server at a time,
and Nova refuses a volume of a `multiattach` type at this microversion.
"""

import math
import time
from dataclasses import dataclass

from actions import act, is_conflict_of_state
from cloud import CINDER, CINDER_ONLINE_EXTEND, NOVA, Cloud, Json
from failures import Failure, NoCapacity, Rejected, Undecided, log
from holdings import Holdings, delete_server, wait_while_listed
from polling import polls, turn
from protocol import CALL_TIMEOUT_SECONDS, Request
from servers import Server
from settings import Settings
from tags import Scope, data_disk_marks
from volumes import Volume, create_volume, delete_stale_attachments, delete_volume, find_volumes, read_volume

TIMEOUT_SECONDS = 600
# How often one call repeats a change that shows no effect.
MAX_REQUESTS = 4
# How long a request whose response was lost may still take to show.
SETTLE_SECONDS = 5


def attach(cloud: Cloud, settings: Settings, request: Request) -> Json:
    marks = data_disk_marks(settings.owner, request.text("cluster"), request.text("disk"))
    with turn(str(marks)):
        return Attachment(cloud, settings, request, marks).run()


@dataclass
class Attachment:
    cloud: Cloud
    settings: Settings
    request: Request
    marks: dict[str, str]
    creations: int = 0
    extensions: int = 0
    attachments: int = 0

    def run(self) -> Json:
        server, size_gb = self.find_server(), math.ceil(self.request.number("bytes") / 2**30)
        for _ in polls(TIMEOUT_SECONDS):
            volume = self.find_volume()
            if volume is None:
                self.create(server, size_gb)
            elif volume.status.startswith("error"):
                self.give_up(volume)
            elif volume.status in ("available", "in-use") and set(volume.server_ids) <= {server.id}:
                if volume.size_gb < size_gb:
                    self.extend(volume, size_gb)
                elif volume.status == "available":
                    self.connect(volume, server)
                elif volume.server_ids:
                    return {"id": volume.id, "serial": volume.id}
            else:
                self.await_other_server(volume, server)
        raise Failure(f"the data disk {self.request.text('disk')} is not attached after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")

    def find_server(self) -> Server:
        scope = Scope(self.settings.owner, self.request.text("cluster"), self.request.text("key"))
        for server in Holdings.find_without_volumes(self.cloud, scope).servers:
            if server.id == self.request.text("id"):
                return server
        raise Failure(f"{scope.key} has no server {self.request.text('id')}: replace the node")

    def find_volume(self) -> Volume | None:
        """Cinder has no idempotent creation, so a lost response can have made a second one."""
        volumes = [it for it in find_volumes(self.cloud, self.marks) if it.status != "deleting"]
        known_id = self.request.fields.get("disk_id")
        if not known_id:
            volumes.sort(key=lambda it: (it.status in ("available", "creating", "error"), it.created, it.id))
            return volumes[0] if volumes else None
        known = next((it for it in volumes if it.id == known_id), None)
        if known is None:
            advice = f"{volumes[0]} is another volume, and is left alone" if volumes else "check `openstack.clouds`"
            raise Failure(f"Cinder does not list the data disk {known_id} in {self.cloud.location()}: {advice}")
        for duplicate in duplicates_of(known, volumes):
            if duplicate.status == "available":
                log(f"deleting {duplicate}, which a repeated request has created")
                delete_volume(self.cloud, duplicate)
        return known

    def create(self, server: Server, size_gb: int) -> None:
        self.creations += 1
        if self.creations > MAX_REQUESTS:
            raise Failure(f"Cinder has not created the data disk {self.request.text('disk')}: ask the cloud's operator")
        try:
            create_volume(self.cloud, self.settings, self.marks, server.zone, {"size": size_gb})
        except Undecided as error:
            log(str(error))
            time.sleep(SETTLE_SECONDS)

    def give_up(self, volume: Volume) -> None:
        # The broker formats no disk before it knows its ID. Even for a stale call, one that was used has a server or is old.
        is_new = not volume.server_ids and self.cloud.now() - volume.created < CALL_TIMEOUT_SECONDS
        if volume.status == "error" and is_new and not self.request.fields.get("disk_id"):
            delete_volume(self.cloud, volume)
            raise NoCapacity(f"Cinder has failed to create {volume}, see `openstack volume message list`: ask the cloud's operator for capacity")
        raise Failure(f"{volume} is in the state {volume.status}: have the cloud's operator reset it")

    def extend(self, volume: Volume, size_gb: int) -> None:
        self.extensions += 1
        if self.extensions > MAX_REQUESTS:
            raise NoCapacity(f"Cinder does not extend {volume} to {size_gb} GiB, see `openstack volume message list`: ask the cloud's operator")
        try:
            self.cloud.post(CINDER_ONLINE_EXTEND, f"/volumes/{volume.id}/action", {"os-extend": {"new_size": size_gb}})
        except Undecided as error:
            log(str(error))
        except Rejected as error:
            # Otherwise a concurrent call was faster.
            if read_volume(self.cloud, volume.id) == volume:
                raise NoCapacity(f"{volume} cannot grow to {size_gb} GiB, because {error}: ask the cloud's operator for quota") from None

    def connect(self, volume: Volume, server: Server) -> None:
        if self.attachments == MAX_REQUESTS:
            raise Failure(f"Nova fails to attach {volume} to {server}: see `openstack server event list {server.id}`")
        try:
            self.cloud.post(NOVA, f"/servers/{server.id}/os-volume_attachments", {"volumeAttachment": {"volumeId": volume.id}})
        except Undecided as error:
            log(str(error))
            time.sleep(SETTLE_SECONDS)
        except Rejected as error:
            if is_conflict_of_state(error):
                log(str(error))
                return
            if read_volume(self.cloud, volume.id) == volume:
                raise Failure(f"{volume} cannot be attached to {server}, because {error}: ask the cloud's operator") from None
        self.attachments += 1

    def await_other_server(self, volume: Volume, server: Server) -> None:
        """A volume that a living server has is never taken from it."""
        for other_id in set(volume.server_ids) - {server.id}:
            if self.cloud.find(NOVA, f"/servers/{other_id}") is not None:
                raise Failure(f"{volume} is attached to the server {other_id}, and stays there: destroy that server first")
        if volume.status in ("reserved", "attaching", "in-use", "detaching"):
            delete_stale_attachments(self.cloud, volume)


def duplicates_of(known: Volume, volumes: list[Volume]) -> list[Volume]:
    return [it for it in volumes if it.id != known.id and abs(it.created - known.created) < CALL_TIMEOUT_SECONDS]


def destroy(cloud: Cloud, settings: Settings, request: Request) -> Json:
    """Deletes the server, and keeps its port. A soft-deleted one could be restored with its volumes, so it is deleted for good."""
    scope, server_id = Scope(settings.owner, request.text("cluster"), request.text("key")), request.text("id")
    cloud.require_location(request.fields.get("location"), f"the server of {scope.key}")
    destroy_server(cloud, scope, server_id)
    return {}


def destroy_server(cloud: Cloud, scope: Scope, server_id: str) -> None:
    deletions = 0
    for _ in polls(TIMEOUT_SECONDS):
        found = cloud.find(NOVA, f"/servers/{server_id}")
        if found is None or found["server"]["status"] == "DELETED":
            return
        server = Server.parse(found["server"])
        if not set(scope.server_tags()) <= set(found["server"]["tags"]):
            raise Failure(f"the server {server_id} is not that of {scope.key}, and is left alone")
        if not server.is_leaving():
            deletions += 1
            if deletions > MAX_REQUESTS:
                raise Failure(f"Nova fails to delete {server} ({server.fault}): ask the cloud's operator")
        if server.status == "SOFT_DELETED":
            act(cloud, server, {"forceDelete": None})
        else:
            # A request that a dying hypervisor has dropped takes effect only if it is repeated once Nova knows of that death.
            delete_server(cloud, server)
        wait_while_listed(cloud, scope)
    raise Failure(f"the server of {scope.key} still exists after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")


def release_disk(cloud: Cloud, settings: Settings, request: Request) -> Json:
    """Returns only once it has seen that the key has no volume left."""
    key = request.text("disk")
    cloud.require_location(request.fields.get("location"), f"the data disk {key}")
    marks = data_disk_marks(settings.owner, request.text("cluster"), key)
    known_id = request.fields.get("disk_id")
    for _ in polls(TIMEOUT_SECONDS):
        volumes = find_volumes(cloud, marks)
        if known_id:
            # The known one goes last, because only it tells its duplicates from copies.
            known = [it for it in volumes if it.id == known_id]
            volumes = known and (duplicates_of(known[0], volumes) or known)
        if not volumes:
            return {}
        for volume in volumes:
            if volume.status == "error_deleting":
                raise Failure(f"Cinder cannot delete {volume} in the state {volume.status}: ask the cloud's operator")
            for server_id in volume.server_ids:
                clear_holder(cloud, Scope(settings.owner, volume.cluster), volume, server_id)
            delete_volume(cloud, volume)
    raise Failure(f"the data disk {key} still exists after {TIMEOUT_SECONDS // 60} minutes: ask the cloud's operator")


def clear_holder(cloud: Cloud, scope: Scope, volume: Volume, server_id: str) -> None:
    """A server that `release` has soft-deleted keeps its volumes until the cloud reclaims it."""
    found = cloud.find(NOVA, f"/servers/{server_id}")
    if found is None:
        return
    if found["server"]["status"] != "SOFT_DELETED":
        raise Failure(f"{volume} is attached to the server {server_id}, and is kept: release that server first")
    destroy_server(cloud, scope, server_id)
