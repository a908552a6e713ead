//! The fields of `cluster.yaml`, and what must fit together in it.

use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::ops::RangeInclusive;

use serde_json::json;

use super::edge::RouterEntry;
use super::ssh::SshDefaults;
use super::{
    Backup, Blocked, ClusterSpec, Components, Dns, Edge, Eviction, Firewall, Host, ImagePulls,
    Ingress, IngressConfig, IngressController, Monitoring, NetworkBackend, Networks, ProxyMode,
    Registry, Resize, Runtime, Ssh, Version, Volumes,
};
use crate::error::{InvalidValue, quoted};
use crate::guard::{Protocol, Router};
use crate::net::kinds::{duration, host_name, ip_address, ip_range, label, size};
use crate::net::url::https_url;
use crate::net::{HostName, IpRange};
use crate::plans::{Plan, Size};
use crate::ports;
use crate::reader::kinds::{
    Boolean, FilePath, List, Placed, Switch, Text, choice, integer, list, mapping, placed,
    refuse_twice, text, values,
};
use crate::reader::{Fields, Mapping};
use crate::registrar::Credentials;
use crate::roles::Role;

/// Every flannel node gets a /24 of the pod network; more than the largest plan needs must fit.
const WIDEST_POD_PREFIX: u8 = 20;

/// The ports that Kubernetes assigns to Services of type NodePort.
const NODE_PORTS: RangeInclusive<u64> = 30_000..=32_767;

impl Mapping for ClusterSpec {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.required("name", "The cluster's name.", placed(label()));
        let plan = f.required(
            "plan",
            "Topology. `single`: one host with both roles. `clustered`: 1 to 3 masters and 1 to \
             5 workers.",
            Plan::kind(),
        );
        let version = f.required(
            "version",
            "The Kubernetes version, including the patch number.",
            Version::kind(),
        );
        let masters = f.required(
            "masters",
            "The masters, 1 to 3. Use two only while scaling between one and three. With the \
             single plan, the only host.",
            list(mapping::<ReadHost>()),
        );
        let workers = f.defaulted(
            "workers",
            "The workers, 1 to 5. Must be empty with the single plan.",
            list(mapping::<ReadHost>()),
            json!([]),
        );
        let ssh = f.defaulted(
            "ssh",
            "SSH settings for all hosts. A host's own `ssh` overrides them field by field.",
            mapping::<SshDefaults>(),
            json!({}),
        );
        let networks = f.defaulted(
            "networks",
            "Pod and Service networking.",
            mapping::<ReadNetworks>(),
            json!({}),
        );
        let dns = f.required("dns", "Public DNS zone and cluster DNS.", mapping::<Dns>());
        let routers = f.required(
            "routers",
            "The edge routers, at least one. They may reach the API servers and the ingress.",
            list(mapping::<RouterEntry>()).of_length(1..=64),
        );
        let edge = f.defaulted(
            "edge",
            "TLS passthrough and IP allow lists for the cluster's routes.",
            mapping::<Edge>(),
            json!({}),
        );
        let firewall = f.defaulted(
            "firewall",
            "What the node guards admit besides the cluster's nodes and the routers.",
            mapping::<Firewall>(),
            json!({}),
        );
        let monitoring = f.optional(
            "monitoring",
            "Serve the metrics of each host's node guard on port 9190, and of its registrar on 9181. Default: none.",
            mapping::<Monitoring>(),
        );
        let components = f.defaulted(
            "components",
            "Components to install in addition to Kubernetes.",
            mapping::<Components>(),
            json!({}),
        );
        let ingress_config = f.defaulted(
            "ingress_config",
            "Additional ConfigMap keys for the ingress controllers.",
            mapping::<IngressConfig>(),
            json!({}),
        );
        let image_pulls = f.defaulted(
            "image_pulls",
            "Mirrors, private CAs and a proxy for the images that workers pull.",
            mapping::<ImagePulls>(),
            json!({}),
        );
        let eviction = f.defaulted(
            "eviction",
            "How a worker is drained before it is removed, upgraded or resized.",
            mapping::<Eviction>(),
            json!({}),
        );
        let resize = f.defaulted(
            "resize",
            "How a host is resized when its `size` changes.",
            mapping::<Resize>(),
            json!({}),
        );
        let backup = f.optional(
            "backup",
            "Scheduled backups, run by the masters. Default: none.",
            mapping::<Backup>(),
        );
        let volumes = f.optional(
            "volumes",
            "PersistentVolumes on the workers' local disks, in the storage class `local`. \
             Default: none.",
            mapping::<Volumes>(),
        );
        let runtime = f.optional(
            "runtime",
            "The container runtime. `docker` requires Kubernetes older than 1.24 and is the \
             default there; newer versions default to `containerd`.",
            choice(&[
                ("containerd", Runtime::Containerd),
                ("docker", Runtime::Docker),
            ]),
        );
        let allow_cgroup_v1 = f.defaulted(
            "allow_cgroup_v1",
            "Accept workers that use cgroup v1, which Kubernetes 1.35 and newer no longer \
             supports by default.",
            Boolean,
            json!(false),
        );
        let bundle = f.optional(
            "bundle",
            "The bundle, a directory or tar archive with everything to install. See `provisioner \
             bundle --help`.",
            FilePath,
        );
        let registry = f.optional(
            "registry",
            "The route registry in which the cluster's host names are leased and announced.",
            mapping::<Registry>(),
        );

