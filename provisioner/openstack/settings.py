"""The `openstack` section, which the provisioner has validated and written as JSON."""

import json
import math
from dataclasses import dataclass

from failures import InvalidCall
from protocol import MIN_DISK_GB


@dataclass(frozen=True)
class Settings:
    clouds: str
    # None selects the file's only cloud.
    cloud: str | None
    # None selects the region of the clouds file.
    region: str | None
    # The CA of the API's certificates, in place of `cacert` in the clouds file.
    ca: str | None
    owner: str
    image: str
    network: str
    # By size. A size without an entry gets the smallest flavor that fits.
    flavors: dict[str, str]
    zones: list[str]
    security_groups: list[str]
    # None selects the cloud's default.
    volume_type: str | None
    boot_volume_bytes: int
    data_disks: bool

    def boot_volume_gb(self, image_min_disk_gb: int) -> int:
        return max(math.ceil(self.boot_volume_bytes / 2**30), image_min_disk_gb)

    @staticmethod
    def read(path: str) -> "Settings":
        try:
            with open(path, "rb") as file:
                fields = json.load(file)
            return Settings(
                clouds=fields["clouds"],
                cloud=fields.get("cloud"),
                region=fields.get("region"),
                ca=fields.get("ca"),
                owner=fields["owner"],
                image=fields["image"],
                network=fields["network"],
                flavors={size: name for size, name in (fields.get("flavors") or {}).items() if name},
                zones=fields.get("zones") or [],
                security_groups=fields.get("security_groups") or [],
                volume_type=fields.get("volume_type"),
                boot_volume_bytes=fields.get("boot_volume_size") or MIN_DISK_GB << 30,
                data_disks=fields.get("data_disks", True),
            )
        except (OSError, ValueError, KeyError) as error:
            raise InvalidCall(f"the settings in {path} are unusable ({error!r}): run the provider as `provisioner openstack`") from None
