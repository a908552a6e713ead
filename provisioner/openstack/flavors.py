"""Which flavor serves a size."""

from dataclasses import dataclass, field
from enum import Enum, auto
from urllib.parse import quote

from cloud import CINDER, NOVA, Cloud, Json
from failures import Failure, Rejected
from protocol import MIN_DISK_GB, SIZES

# Some clouds give memory in round thousands of MiB.
MIN_MEMORY_SHARE = 1000 / 1024


class RootDisk(Enum):
    """What a server can boot from."""

    FLAVOR = auto()
    VOLUME = auto()
    EITHER = auto()


@dataclass(frozen=True)
class Flavor:
    # Empty in the copy that a server has of its flavor.
    id: str
    name: str
    cpus: int
    memory_mib: int
    disk_gb: int
    has_swap: bool

    @staticmethod
    def parse(fields: Json) -> "Flavor":
        return Flavor(
            id=fields.get("id", ""),
            name=fields.get("name") or fields["original_name"],
            cpus=fields["vcpus"],
            memory_mib=fields["ram"],
            disk_gb=fields["disk"],
            has_swap=bool(fields.get("swap")),
        )

    def defect(self, size: str) -> str | None:
        """Why it cannot serve that size."""
        cpus, memory_mib = SIZES[size]
        if self.cpus < cpus or self.memory_mib < memory_mib * MIN_MEMORY_SHARE:
            return f"has less than the {cpus} CPUs and {memory_mib} MiB of the size {size}"
        if self.has_swap:
            return "has swap, which a worker must not have"
        return None

    def excess(self, size: str) -> list[float]:
        """How many times it has that size's CPUs and memory, the larger factor first."""
        cpus, memory_mib = SIZES[size]
        return sorted([self.cpus / cpus, max(self.memory_mib / memory_mib, 1)], reverse=True)


@dataclass(frozen=True)
class Flavors:
    cloud: Cloud
    offered: list[Flavor]
    # The operator's choice, by size.
    named: dict[str, str]
    extra_specs: dict[str, Json] = field(default_factory=dict)

    @staticmethod
    def fetch(cloud: Cloud, named: dict[str, str]) -> "Flavors":
        listed = cloud.get_all(NOVA, "/flavors/detail", "flavors")
        return Flavors(cloud, [Flavor.parse(it) for it in listed if not it.get("OS-FLV-DISABLED:disabled")], named)

    def choose_for_creation(self, size: str, min_disk_gb: int) -> tuple[Flavor, bool]:
        """Also returns whether the server needs a boot volume."""
        flavor = self.choose(size, min_disk_gb, RootDisk.EITHER if self.cloud.has(CINDER) else RootDisk.FLAVOR)
        return flavor, flavor.disk_gb < (1 if size in self.named else max(min_disk_gb, MIN_DISK_GB))

    def choose(self, size: str, min_disk_gb: int, root: RootDisk) -> Flavor:
        """The operator's choice, whatever its disk; or else the smallest that fits. Of equal ones, that which needs no volume."""
        setting, name = f"`openstack.flavors.{size}`", self.named.get(size)
        no_volumes = "a server cannot change to a boot volume" if self.cloud.has(CINDER) else "the cloud's catalog has no Cinder"
        if name is not None:
            matches = [it for it in self.offered if it.id == name] or [it for it in self.offered if it.name == name]
            if not matches:
                raise Failure(f"the flavor {name} does not exist: set {setting} to one of `openstack flavor list`")
            if defect := matches[0].defect(size):
                raise Failure(f"the flavor {name} {defect}: set {setting} to another")
            if matches[0].disk_gb == 0 and root is RootDisk.FLAVOR:
                raise Failure(f"the flavor {name} has no root disk, and {no_volumes}: set {setting} to another")
            return matches[0]
        disk_gb = 0 if root is RootDisk.VOLUME else max(min_disk_gb, MIN_DISK_GB)
        fitting = [it for it in self.offered if it.defect(size) is None and (it.disk_gb >= disk_gb or root is RootDisk.EITHER)]
        for flavor in sorted(fitting, key=lambda it: (it.excess(size), it.disk_gb < disk_gb, it.disk_gb, it.name)):
            if not self.is_special(flavor):
                return flavor
        cpus, memory_mib = SIZES[size]
        disk = f" with a root disk of {disk_gb} GB, and {no_volumes}" if root is RootDisk.FLAVOR else ""
        raise Failure(f"no ordinary flavor has {cpus} CPUs and {memory_mib} MiB{disk}: set {setting}")

    def is_special(self, flavor: Flavor) -> bool:
        """Whether it has a GPU, another device or a bare machine, which nobody should pay for by default."""
        if flavor.id not in self.extra_specs:
            try:
                self.extra_specs[flavor.id] = self.cloud.get(NOVA, f"/flavors/{quote(flavor.id)}/os-extra_specs")["extra_specs"]
            except Rejected:
                # A cloud's policy may hide them.
                self.extra_specs[flavor.id] = {}
        return any(it.startswith(("resources", "pci_passthrough:", "accel:")) for it in self.extra_specs[flavor.id])

    def choose_for_resize(self, size: str, current: Flavor, has_boot_volume: bool) -> Flavor:
        """Nova cannot shrink a disk. A size is a minimum, so a server keeps its flavor if that is the only way to serve it."""
        try:
            chosen = self.choose(size, current.disk_gb, RootDisk.VOLUME if has_boot_volume else RootDisk.FLAVOR)
            if chosen.disk_gb < current.disk_gb and not has_boot_volume:
                raise Failure(
                    f"the flavor {chosen.name} has a smaller disk than {current.name}, and Nova cannot shrink one: "
                    f"set `openstack.flavors.{size}` to another"
                )
        except Failure:
            if current.defect(size) is None:
                return current
            raise
        return chosen

    def sizes_for(self, current: Flavor, has_boot_volume: bool) -> list[str]:
        """The sizes that `resize` accepts."""
        sizes = []
        for size in SIZES:
            try:
                self.choose_for_resize(size, current, has_boot_volume)
            except Failure:
                continue
            sizes.append(size)
        return sizes