        if let Some(plan) = plan {
            refuse_counts(f, plan, masters.as_deref(), workers.as_deref());
        }
        let hosts: Vec<&ReadHost> = masters
            .iter()
            .flatten()
            .chain(workers.iter().flatten())
            .collect();
        let names: Vec<Placed<String>> = hosts
            .iter()
            .map(|host| &host.name)
            .chain(routers.iter().flatten().map(|router| &router.peer.name))
            .cloned()
            .collect();
        refuse_twice(f, &names, "this name", Clone::clone);
        let addresses: Vec<Placed<IpAddr>> =
            hosts.iter().map(|host| host.address.clone()).collect();
        refuse_twice(f, &addresses, "this address", |address| *address);
        if let Some(networks) = &networks {
            let routers = routers
                .iter()
                .flatten()
                .flat_map(|router| &router.peer.addresses);
            let outside = addresses
                .iter()
                .map(|item| Placed {
                    value: IpRange::single(item.value),
                    position: item.position,
                    field: item.field.clone(),
                })
                .chain(routers.cloned());
            refuse_addresses_inside(f, networks, outside.collect());
        }
        if let (Some(name), Some(dns)) = (&name, &dns) {
            refuse_long_names(f, name, dns);
        }

        if let (Some(edge), Some(components), Some(registry)) = (&edge, &components, &registry)
            && (edge.api.allow.is_some() || edge.apps.allow.is_some())
            && !(components.registrar && registry.is_some())
        {
            let reason = InvalidValue::new(
                "`allow` has no effect without `registry` and `components.registrar`",
            );
            f.refuse(
                "edge",
                reason.help("set `allow` in the routers' route file instead"),
            );
        }
        if components.is_some_and(|it| !it.nodeguard)
            && firewall
                .as_ref()
                .is_some_and(|it| *it != Firewall::default())
        {
            let reason = InvalidValue::new("it has no effect without `components.nodeguard`");
            f.refuse(
                "firewall",
                reason.help("enable the node guard, or remove this section"),
            );
        }
        if let (Some(firewall), Some(networks)) = (&firewall, &networks) {
            let mut vxlan = [networks.vxlan_port, ports::FLANNEL_VXLAN].into_iter();
            if let Some(port) = vxlan.find(|port| {
                firewall
                    .expose
                    .iter()
                    .any(|it| it.covers(Protocol::Udp, *port))
            }) {
                let reason = InvalidValue::new(format!(
                    "`expose` includes UDP {port}, which would open the pod network"
                ));
                f.refuse("firewall", reason.help("leave that port out"));
            }
        }
        let ssh = ssh?;
        let host = |read: ReadHost| read.with(&ssh);
        Some(Self {
            name: name?.value,
            plan: plan?,
            version: version?,
            masters: masters?.into_iter().map(host).collect(),
            workers: workers?.into_iter().map(host).collect(),
            networks: networks?.into(),
            dns: dns?,
            router_listeners: routers
                .iter()
                .flatten()
                .filter_map(|it| Some((it.peer.name.value.clone(), it.listeners.clone()?)))
                .collect(),
            routers: routers?
                .into_iter()
                .map(|it| Router::from(it.peer))
                .collect(),
            edge: edge?,
            firewall: firewall?,
            monitoring: monitoring?,
            components: components?,
            ingress_config: ingress_config?,
            image_pulls: image_pulls?,
            eviction: eviction?,
            resize: resize?,
            backup: backup?,
            volumes: volumes?,
            runtime: runtime?,
            allow_cgroup_v1: allow_cgroup_v1?,
            bundle: bundle?,
            registry: registry?,
        })
    }
}

