//! `cluster.yaml`: what a cluster should be. The provisioner makes it so.

pub mod broker_login;
mod edge;
mod fields;
mod firewall;
mod gateway;
mod image_pulls;
mod ingress_config;
mod oidc;
pub mod pod_security;
mod ssh;
mod version;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub use broker_login::BrokerLogin;
pub use edge::{Edge, EdgeRoute};
pub(crate) use fields::ReadHost;
pub use firewall::{Firewall, Monitoring, PodEgress};
pub use gateway::Gateway;
pub use image_pulls::ImagePulls;
pub use ingress_config::IngressConfig;
pub use oidc::Oidc;
pub use ssh::Ssh;
pub(crate) use ssh::SshDefaults;
pub use version::Version;

pub use self::fields::Registry;
pub use self::fields::components::{Components, Volumes};
pub use self::fields::dns::Dns;
pub use self::fields::maintenance::{Backup, Eviction, Maintenance, Resize, S3, VolumeBackups};
use crate::error::ConfigErrors;
use crate::guard::Router;
use crate::net::{HostName, IpRange};
use crate::plans::{Plan, Size};
use crate::reader;
use crate::roles::Role;
use crate::topology;

/// The most entries in `domains`: a tenant's weekly ACME budget by default.
pub const MAX_DOMAINS: usize = 20;
/// The first minor version of Kubernetes whose API servers read a file with several issuers of tokens.
pub const JWT_AUTHENTICATORS_SINCE: u16 = 30;

/// Everything in `cluster.yaml`. Relative paths are resolved against the file's folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSpec {
    /// The cluster's name.
    pub name: String,
    /// Which counts of hosts are allowed.
    pub plan: Plan,
    /// The Kubernetes version.
    pub version: Version,
    /// Masters; with the `single` plan the one host that is everything.
    pub masters: Vec<Host>,
    /// Workers; none with the `single` plan.
    pub workers: Vec<Host>,
    /// The failure domains of the hosts that name one, by the host's name.
    pub host_zones: BTreeMap<String, String>,
    /// The region of all hosts.
    pub region: Option<String>,
    /// The cluster's own networks.
    pub networks: Networks,
    /// Names inside and outside.
    pub dns: Dns,
    /// The tenant's own host names for applications.
    pub domains: Vec<HostName>,
    /// Login through the tenant's identity provider.
    pub oidc: Option<Oidc>,
    /// Login with the tokens that a broker signs.
    pub broker_login: Option<BrokerLogin>,
    /// The Pod Security level of namespaces without their own, if the file names one. See [`pod_security::level`].
    pub pod_security: Option<&'static str>,
    /// Edge routers, which are let in beside the cluster's nodes.
    pub routers: Vec<Router>,
    /// The addresses of the brokers that manage the cluster.
    pub brokers: Vec<IpAddr>,
    /// `listeners` of the routers that have it, by name.
    pub router_listeners: BTreeMap<String, Vec<SocketAddr>>,
    /// How routers serve the cluster's public names.
    pub edge: Edge,
    /// What else the node guards admit.
    pub firewall: Firewall,
    /// Who may scrape the node guards and registrars. They serve no metrics when absent.
    pub monitoring: Option<Monitoring>,
    /// What is installed besides Kubernetes itself.
    pub components: Components,
    /// Add-ons by name, except Linkerd, which is in `components`. The provisioner checks the names.
    pub addons: BTreeMap<String, bool>,
    /// What serves the host names that no Ingress has.
    pub gateway: Gateway,
    /// The operator's keys for the ingress controllers' ConfigMaps.
    pub ingress_config: IngressConfig,
    /// How workers pull the images of tenants' pods.
    pub image_pulls: ImagePulls,
    /// How pods leave a node that is taken out, upgraded or resized.
    pub eviction: Eviction,
    /// How a host gets another size.
    pub resize: Resize,
    /// How hosts are patched.
    pub maintenance: Maintenance,
    /// How the masters back up what they have. The provisioner fills in the default of a cluster that no broker manages.
    pub backup: Option<Backup>,
    /// Whether the file says `backup: none`.
    pub declines_backup: bool,
    /// Persistent volumes on the workers' own disks. There are none when absent.
    pub volumes: Option<Volumes>,
    /// Where backups keep the data of volumes.
    pub volume_backups: VolumeBackups,
    /// What runs containers. The one that the version's stack prefers when absent.
    pub runtime: Option<Runtime>,
    /// Whether workers may have control groups of version 1 under a Kubernetes that is no longer made for them.
    pub allow_cgroup_v1: bool,
    /// Folder or tar with everything that is installed; a command line may name another.
    pub bundle: Option<PathBuf>,
    /// The route registry of the edge. Without it no routes are announced.
    pub registry: Option<Registry>,
}

/// What happens to pods whose disruption budget keeps them where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocked {
    /// They stay, and so does their node, until somebody has looked at it.
    Stop,
    /// The same, and the other nodes have their turn before that.
    Skip,
    /// They are ended all the same.
    Force,
}

