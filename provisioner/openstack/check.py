"""`check`: finds what would make an order fail, and changes nothing."""

from dataclasses import dataclass, field
from typing import Callable

from cloud import CINDER, CINDER_ONLINE_EXTEND, NEUTRON, NOVA, Cloud, Json
from failures import Failure, Rejected
from flavors import Flavors
from holdings import find_owned_servers, find_ports, uses
from lookups import ambiguous_region, available_zones, find_image, find_network, has_servers, only_one, usable_zones
from placement import masters_on_one_hypervisor
from protocol import CALL_TIMEOUT_SECONDS, DATA_DISK_GB, MIN_DISK_GB, SIZES
from security_groups import admits_everything, find_named_groups, find_own_groups
from servers import Server
from settings import Settings
from tags import Scope, boot_volume_marks, data_disk_marks
from volumes import find_volumes

# QUIC and IPv6 count on packets of 1280 bytes. Pods have what VXLAN, and WireGuard if it is on, leave of the network's MTU.
MIN_MTU = 1280 + 50
MIN_ENCRYPTED_MTU = MIN_MTU + 60

# Nova's names for a limit and its use, what they count, and what the smallest host needs.
COMPUTE_QUOTAS = [
    ("maxTotalInstances", "totalInstancesUsed", "servers", 1),
    ("maxTotalCores", "totalCoresUsed", "CPUs", SIZES["small"][0]),
    ("maxTotalRAMSize", "totalRAMUsed", "MiB of memory", SIZES["small"][1]),
]


def check(settings: Settings) -> Json:
    try:
        inspection = Inspection(Cloud(settings), settings)
    except Failure as failure:
        return {"problems": [str(failure)], "warnings": []}
    inspection.run()
    return {"problems": inspection.problems, "warnings": inspection.warnings}


