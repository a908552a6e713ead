//! From `cluster.yaml` to what each part of a cluster needs on each host. Pure: the same cluster gives the same text.

pub(crate) mod addons;
pub mod admin;
mod api_server;
pub mod backup;
mod cgroups;
mod containerd;
mod controller_manager;
mod docker;
mod egress;
pub mod etcd;
pub mod flannel;
mod image_pulls;
pub mod images;
pub(crate) mod ingress_certificate;
mod ingress_guard;
mod kube_proxy;
mod kubeconfig;
pub(crate) mod kubelet;
mod load_balancer;
mod manifest;
pub(crate) mod masters;
pub(crate) mod name_servers;
pub(crate) mod network_policy;
pub mod nodeguard;
mod oidc;
mod pod_addresses;
pub(crate) mod pod_security;
pub mod registrar;
pub(crate) mod renewal;
pub mod reserved;
mod scheduler;
pub(crate) mod ssh_server;
mod storage;
pub(crate) mod unit;
pub mod volumes;
pub(crate) mod wireguard;

pub(crate) use config::yaml;

#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

pub use addons::{ingress, manifests};
use agent::component::{Authority, Certificate, Component, Content, File, Probe, Shared};
use agent::isolation::{Isolation, Stage};
use agent::layout;
pub use cgroups::CgroupDriver;
use config::cluster::{ClusterSpec, Host};
use config::guard::DenyList;
use config::net::IpRange;
use config::plans::Size;
use config::platform::PlatformSpec;
use config::roles::Role;
pub use manifest::{MANAGED, Manifest};
use serde_json::Value;
pub(crate) use ssh_server::SSHD_CONFIG;
pub use ssh_server::SshServer;

use crate::model::stack::{Part, Stack};

/// Which address of the Services' network is that of the cluster's DNS.
const DNS_SERVICE: u32 = 10;

/// When memory runs out, the kernel kills every pod before a unit with this. Guaranteed pods have -997.
const OUTLIVES_PODS: &str = "OOMScoreAdjust=-999";

/// Files of the operator that hosts have copies of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Texts {
    /// `cluster.yaml`
    pub cluster: String,
    /// Who may read backups. Empty unless masters take some.
    pub recipients: String,
    /// The CAs of `image_pulls.ca`, in PEM. Empty without any.
    pub pull_ca: String,
}

/// What a component is rendered from.
#[derive(Clone, Debug)]
pub struct Context<'a> {
    /// What the cluster should be.
    pub spec: &'a ClusterSpec,
    /// The versions that it runs.
    pub stack: &'a Stack,
    /// Files of the operator.
    pub texts: &'a Texts,
    /// Names of the images in the bundle, by item: `images/pause.tar`.
    pub images: &'a BTreeMap<String, String>,
    /// Who is let in by the node guard. During a change they are more than `spec` says.
    pub peers: &'a [Peer],
    /// The VXLAN port that hosts use now, while it differs from the one in `spec`.
    pub old_vxlan_port: Option<u16>,
    /// Default deny and WireGuard.
    pub isolation: Isolation,
    /// What is known of the host's SSH server.
    pub ssh: SshServer<'a>,
    /// The host's upstream name servers.
    pub name_servers: &'a [IpAddr],
    /// What the host is for.
    pub role: Role,
    /// The host.
    pub host: &'a Host,
    /// Who makes the control groups of its pods.
    pub cgroup_driver: CgroupDriver,
    /// The size whose [reservations](reserved) its kubelet has, if any.
    pub reserved: Option<Size>,
    /// The SHA-256 of its kubelet's current configuration.
    pub kubelet_config: Option<&'a str>,
    /// Set if it is an edge host, which has the platform's components in place of a cluster's.
    pub platform: Option<&'a dyn EdgeHosts>,
}

impl Context<'_> {
    fn stage(&self) -> Stage {
        self.isolation.stage
    }
}

/// What the platform adds to the rendering and the plan of its hosts. It keeps `model` from depending on the platform's code.
pub trait EdgeHosts: Any + Debug + Send + Sync {
    /// `platform.yaml`.
    fn spec(&self) -> &PlatformSpec;

    /// The wanted components of a host, in the order in which they start.
    fn components(&self, context: &Context<'_>, is_wanted: &dyn Fn(&str) -> bool)
    -> Vec<Component>;

    /// The node guard's `expose` entries for a host's router.
    fn exposed(&self, host: &Host) -> Vec<Value>;

    /// The deny list of a host's node guard, if it has one.
    fn deny_list(&self, host: &Host) -> Option<&DenyList>;
}

/// A node that belongs to the cluster, or still does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// What it is for.
    pub role: Role,
    /// Its address.
    pub address: IpAddr,
}

/// The nodes that `cluster.yaml` names.
#[must_use]
pub fn peers(spec: &ClusterSpec) -> Vec<Peer> {
    spec.hosts()
        .map(|(role, host)| Peer {
            name: host.name.clone(),
            role,
            address: host.address,
        })
        .collect()
}

/// Everything that one host needs.
#[must_use]
pub fn components(context: &Context<'_>) -> Vec<Component> {
    components_named(context, |_| true)
}

/// Those of [`components`] whose name is wanted.
pub(crate) fn components_named(
    context: &Context<'_>,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<Component> {
    if let Some(platform) = context.platform {
        return platform.components(context, &is_wanted);
    }
    context
        .stack
        .parts(context.spec, context.role)
        .filter(|part| is_wanted(part.name))
        .map(|part| component(part, context))
        .chain(addon_binaries(context))
        .chain(ssh_server::component(context))
        .chain(
            is_wanted(wireguard::NAME)
                .then(|| wireguard::component(context))
                .flatten(),
        )
        .chain(backup::copy_server(context))
        .filter(|component| is_wanted(component.name))
        .collect()
}

