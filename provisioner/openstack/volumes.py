"""Volumes. The provider creates a boot volume itself too, because one that Nova creates has no mark by which it could be found after a leak."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime

from cloud import CINDER, CINDER_ATTACHMENTS, NOVA, Cloud, Json
from failures import Failure, NoCapacity, Rejected, Undecided, ZoneFailure
from lookups import available_zones
from polling import polls
from settings import Settings
from tags import CLUSTER, KEY, USE, Scope, boot_volume_marks

# Enough to download and convert an image.
CREATE_TIMEOUT_SECONDS = 600
DISCARD_TIMEOUT_SECONDS = 60


@dataclass(frozen=True)
class Volume:
    id: str
    key: str
    cluster: str
    is_data_disk: bool
    size_gb: int
    status: str
    # Those that it is attached to. One that has only reserved it is not among them.
    server_ids: list[str]
    created: float

    @staticmethod
    def parse(fields: Json) -> "Volume":
        return Volume(
            id=fields["id"],
            key=fields["metadata"][KEY],
            cluster=fields["metadata"][CLUSTER],
            is_data_disk=fields["metadata"][USE] == "data",
            size_gb=fields["size"],
            status=fields["status"],
            server_ids=[it["server_id"] for it in fields["attachments"] if it["server_id"]],
            created=datetime.fromisoformat(fields["created_at"]).replace(tzinfo=UTC).timestamp(),
        )

    def __str__(self) -> str:
        return f"the {'data disk' if self.is_data_disk else 'boot volume'} {self.id} of {self.key}"


def find_volumes(cloud: Cloud, marks: dict[str, str]) -> list[Volume]:
    """Repeats the listing's filter, because Cinder ignores a filter that it does not allow."""
    if not cloud.has(CINDER):
        return []
    listed = cloud.get_all(CINDER, "/volumes/detail", "volumes", metadata=json.dumps(marks))
    return [Volume.parse(it) for it in listed if marks.items() <= it["metadata"].items()]


def read_volume(cloud: Cloud, volume_id: str) -> Volume | None:
    found = cloud.find(CINDER, f"/volumes/{volume_id}")
    return Volume.parse(found["volume"]) if found else None


def create_volume(cloud: Cloud, settings: Settings, marks: dict[str, str], zone: str, content: Json) -> str:
    """Returns its ID at once. After `Undecided`, it may exist."""
    fields: Json = {"name": marks[KEY], "metadata": marks, **content}
    if settings.volume_type:
        fields["volume_type"] = settings.volume_type
    # Cinder has zones of its own. A cloud that cannot attach across zones gives them Nova's names.
    if zone in available_zones(cloud, CINDER):
        fields["availability_zone"] = zone
    what = f"the {'data disk' if marks[USE] == 'data' else 'boot volume'} of {marks[KEY]}"
    try:
        return str(cloud.post(CINDER, "/volumes", {"volume": fields})["volume"]["id"])
    except Rejected as error:
        if error.status == 413:
            raise NoCapacity(f"the project's quota has no room for {what}, because {error}: have it raised") from None
        raise Failure(f"{what} cannot be created, because {error}: run `provisioner platform check`") from None


def create_boot_volume(cloud: Cloud, settings: Settings, scope: Scope, image: Json, zone: str) -> str:
    """Returns its ID once it has the image. After `Undecided`, it may exist."""
    content = {"size": settings.boot_volume_gb(image["min_disk"]), "imageRef": image["id"]}
    volume_id = create_volume(cloud, settings, boot_volume_marks(scope.owner, scope.cluster, scope.key), zone, content)
    for _ in polls(CREATE_TIMEOUT_SECONDS):
        volume = read_volume(cloud, volume_id)
        if volume is None or volume.status == "deleting":
            raise Undecided(f"the boot volume of {scope.key} was deleted while it was created: try again")
        if volume.status == "available":
            return volume_id
        if volume.status not in ("creating", "downloading"):
            discard_volume(cloud, volume_id)
            raise ZoneFailure(f"Cinder has failed to create {volume}, see `openstack volume message list`")
    raise ZoneFailure(f"Cinder has not created the boot volume {volume_id} after {CREATE_TIMEOUT_SECONDS // 60} minutes")


def delete_volume(cloud: Cloud, volume: Volume) -> None:
    """Takes the next step for a volume that no server needs. Cinder itself refuses to delete or detach one that a server uses."""
    if volume.status in ("reserved", "attaching", "in-use", "detaching"):
        delete_stale_attachments(cloud, volume)
    elif volume.status in ("available", "error", "error_extending"):
        try:
            cloud.delete(CINDER, f"/volumes/{volume.id}")
        except Rejected as error:
            # Otherwise Nova or a concurrent call was faster.
            if read_volume(cloud, volume.id) == volume:
                raise Failure(f"{volume} cannot be deleted, because {error}: delete its snapshots, or ask the cloud's operator") from None


def delete_stale_attachments(cloud: Cloud, volume: Volume) -> None:
    """Nova can leave one behind when it deletes a server that has not been scheduled yet."""
    for attachment in cloud.get_all(CINDER_ATTACHMENTS, "/attachments", "attachments", volume_id=volume.id):
        server_id = attachment["instance"]
        if attachment["volume_id"] == volume.id and server_id and cloud.find(NOVA, f"/servers/{server_id}") is None:
            cloud.delete(CINDER_ATTACHMENTS, f"/attachments/{attachment['id']}")


def discard_volume(cloud: Cloud, volume_id: str) -> None:
    """Deletes a volume that no server has booted from, and waits briefly until it no longer counts against the quota."""
    for _ in polls(DISCARD_TIMEOUT_SECONDS):
        if (volume := read_volume(cloud, volume_id)) is None:
            return
        delete_volume(cloud, volume)