impl Mapping for Registry {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let addresses = f.required(
            "addresses",
            "The https:// URLs of all registries. Each is tried.",
            list(placed(https_url())).of_length(1..=16),
        );
        let ca = f.optional(
            "ca",
            "CA bundle (PEM) for verifying the registries' certificates. Default: the system's \
             CAs.",
            FilePath,
        );
        let credentials = f.required(
            "credentials",
            "Operator credentials for the registry: `certificate` and `key`, or `token`.",
            mapping::<Credentials>(),
        );
        if let Some(addresses) = &addresses {
            refuse_twice(f, addresses, "this registry", |url| {
                url.to_ascii_lowercase()
            });
        }
        Some(Self {
            addresses: values(addresses?),
            ca: ca?,
            credentials: credentials?,
        })
    }
}

struct ReadHost {
    name: Placed<String>,
    address: Placed<IpAddr>,
    size: Size,
    ssh: Ssh,
}

impl Mapping for ReadHost {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.required(
            "name",
            "The node name, also used as its host name.",
            placed(label()),
        );
        let address = f.required(
            "address",
            "The IP address at which other nodes and the routers reach this host.",
            placed(ip_address()),
        );
        let size = f.defaulted(
            "size",
            "Minimum resources: `small` is 2 CPUs and 4 GiB, `medium` 4 CPUs and 8 GiB, `large` \
             8 CPUs and 16 GiB.",
            Size::kind(),
            json!("small"),
        );
        let ssh = f.defaulted(
            "ssh",
            "SSH settings for this host.",
            mapping::<Ssh>(),
            json!({}),
        );
        if let Some(address) = &address
            && (address.value.is_loopback() || address.value.is_unspecified())
        {
            let message = format!("other nodes cannot reach a host at {}", address.value);
            f.refuse_item(address, InvalidValue::new(message));
        }
        Some(Self {
            name: name?,
            address: address?,
            size: size?,
            ssh: ssh?,
        })
    }
}

impl ReadHost {
    fn with(self, defaults: &SshDefaults) -> Host {
        Host {
            name: self.name.value,
            address: self.address.value,
            size: self.size,
            ssh: defaults.complete(self.ssh),
        }
    }
}

/// `networks:` with the places of its ranges.
struct ReadNetworks {
    pods: Placed<IpRange>,
    services: Placed<IpRange>,
    backend: NetworkBackend,
    vxlan_port: u16,
    wireguard: Option<bool>,
    proxy: ProxyMode,
}

impl Mapping for ReadNetworks {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let pods = f.defaulted(
            "pods",
            "The pod CIDR. For IPv4 it must be /20 or wider, because every node gets a /24 of it.",
            placed(ip_range()),
            json!("10.244.0.0/16"),
        );
        let services = f.defaulted(
            "services",
            "The Service CIDR.",
            placed(ip_range()),
            json!("10.96.0.0/16"),
        );
        let backend = f.defaulted(
            "backend",
            "The flannel backend for pod traffic: VXLAN, or direct routes between hosts on one \
             network segment.",
            choice(&[
                ("vxlan", NetworkBackend::Vxlan),
                ("host-gw", NetworkBackend::HostGw),
            ]),
            json!("vxlan"),
        );
        let vxlan_port = f.defaulted(
            "vxlan_port",
            "The UDP port of VXLAN between hosts. Change it where the platform intercepts 8472, as VMware NSX does.",
            placed(integer(1024..=65_535)),
            json!(ports::FLANNEL_VXLAN),
        );
        if let Some(port) = &vxlan_port
            && (NODE_PORTS.contains(&port.value)
                || ports::of(Role::Single).any(|it| u64::from(it.port) == port.value))
        {
            let message = format!("port {} is reserved for Kubernetes", port.value);
            let reason = InvalidValue::new(message).help("use a free port, such as 8473");
            f.refuse_item(port, reason);
        }
        let wireguard = f.optional(
            "wireguard",
            "Encrypt all traffic between the nodes with WireGuard, on UDP 51872. Default: the cluster's current setting. It is \
             on for a new cluster whose hosts support it.",
            Boolean,
        );
        let proxy = f.defaulted(
            "proxy",
            "The kube-proxy mode for Services and NodePorts. `nftables` requires Kubernetes 1.31 \
             or newer and serves NodePorts only on a node's own address.",
            choice(&[
                ("iptables", ProxyMode::Iptables),
                ("nftables", ProxyMode::Nftables),
            ]),
            json!("iptables"),
        );
        if let (Some(pods), Some(services)) = (&pods, &services)
            && pods.value.overlaps(&services.value)
        {
            let message = format!("{} overlaps the pod network {}", services.value, pods.value);
            f.refuse_item(services, InvalidValue::new(message));
        }
        if let Some(pods) = &pods
            && pods.value.base().is_ipv4()
            && pods.value.prefix() > WIDEST_POD_PREFIX
        {
            let message = format!("{} is too narrow: every node gets a /24 of it", pods.value);
            f.refuse_item(pods, InvalidValue::new(message).help("use a /20 or wider"));
        }
        if let Some(services) = &services
            && services.value.base().is_ipv4()
            && services.value.prefix() > 24
        {
            let message = format!("{} is too narrow for services", services.value);
            f.refuse_item(
                services,
                InvalidValue::new(message).help("use a /24 or wider"),
            );
        }
        Some(Self {
            pods: pods?,
            services: services?,
            backend: backend?,
            vxlan_port: u16::try_from(vxlan_port?.value).ok()?,
            wireguard: wireguard?,
            proxy: proxy?,
        })
    }
}