fn addon_binaries(context: &Context<'_>) -> impl Iterator<Item = Component> {
    let all = addons::enabled(context.spec, context.stack).map(|it| Component {
        files: it.binaries().map(item).collect(),
        ..empty(it.name)
    });
    all.filter(|it| context.role.is_master() && !it.files.is_empty())
}

fn component(part: &Part, context: &Context<'_>) -> Component {
    match part.name {
        "nodeguard" => nodeguard::component(context),
        "etcd" => etcd::component(context),
        "network-policy" => network_policy::component(context),
        "egress-proxy" => egress::proxy(context),
        "oidc-relay" => oidc::relay(context),
        "kube-apiserver" => api_server::component(context),
        "admin" => admin::component(),
        "kube-controller-manager" => controller_manager::component(context),
        "kube-scheduler" => scheduler::component(context),
        "ingress-guard" => ingress_guard::component(context),
        "backup" => backup::component(context),
        "masters" => masters::api_servers(context),
        "masters-etcd" => masters::etcd(context),
        "pod-addresses" => pod_addresses::component(context),
        "flannel" => flannel::component(context),
        "containerd" => containerd::component(context),
        "docker" => docker::component(context),
        "images" => images::component(context),
        "volumes" => volumes::component(context),
        "ingress-certificate" => ingress_certificate::component(),
        "kubelet" => cgroups::complete(context, kubelet::component(context)),
        "kube-proxy" => kube_proxy::component(context),
        "storage" => storage::component(context),
        "tcp-relay" => load_balancer::relay(context),
        "load-balancer" => load_balancer::controller(context),
        "registrar" => registrar::component(context),
        "renewal" => renewal::timer(context),
        "renewal-server" => renewal::server(context),
        _ => unreachable!("a test renders every part of the table"),
    }
}

/// A single host never gets a second master. While its pods keep the CPUs busy, leaders would lose their leases and restart.
fn elects_leaders(context: &Context<'_>) -> bool {
    context.role != Role::Single
}

/// A component without anything.
pub(crate) fn empty(name: &'static str) -> Component {
    Component {
        name,
        files: Vec::new(),
        prunes: None,
        certificates: Vec::new(),
        sysctls: &[],
        trials: Vec::new(),
        commands: Vec::new(),
        unit: None,
        ready: None,
        interrupts: None,
        leaves: Vec::new(),
    }
}

/// A program or image of the bundle.
pub(crate) fn item(name: &str) -> File {
    File {
        path: layout::program(name),
        mode: 0o755,
        owner: None,
        content: Content::Item(name.to_owned()),
        live: false,
    }
}

/// Configuration that anybody on the host may read: it holds no secret.
pub(crate) fn text(path: impl Into<String>, text: impl Into<String>) -> File {
    File {
        path: path.into(),
        mode: 0o644,
        owner: None,
        content: Content::Text(text.into()),
        live: false,
    }
}

/// Configuration that its program follows by itself.
pub(crate) fn live(path: impl Into<String>, content: impl Into<String>) -> File {
    File {
        live: true,
        ..text(path, content)
    }
}

/// The text of a unit.
pub(crate) fn unit_file(name: &str, content: String) -> File {
    text(format!("{}/{name}", layout::UNITS), content)
}

/// Key material that masters share.
pub(crate) fn shared(shared: Shared) -> File {
    let public = matches!(
        shared,
        Shared::AuthorityCertificate(_) | Shared::ServiceAccountPublic
    );
    File {
        path: layout::shared(shared).to_owned(),
        mode: if public { 0o644 } else { 0o600 },
        owner: None,
        content: Content::Shared(shared),
        live: false,
    }
}

/// Path of an authority's certificate on every host that needs it.
pub(crate) fn authority(authority: Authority) -> &'static str {
    layout::shared(Shared::AuthorityCertificate(authority))
}

/// A client's certificate.
pub(crate) fn client(
    stem: &str,
    authority: Authority,
    user: &str,
    group: Option<&str>,
) -> Certificate {
    Certificate {
        stem: stem.to_owned(),
        authority,
        common_name: user.to_owned(),
        organization: group.map(str::to_owned),
        names: Vec::new(),
        server: false,
        client: true,
        is_long_lived: false,
        owner: None,
    }
}

/// A certificate that its owner also shows to its own clients, under the host's names.
pub(crate) fn server(certificate: Certificate, host: &Host) -> Certificate {
    Certificate {
        names: vec![
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
            host.name.clone(),
            host.address.to_string(),
        ],
        server: true,
        ..certificate
    }
}

/// The nth address of a network: services have fixed places in theirs.
fn nth(network: &IpRange, n: u32) -> IpAddr {
    match network.base() {
        IpAddr::V4(base) => IpAddr::V4((u32::from(base) + n).into()),
        IpAddr::V6(base) => IpAddr::V6((u128::from(base) + u128::from(n)).into()),
    }
}

/// An address as it stands in a URL, with a port.
pub(crate) fn at(address: IpAddr, port: u16) -> String {
    std::net::SocketAddr::new(address, port).to_string()
}

/// Where everything on a host finds an API server: its own, or whichever answers.
fn api() -> String {
    format!("https://127.0.0.1:{}", config::ports::API_SERVER)
}

/// Whether it answers there. No certificate is needed for that.
fn api_answers() -> Probe {
    Probe::Get {
        url: format!("{}/readyz", api()),
        ca: Some(authority(Authority::Cluster).to_owned()),
        identity: None,
    }
}

/// Where everything on a host finds etcd.
fn etcd_endpoint() -> String {
    format!("https://127.0.0.1:{}", config::ports::ETCD_CLIENT)
}
