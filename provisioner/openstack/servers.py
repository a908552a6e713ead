"""What the provider reads from a server and a port, and which of a key's servers is its host."""

from dataclasses import dataclass
from datetime import datetime

from cloud import Json, excerpt
from flavors import Flavor
from tags import KEY

# Names in a server's metadata. A tag is too short for these values.
HOST_KEY = "gatehouse-host-key"
PORT = "gatehouse-port"
BOOT_VOLUME = "gatehouse-boot-volume"

# Enough to copy an image to a hypervisor, and a third of the broker's default timeout.
BUILD_TIMEOUT_SECONDS = 600


@dataclass(frozen=True)
class Server:
    id: str
    key: str
    host_key: str | None
    port_id: str | None
    boot_volume_id: str | None
    zone: str
    # A digest that is the same for a project's servers on one hypervisor, or empty.
    hypervisor: str
    flavor: Flavor
    status: str
    # What Nova is doing with it, if anything.
    task: str | None
    created: float
    # Whether it has ever run. If so, the broker may know it, and it may hold a tenant's data.
    has_run: bool
    fault: str

    @staticmethod
    def parse(fields: Json) -> "Server":
        metadata = fields["metadata"]
        return Server(
            id=fields["id"],
            key=metadata.get(KEY, fields["name"]),
            host_key=metadata.get(HOST_KEY),
            port_id=metadata.get(PORT),
            boot_volume_id=metadata.get(BOOT_VOLUME),
            hypervisor=fields.get("hostId") or "",
            zone=fields.get("OS-EXT-AZ:availability_zone") or "",
            flavor=Flavor.parse(fields["flavor"]),
            status=fields["status"],
            task=fields.get("OS-EXT-STS:task_state"),
            created=datetime.fromisoformat(fields["created"]).timestamp(),
            has_run=bool(fields.get("OS-SRV-USG:launched_at")),
            fault=excerpt(fields.get("fault", {}).get("message", "no reason given")),
        )

    def __str__(self) -> str:
        return f"the server {self.id} of {self.key}"

    def is_leaving(self) -> bool:
        return self.task in ("deleting", "soft-deleting")

    def is_stopped(self) -> bool:
        return self.status == "SHUTOFF" and self.task is None

    def build_failure(self, now: float) -> str | None:
        """Why it will never run."""
        if self.has_run:
            return None
        if self.status == "ERROR":
            return self.fault
        if self.status == "BUILD" and now - self.created > BUILD_TIMEOUT_SECONDS:
            return f"still in BUILD after {BUILD_TIMEOUT_SECONDS // 60} minutes"
        return None


@dataclass(frozen=True)
class Port:
    id: str
    key: str
    # The server that it is attached to, or empty.
    device_id: str
    ipv4_address: str | None

    @staticmethod
    def parse(fields: Json) -> "Port":
        addresses = (it["ip_address"] for it in fields["fixed_ips"])
        return Port(fields["id"], fields["name"], fields["device_id"], next((it for it in addresses if ":" not in it), None))


def elect(servers: list[Server], now: float) -> Server | None:
    """The host of a key: its oldest viable server.

    Nova has no unique names and no idempotent creation, so a lost response or a concurrent call can make a second server. Nova lists
    a server from the moment of its creation. By the time that one runs, every older one is visible, and all calls elect the same.
    """
    viable = [it for it in servers if not it.is_leaving() and it.build_failure(now) is None]
    return min(viable, key=lambda it: (it.created, it.id)) if viable else None
