"""The marks by which the provider finds its servers, ports and volumes. Each is set by the request that creates the object."""

import hashlib
import re
from dataclasses import dataclass

# Nova's limit. It also forbids commas and slashes, and its database ignores case.
MAX_TAG_CHARACTERS = 60

# The name of the key in the metadata of a server or a volume.
KEY = "gatehouse-key"
# Two more names in a volume's metadata.
USE = "gatehouse-use"
CLUSTER = "gatehouse-cluster"


@dataclass(frozen=True)
class Scope:
    """The hosts of a cluster, or only that of one key."""

    owner: str
    cluster: str
    key: str | None = None

    def server_tags(self) -> list[str]:
        tags = [tag("owner", self.owner), tag("cluster", self.cluster)]
        return tags if self.key is None else [*tags, tag("key", self.key)]

    def port_description(self) -> str:
        """Neutron tags a port only in a second request. So the description has the owner and the cluster, and the name is the key."""
        return f"{tag('owner', self.owner)} {tag('cluster', self.cluster)}"


def boot_volume_marks(owner: str, cluster: str | None = None, key: str | None = None) -> dict[str, str]:
    return volume_marks("boot", owner, cluster, key)


def data_disk_marks(owner: str, cluster: str | None = None, key: str | None = None) -> dict[str, str]:
    return volume_marks("data", owner, cluster, key)


def volume_marks(use: str, owner: str, cluster: str | None, key: str | None) -> dict[str, str]:
    """A volume has metadata in place of tags."""
    marks = {USE: use, "gatehouse-owner": owner, CLUSTER: cluster, KEY: key}
    return {name: value for name, value in marks.items() if value is not None}


def tag(kind: str, value: str) -> str:
    """`gatehouse-KIND=VALUE` if Nova can store that faithfully, and otherwise a digest."""
    literal = f"gatehouse-{kind}={value}"
    if len(literal) <= MAX_TAG_CHARACTERS and re.fullmatch("[a-z0-9.-]+", value):
        return literal
    return f"gatehouse-{kind}~{hashlib.sha256(value.encode()).hexdigest()}"[:MAX_TAG_CHARACTERS]


def tagged_values(kind: str, tags: list[str]) -> list[str]:
    """The values that `tag` has stored literally, as it does with the IDs that a broker generates."""
    prefix = f"gatehouse-{kind}="
    return [it.removeprefix(prefix) for it in tags if it.startswith(prefix)]