impl From<ReadNetworks> for Networks {
    fn from(read: ReadNetworks) -> Self {
        Self {
            pods: read.pods.value,
            services: read.services.value,
            backend: read.backend,
            vxlan_port: read.vxlan_port,
            wireguard: read.wireguard,
            proxy: read.proxy,
        }
    }
}

impl Mapping for Dns {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let zone = f.required(
            "zone",
            "The DNS zone of the host names that routers serve: api-NAME.ZONE and \
             APP-apps-NAME.ZONE.",
            host_name(),
        );
        let cluster_domain = f.defaulted(
            "cluster_domain",
            "The cluster's internal DNS domain.",
            host_name(),
            json!("cluster.local"),
        );
        let name_servers = f.defaulted(
            "name_servers",
            "Upstream name servers for cluster DNS: IPv4 addresses, with a port if it is not 53. \
             Default: the workers' name servers.",
            // CoreDNS's `forward` takes at most 15.
            list(text("a name server", Some("^[0-9.:]+$"), name_server)).of_length(0..=15),
            json!([]),
        );
        Some(Self {
            zone: zone?,
            cluster_domain: cluster_domain?,
            name_servers: name_servers?,
        })
    }
}

/// An address that pods can reach: they have no IPv6, and their loopback is their own.
fn name_server(value: &str) -> Result<SocketAddr, InvalidValue> {
    let without_port = || Some(SocketAddrV4::new(value.parse().ok()?, 53));
    match value.parse().ok().or_else(without_port) {
        Some(address) if address.ip().is_loopback() || address.ip().is_unspecified() => {
            let message = format!("pods cannot reach a name server at {}", address.ip());
            Err(InvalidValue::new(message).help("use an address that other hosts can reach"))
        }
        Some(address) if address.port() != 0 => Ok(address.into()),
        _ => {
            let message = format!("{} is not an IPv4 address", quoted(value));
            Err(InvalidValue::new(message).help("write `10.0.0.53` or `10.0.0.53:5353`"))
        }
    }
}

impl Mapping for Eviction {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let timeout = f.defaulted(
            "timeout",
            "How long to keep trying to evict pods. Eviction respects PodDisruptionBudgets.",
            duration(),
            json!("2m"),
        );
        let blocked = f.defaulted(
            "blocked",
            "What to do if pods remain after the timeout. `stop` leaves them and their node \
             unchanged, and `apply` fails and lists them. `skip` does the same, but processes \
             the other hosts first. `force` deletes the pods.",
            choice(&[
                ("stop", Blocked::Stop),
                ("skip", Blocked::Skip),
                ("force", Blocked::Force),
            ]),
            json!("stop"),
        );
        let max_unavailable = f.defaulted(
            "max_unavailable",
            "How many workers may be drained at the same time during an upgrade.",
            integer(1..=5),
            json!(1),
        );
        Some(Self {
            timeout: timeout?,
            blocked: blocked?,
            max_unavailable: usize::try_from(max_unavailable?).ok()?,
        })
    }
}

/// A program and its arguments.
fn command() -> List<Text<String>> {
    list(text("an argument", None, |it| Ok(it.to_owned())))
}

impl Mapping for Backup {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let recipients = f.required(
            "recipients",
            "File of public keys that backups are encrypted to, one per line, as printed by \
             `provisioner backup key`.",
            FilePath,
        );
        let every = f.defaulted(
            "every",
            "Interval between backups.",
            duration(),
            json!("24h"),
        );
        let command = f.defaulted(
            "command",
            "Command and arguments to run on the masters. It receives each backup on standard \
             input. Default: keep the last seven backups in /var/backups/gatehouse on the etcd \
             leader.",
            command(),
            json!([]),
        );
        Some(Self {
            recipients: recipients?,
            every: every?,
            command: command?,
        })
    }
}