@dataclass
class Inspection:
    cloud: Cloud
    settings: Settings
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    image: Json = field(default_factory=lambda: {"min_disk": 0, "min_ram": 0})
    needs_boot_volumes: bool = False

    def run(self) -> None:
        parts: list[Callable[[], None]] = [self.credentials, self.region, self.read_image, self.flavors, self.network, self.zones, self.security_groups]
        parts += [self.quotas, self.volumes, self.existing_hosts, self.data_disks]
        for part in parts:
            try:
                part()
            except Rejected as error:
                self.problems.append(f"{error}: give the credentials the role `member` in the project" if error.status == 403 else str(error))
            except Failure as failure:
                if str(failure) not in self.problems:
                    self.problems.append(str(failure))

    def credentials(self) -> None:
        entry, path = self.cloud.entry(), self.settings.clouds
        if entry.get("cacert") and not self.settings.ca:
            self.problems.append(f"the brokers' hosts do not get the file that `cacert` in {path} names: name it in `openstack.ca`")
        if entry.get("cert"):
            self.problems.append(f"the brokers' hosts do not get the client certificate that {path} names: use an endpoint that needs none")
        if not self.cloud.verifies_certificates():
            self.warnings.append(f"{path} turns off the verification of certificates: remove that, and name the cloud's CA in `openstack.ca`")
        if set(self.cloud.roles()) == {"reader"}:
            self.problems.append("the credentials have only the role `reader`: give them the role `member` in the project")

    def region(self) -> None:
        if message := ambiguous_region(self.cloud):
            (self.warnings if has_servers(self.cloud, self.settings) else self.problems).append(message)

    def read_image(self) -> None:
        self.image = find_image(self.cloud, self.settings)

    def flavors(self) -> None:
        flavors = Flavors.fetch(self.cloud, self.settings.flavors)
        for size in SIZES:
            try:
                flavor, needs_boot_volume = flavors.choose_for_creation(size, self.image["min_disk"])
            except Failure as failure:
                # A catalog need not offer the larger sizes.
                (self.problems if size in flavors.named or size == "small" else self.warnings).append(str(failure))
                continue
            advice = f"set `openstack.flavors.{size}` to another"
            self.needs_boot_volumes |= needs_boot_volume
            disk_gb = max(MIN_DISK_GB, self.image["min_disk"]) if needs_boot_volume else flavor.disk_gb
            if disk_gb < self.image["min_disk"] or flavor.memory_mib < self.image["min_ram"]:
                self.problems.append(f"the flavor {flavor.name} has less disk or memory than the image {self.settings.image} needs: {advice}")
            elif disk_gb < MIN_DISK_GB:
                self.warnings.append(f"the flavor {flavor.name} has only {flavor.disk_gb} GB for the system, images and volumes: {advice}")

    def network(self) -> None:
        network, name = find_network(self.cloud, self.settings), self.settings.network
        mtu = network.get("mtu") or MIN_ENCRYPTED_MTU
        if mtu < MIN_MTU:
            self.problems.append(f"the network {name} has an MTU of {mtu}, which is too small for the pod network: raise it to {MIN_ENCRYPTED_MTU}")
        elif mtu < MIN_ENCRYPTED_MTU:
            self.warnings.append(f"the network {name} has an MTU of {mtu}, which is too small for WireGuard: raise it to {MIN_ENCRYPTED_MTU}")
        subnets = self.cloud.get_all(NEUTRON, "/subnets", "subnets", network_id=network["id"])
        ipv4 = [it for it in subnets if it["ip_version"] == 4]
        # A project cannot always read the subnets of a network that is not its own.
        if not ipv4 and len(subnets) == len(network["subnets"]):
            self.problems.append(f"the network {name} has no IPv4 subnet: add one with `openstack subnet create`")
        elif any(not it["gateway_ip"] for it in ipv4):
            self.warnings.append(f"the network {name} has a subnet without a gateway: set one, unless the hosts need nothing outside it")

    def zones(self) -> None:
        available = available_zones(self.cloud)
        choice = f"choose `openstack.zones` from {', '.join(available)}" if available else "ask the cloud's operator"
        for zone in self.settings.zones:
            if zone not in available:
                self.problems.append(f"the zone {zone} does not exist or is unavailable: {choice}")
        if not self.settings.zones and not usable_zones([], available):
            self.problems.append(f"the cloud has no available zone: {choice}")

    def security_groups(self) -> None:
        rules = [rule for group in find_named_groups(self.cloud, self.settings) for rule in group["security_group_rules"]]
        if not self.settings.security_groups:
            return
        names = ", ".join(self.settings.security_groups)
        if not any(admits_ssh(it) for it in rules):
            self.problems.append(f"no rule of the security groups {names} admits SSH: admit the brokers' hosts, or remove the setting")
        elif not all(any(admits_everything(it, direction) for it in rules) for direction in ("ingress", "egress")):
            self.warnings.append(f"the security groups {names} limit traffic: make sure that they admit the clusters' firewall ports")

    def quotas(self) -> None:
        limits = self.cloud.get(NOVA, "/limits")["limits"]["absolute"]
        quotas = [(unit, limits[limit], limits[used], needed) for limit, used, unit, needed in COMPUTE_QUOTAS]
        details = self.cloud.find(NEUTRON, f"/quotas/{self.cloud.project}/details")
        if details is not None:
            ports, groups = details["quota"]["port"], details["quota"]["security_group"]
            quotas.append(("ports", ports["limit"], ports["used"], 1))
            if not self.settings.security_groups and not find_own_groups(self.cloud, self.settings):
                quotas.append(("security groups", groups["limit"], groups["used"], 1))
        self.report_exhausted(quotas)
        has_no_group = 0 <= limits.get("maxServerGroups", -1) <= limits.get("totalServerGroupsUsed", 0)
        if has_no_group and len(usable_zones(self.settings.zones, available_zones(self.cloud))) < 3:
            self.warnings.append(
                f"the project has used its quota of {limits['maxServerGroups']} server groups, "
                "so a new cluster's masters may share a hypervisor: have it raised to one for each cluster with several masters"
            )

    def volumes(self) -> None:
        sizes_gb = [self.settings.boot_volume_gb(self.image["min_disk"])] if self.needs_boot_volumes else []
        if self.settings.data_disks and self.cloud.has(CINDER):
            sizes_gb.append(DATA_DISK_GB)
            # It fails without the microversion.
            self.cloud.get(CINDER_ONLINE_EXTEND, "/volumes", limit="1")
        elif self.settings.data_disks:
            self.warnings.append("the cloud has no Cinder, so volumes do not outlive their workers: set `openstack.data_disks: false` to accept that")
        if not sizes_gb:
            return
        name = self.settings.volume_type
        # Cinder counts each type too.
        suffixes = {"": ""}
        if name:
            types = self.cloud.get_all(CINDER, "/types", "volume_types")
            kind = only_one("volume type", name, "volume_type", [it for it in types if name in (it["id"], it["name"])])
        else:
            kind = (self.cloud.find(CINDER, "/types/default") or {}).get("volume_type", {})
        if kind:
            suffixes[f"_{kind['name']}"] = f" of the type {kind['name']}"
            if kind.get("extra_specs", {}).get("multiattach") == "<is> True":
                raise Failure(f"the volume type {kind['name']} allows several writers: set `openstack.volume_type` to one without `multiattach`")
        usage = self.cloud.get(CINDER, f"/os-quota-sets/{self.cloud.project}", usage="True")["quota_set"]
        self.report_exhausted([
            (unit + words, usage[resource + suffix]["limit"], usage[resource + suffix]["in_use"], needed)
            for suffix, words in suffixes.items()
            for resource, unit, needed in [("volumes", "volumes", len(sizes_gb)), ("gigabytes", "GB of volumes", sum(sizes_gb))]
            if resource + suffix in usage
        ])

    def existing_hosts(self) -> None:
        servers = [Server.parse(it) for it in find_owned_servers(self.cloud, self.settings.owner)]
        for keys in masters_on_one_hypervisor(servers):
            self.warnings.append(f"the masters {', '.join(keys)} share a hypervisor, and fail together: ask the cloud's operator to migrate all but one")
        for volume in find_volumes(self.cloud, boot_volume_marks(self.settings.owner)):
            is_unused = not volume.server_ids and not any(uses(it, volume) for it in servers)
            if is_unused and self.cloud.now() - volume.created > CALL_TIMEOUT_SECONDS:
                is_surplus = any(it.key == volume.key for it in servers)
                advice = f"run `openstack volume delete {volume.id}`" if is_surplus else "it may hold that node's data, so leave it to the broker"
                self.warnings.append(f"no server uses {volume}, which stays until that node is released: {advice}")

    def data_disks(self) -> None:
        """The broker reports those of the clusters that it knows."""
        disks = find_volumes(self.cloud, data_disk_marks(self.settings.owner))
        attached_keys = {it.key for it in disks if it.server_ids}
        for disk in disks:
            if disk.status.startswith("error"):
                self.warnings.append(f"{disk} is in the state {disk.status}, and cannot grow or move: have the cloud's operator reset it")
            is_old = self.cloud.now() - disk.created > CALL_TIMEOUT_SECONDS
            is_copy = disk.key in attached_keys
            if is_old and not disk.server_ids and (is_copy or not find_ports(self.cloud, Scope(self.settings.owner, disk.cluster).port_description())):
                self.warnings.append(
                    f"nothing owns {disk}, because {'that node uses another' if is_copy else 'its cluster has no host'}: it may hold a tenant's data, "
                    f"so run `openstack volume delete {disk.id}` only once you know that it does not"
                )

    def report_exhausted(self, quotas: list[tuple[str, int, int, int]]) -> None:
        """Each has its unit, its limit, its use, and what one host needs."""
        exhausted = [
            f"the project uses {used} of its quota of {limit} {unit}, which leaves no room for a host: have it raised"
            for unit, limit, used, needed in quotas
            if 0 <= limit < used + needed
        ]
        if exhausted:
            # A platform that has filled its quota is set up correctly.
            (self.warnings if has_servers(self.cloud, self.settings) else self.problems).extend(exhausted)


def admits_ssh(rule: Json) -> bool:
    is_tcp = rule["protocol"] in (None, "tcp", "6")
    has_port = (rule["port_range_min"] or 0) <= 22 <= (rule["port_range_max"] or 65535)
    # A rule for the members of its own group admits the tenants' servers, and no broker.
    is_internal = rule.get("remote_group_id") == rule["security_group_id"]
    return (rule["direction"], rule["ethertype"]) == ("ingress", "IPv4") and is_tcp and has_port and not is_internal