/// What runs containers on workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Runtime {
    /// containerd, asked by kubelet directly.
    Containerd,
    /// Docker under kubelet, for Kubernetes before 1.24.
    Docker,
}

/// A machine that the provisioner reaches by SSH.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The node's name; its host name too.
    pub name: String,
    /// The address that the cluster's nodes and the routers use.
    pub address: IpAddr,
    /// What it must have at least.
    pub size: Size,
    /// How it is reached.
    pub ssh: Ssh,
}

/// The cluster's own networks. None overlaps another, a host or a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Networks {
    /// Pods. `10.244.0.0/16`.
    pub pods: IpRange,
    /// Services. `10.96.0.0/16`.
    pub services: IpRange,
    /// How packets between pods travel. VXLAN.
    pub backend: NetworkBackend,
    /// The UDP port of VXLAN. 8472.
    pub vxlan_port: u16,
    /// Whether WireGuard encrypts the traffic between nodes. The cluster keeps its setting when absent.
    pub wireguard: Option<bool>,
    /// Whether NetworkPolicies are enforced. The cluster keeps its setting when absent.
    pub policies: Option<bool>,
    /// What kube-proxy makes Services and NodePorts of. iptables.
    pub proxy: ProxyMode,
}

/// How packets between pods travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkBackend {
    /// flannel's VXLAN.
    Vxlan,
    /// Routes between hosts of one segment.
    HostGw,
}

/// What kube-proxy makes Services and NodePorts of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// Rules of iptables.
    Iptables,
    /// A table of nftables. NodePorts answer at the node's own address alone.
    Nftables,
}

/// Which ingress controllers workers have. All of them serve the same Ingress objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ingress {
    /// None.
    Off,
    /// The one that the cluster has. A new cluster gets F5's, if its Kubernetes and its bundle have it.
    On,
    /// This one.
    Only(IngressController),
    /// Both, and the requests come to this one.
    Both(IngressController),
}

/// An ingress controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngressController {
    /// F5's NGINX Ingress Controller.
    F5,
    /// ingress-nginx of the Kubernetes project, which nobody has maintained since March 2026.
    IngressNginx,
}

impl ClusterSpec {
    /// Whether an add-on is switched on; `None` if the file does not say.
    #[must_use]
    pub fn addon(&self, name: &str) -> Option<bool> {
        match name {
            "linkerd" => Some(self.components.linkerd),
            _ => self.addons.get(name).copied(),
        }
    }

    /// Reads `cluster.yaml`. Pure: `file` only names the text in errors and gives the folder that
    /// relative paths are resolved against.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// Whether the API servers verify the tokens of an external issuer.
    #[must_use]
    pub fn has_token_issuer(&self) -> bool {
        self.oidc.is_some() || self.broker_login.is_some()
    }

    /// The fields that need a newer Kubernetes, each with a message.
    pub fn too_new_for(&self, version: Version) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("oidc", self.oidc.is_some(), JWT_AUTHENTICATORS_SINCE),
            (
                "broker_login",
                self.broker_login.is_some(),
                JWT_AUTHENTICATORS_SINCE,
            ),
            ("gateway", self.gateway == Gateway::Builtin, 31),
            (
                "pod_security",
                self.pod_security
                    .is_some_and(|it| it != pod_security::PRIVILEGED),
                pod_security::SINCE,
            ),
        ]
        .into_iter()
        .filter(move |(_, is_set, since)| *is_set && version.minor < *since)
        .map(|(field, _, since)| {
            (
                field,
                format!("requires Kubernetes 1.{since} or newer: upgrade first"),
            )
        })
    }

    /// The standard topology labels that a host's Node should have.
    #[must_use]
    pub fn topology_labels(&self, host: &str) -> BTreeMap<&'static str, String> {
        let labels = [
            (topology::ZONE_LABEL, self.host_zones.get(host)),
            (topology::REGION_LABEL, self.region.as_ref()),
        ];
        let labels = labels.into_iter();
        labels
            .filter_map(|(label, value)| Some((label, value?.clone())))
            .collect()
    }

    /// A warning if the loss of one zone would cost etcd its quorum.
    #[must_use]
    pub fn quorum_warning(&self) -> Option<String> {
        let zone_of = |master: &Host| self.host_zones.get(&master.name).map(String::as_str);
        let members = Vec::from_iter(self.masters.iter().map(zone_of));
        let (zone, count) = topology::zone_with_quorum(&members)?;
        Some(format!(
            "the zone {zone} has {count} of the {} etcd members, so etcd stops if that zone fails: spread their hosts over three zones, if you have that many",
            members.len()
        ))
    }

    /// Every host with its role, masters first.
    pub fn hosts(&self) -> impl Iterator<Item = (Role, &Host)> {
        let master = match self.plan {
            Plan::Single => Role::Single,
            Plan::Clustered => Role::Master,
        };
        let masters = self.masters.iter().map(move |host| (master, host));
        masters.chain(self.workers.iter().map(|host| (Role::Worker, host)))
    }
}
