"""Which flavor serves a size."""

from dataclasses import dataclass

from cloud import NOVA, Cloud, Json
from failures import Failure
from protocol import SIZES

MIN_DISK_GB = 40


@dataclass(frozen=True)
class Flavor:
    # Empty in the copy that a server has of its flavor.
    id: str
    name: str
    cpus: int
    memory_mib: int
    disk_gb: int
    has_swap: bool
    # A GPU, another device or a bare machine, which nobody should pay for by default.
    is_special: bool

    @staticmethod
    def parse(fields: Json) -> "Flavor":
        return Flavor(
            id=fields.get("id", ""),
            name=fields.get("name") or fields["original_name"],
            cpus=fields["vcpus"],
            memory_mib=fields["ram"],
            disk_gb=fields["disk"],
            has_swap=bool(fields.get("swap")),
            is_special=any(it.startswith(("resources", "pci_passthrough:", "accel:")) for it in fields.get("extra_specs", {})),
        )

    def defect(self, size: str) -> str | None:
        """Why it cannot serve that size."""
        cpus, memory_mib = SIZES[size]
        if self.cpus < cpus or self.memory_mib < memory_mib:
            return f"has less than the {cpus} CPUs and {memory_mib} MiB of the size {size}"
        if self.disk_gb == 0:
            return "has no root disk, and the provider does not boot from volumes"
        if self.has_swap:
            return "has swap, which a worker must not have"
        return None


@dataclass(frozen=True)
class Flavors:
    offered: list[Flavor]
    # The operator's choice, by size.
    named: dict[str, str]

    @staticmethod
    def fetch(cloud: Cloud, named: dict[str, str]) -> "Flavors":
        listed = cloud.get_all(NOVA, "/flavors/detail", "flavors")
        return Flavors([Flavor.parse(it) for it in listed if not it.get("OS-FLV-DISABLED:disabled")], named)

    def choose(self, size: str, min_disk_gb: int = 0) -> Flavor:
        """The operator's choice, whatever its disk; or else the smallest that fits."""
        setting, name = f"`openstack.flavors.{size}`", self.named.get(size)
        if name is not None:
            matches = [it for it in self.offered if it.id == name] or [it for it in self.offered if it.name == name]
            if not matches:
                raise Failure(f"the flavor {name} does not exist: set {setting} to one of `openstack flavor list`")
            if defect := matches[0].defect(size):
                raise Failure(f"the flavor {name} {defect}: set {setting} to another")
            return matches[0]
        disk_gb = max(min_disk_gb, MIN_DISK_GB)
        fitting = [it for it in self.offered if it.defect(size) is None and it.disk_gb >= disk_gb and not it.is_special]
        if not fitting:
            cpus, memory_mib = SIZES[size]
            raise Failure(f"no ordinary flavor has {cpus} CPUs, {memory_mib} MiB and a root disk of {disk_gb} GB: set {setting}")
        return min(fitting, key=lambda it: (it.cpus, it.memory_mib, it.disk_gb, it.name))

    def choose_for_resize(self, size: str, current: Flavor) -> Flavor:
        """Nova cannot shrink a disk. A size is a minimum, so a server keeps its flavor if that is the only way to serve it."""
        try:
            chosen = self.choose(size, current.disk_gb)
            if chosen.disk_gb < current.disk_gb:
                raise Failure(
                    f"the flavor {chosen.name} has a smaller disk than {current.name}, and Nova cannot shrink one: "
                    f"set `openstack.flavors.{size}` to another"
                )
        except Failure:
            if current.defect(size) is None:
                return current
            raise
        return chosen

    def sizes_for(self, current: Flavor) -> list[str]:
        """The sizes that `resize` accepts."""
        sizes = []
        for size in SIZES:
            try:
                self.choose_for_resize(size, current)
            except Failure:
                continue
            sizes.append(size)
        return sizes