impl Mapping for Volumes {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let count = f.required(
            "count",
            "Number of volumes on each worker.",
            integer(1..=100),
        );
        let size = f.required(
            "size",
            "Capacity declared for each PersistentVolume. It is not enforced.",
            size(1 << 20, 1 << 50),
        );
        Some(Self {
            count: usize::try_from(count?).ok()?,
            size: size?,
        })
    }
}

impl Mapping for Resize {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let command = f.defaulted(
            "command",
            "Command and arguments to run on the provisioner's machine. It must resize the host \
             GATEHOUSE_HOST at GATEHOUSE_ADDRESS to GATEHOUSE_CPUS CPUs and GATEHOUSE_MEMORY_MIB \
             of memory (the size GATEHOUSE_SIZE), and exit once the host is powered on again. \
             Default: `apply` waits for you to resize the host.",
            command(),
            json!([]),
        );
        let timeout = f.defaulted(
            "timeout",
            "How long to wait for the host to come back with the new size.",
            duration(),
            json!("30m"),
        );
        Some(Self {
            command: command?,
            timeout: timeout?,
        })
    }
}

impl Mapping for Components {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let ingress = f.defaulted(
            "ingress",
            "The ingress controller on ports 31380 and 31390. `f5`: F5's NGINX Ingress \
             Controller. `ingress-nginx`: the Kubernetes project's controller. `f5-first`, \
             `ingress-nginx-first`: both run, and the named one receives the requests. `true`: \
             keep the cluster's current controller; a new cluster gets F5's.",
            Switch {
                off: Ingress::Off,
                on: Ingress::On,
                words: choice(&[
                    ("f5", Ingress::Only(IngressController::F5)),
                    ("f5-first", Ingress::Both(IngressController::F5)),
                    (
                        "ingress-nginx",
                        Ingress::Only(IngressController::IngressNginx),
                    ),
                    (
                        "ingress-nginx-first",
                        Ingress::Both(IngressController::IngressNginx),
                    ),
                ]),
            },
            json!(true),
        );
        let linkerd = f.defaulted(
            "linkerd",
            "Linkerd, the service mesh.",
            Boolean,
            json!(false),
        );
        let nodeguard = f.defaulted(
            "nodeguard",
            "Run the node guard on every host.",
            Boolean,
            json!(true),
        );
        let registrar = f.defaulted(
            "registrar",
            "Run a registrar on every host.",
            Boolean,
            json!(true),
        );
        Some(Self {
            ingress: ingress?,
            linkerd: linkerd?,
            nodeguard: nodeguard?,
            registrar: registrar?,
        })
    }
}

fn refuse_counts(
    f: &mut Fields<'_>,
    plan: Plan,
    masters: Option<&[ReadHost]>,
    workers: Option<&[ReadHost]>,
) {
    for (name, hosts, allowed) in [
        ("masters", masters, plan.masters()),
        ("workers", workers, plan.workers()),
    ] {
        let Some(found) = hosts.map(<[ReadHost]>::len) else {
            continue;
        };
        if allowed.contains(&found) {
            continue;
        }
        let (low, high) = (allowed.start(), allowed.end());
        let count = match (*low, *high) {
            (0, 0) => "none".to_owned(),
            (low, high) if low == high => format!("exactly {low}"),
            (low, high) => format!("{low} to {high}"),
        };
        let message = format!("the {plan} plan requires {count}, found {found}");
        f.refuse(name, InvalidValue::new(message));
    }
}

/// A host or router within a pod or service network could not be told from a pod or service.
fn refuse_addresses_inside(
    f: &mut Fields<'_>,
    networks: &ReadNetworks,
    outside: Vec<Placed<IpRange>>,
) {
    for item in outside {
        for (what, network) in [("pod", &networks.pods), ("service", &networks.services)] {
            if item.value.overlaps(&network.value) {
                let message = format!(
                    "{} overlaps the {what} network {}",
                    item.value, network.value
                );
                f.refuse_item(&item, InvalidValue::new(message));
            }
        }
    }
}

/// `x-apps-NAME.ZONE` must be a host name, with room for an application's name of one character.
fn refuse_long_names(f: &mut Fields<'_>, name: &Placed<String>, dns: &Dns) {
    let shortest = format!("x-apps-{}.{}", name.value, dns.zone);
    if HostName::parse(&shortest).is_err() {
        let message = format!(
            "{} is too long: {} would exceed the length limit for host names",
            name.value,
            quoted(&shortest)
        );
        f.refuse_item(name, InvalidValue::new(message));
    }
}
