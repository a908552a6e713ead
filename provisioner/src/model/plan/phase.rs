//! The phases of a plan, and their properties.

use agent::component::Component;

use crate::model::render::{self, Context};

/// A group of steps with one purpose. [`Phase::description`] gives the purposes of a cluster's phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Inventory,
    Packages,
    Bundle,
    NodeGuard,
    WireGuard,
    Pki,
    Etcd,
    Network,
    ControlPlane,
    Workers,
    AddOns,
    Mesh,
    Registry,
    Resize,
    HostRemoval,
    Cleanup,
    Volumes,
    /// The platform's hosts get their tools and certificates.
    Setup,
    /// The store of the platform's route registry is restored or migrated.
    Store,
    /// The platform's routers are installed or updated.
    Routers,
    /// The platform's brokers are installed or updated.
    Broker,
    /// The platform's off-site backups and security updates are scheduled.
    Backups,
    /// The platform's rotated secrets replace the old ones.
    Secrets,
    /// The platform's clusters learn of its new routers and CAs.
    Clusters,
    /// Hosts are patched and rebooted. Only `maintain` plans this phase.
    Maintenance,
}

impl Phase {
    /// The phases of a cluster's `apply`, in the order in which they run.
    pub(crate) const OF_CLUSTER: &[Self] = &[
        Self::Inventory,
        Self::Packages,
        Self::Bundle,
        Self::NodeGuard,
        Self::WireGuard,
        Self::Pki,
        Self::Etcd,
        Self::Network,
        Self::ControlPlane,
        Self::Workers,
        Self::AddOns,
        Self::Mesh,
        Self::Registry,
        Self::Resize,
        Self::HostRemoval,
        Self::Cleanup,
        Self::Volumes,
    ];

    /// The phase's index in [`Phase::OF_CLUSTER`].
    pub(crate) fn position(self) -> Option<usize> {
        Self::OF_CLUSTER.iter().position(|phase| *phase == self)
    }

    /// The phase's name in a plan, in the journal and in [`Step::phase`](super::Step::phase).
    pub(crate) fn display_name(self) -> &'static str {
        match self {
            Self::Inventory => "inventory",
            Self::Packages => "packages",
            Self::Bundle => "bundle",
            Self::NodeGuard => "node guard",
            Self::WireGuard => "wireguard",
            Self::Pki => "pki",
            Self::Etcd => "etcd",
            Self::Network => "network",
            Self::ControlPlane => "control plane",
            Self::Workers => "workers",
            Self::AddOns => "add-ons",
            Self::Mesh => "mesh",
            Self::Registry => "registry",
            Self::Resize => "resize",
            Self::HostRemoval => "host removal",
            Self::Cleanup => "cleanup",
            Self::Volumes => "volumes",
            Self::Setup => "setup",
            Self::Store => "store",
            Self::Routers => "routers",
            Self::Broker => "broker",
            Self::Backups => "backups",
            Self::Secrets => "secrets",
            Self::Clusters => "clusters",
            Self::Maintenance => "maintenance",
        }
    }

    /// The text that the progress display prints beside the name. It is empty for phases outside [`Phase::OF_CLUSTER`].
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Inventory => {
                "record the cluster's identity on each host, and the host list on the masters"
            }
            Self::Packages => {
                "install the packages that the hosts lack, and switch off SSH passwords"
            }
            Self::Bundle => "upload binaries and images to the hosts",
            Self::NodeGuard => "allow new hosts in the existing node guards, then install theirs",
            Self::WireGuard => "encrypt the traffic between the hosts",
            Self::Pki => "distribute the CAs and keys to the masters",
            Self::Etcd => "add and update members, one at a time",
            Self::Network => "set up the pod network with flannel",
            Self::ControlPlane => {
                "API server, controller manager and scheduler, one master at a time"
            }
            Self::Workers => "container runtime, kubelet and kube-proxy",
            Self::AddOns => "cluster DNS and the ingress controller",
            Self::Mesh => "Linkerd, if enabled, and then the ingress controller",
            Self::Registry => "lease the cluster's names and announce its routes",
            Self::Resize => "resize hosts, one at a time",
            Self::HostRemoval => {
                "drain, remove and reset hosts that are no longer in the cluster file"
            }
            Self::Cleanup => {
                "delete removed hosts from the node guards, the route registry and the host list"
            }
            Self::Volumes => {
                "convert the volumes that are in Btrfs containers, one pod's at a time"
            }
            Self::Setup
            | Self::Store
            | Self::Routers
            | Self::Broker
            | Self::Backups
            | Self::Secrets
            | Self::Clusters
            | Self::Maintenance => "",
        }
    }

    /// The names of the components that the phase installs, in their order.
    pub(crate) fn parts(self) -> &'static [&'static str] {
        match self {
            Self::Packages => &["ssh-server"],
            Self::NodeGuard => &["nodeguard"],
            Self::Etcd => &["etcd"],
            Self::Network => &["masters-etcd", "pod-addresses", "flannel"],
            Self::ControlPlane => &[
                "egress-proxy",
                "oidc-relay",
                "kube-apiserver",
                "admin",
                "kube-controller-manager",
                "kube-scheduler",
                "ingress-guard",
                "backup-copy",
                "backup",
                "renewal",
            ],
            Self::Workers => &[
                "containerd",
                "docker",
                "images",
                "volumes",
                "masters",
                "ingress-certificate",
                "network-policy",
                "kubelet",
                "kube-proxy",
                "storage",
                "backup-copy",
                "renewal-server",
            ],
            Self::AddOns => &["gateway"],
            Self::Mesh => &["linkerd"],
            Self::Registry => &["tcp-relay", "load-balancer", "registrar"],
            Self::Cleanup => &["nodeguard"],
            Self::Setup => &["tools", "certificates"],
            Self::Routers => &["router"],
            Self::Broker => &["broker"],
            Self::Backups => &["off-site backups", "security updates"],
            Self::Inventory
            | Self::Bundle
            | Self::WireGuard
            | Self::Pki
            | Self::Resize
            | Self::HostRemoval
            | Self::Volumes
            | Self::Store
            | Self::Secrets
            | Self::Clusters
            | Self::Maintenance => &[],
        }
    }

    /// Whether the phase is planned from the cluster's nodes and objects, and so is deferred while no API server reports them.
    pub(crate) fn needs_api_server(self) -> bool {
        matches!(
            self,
            Self::Workers
                | Self::AddOns
                | Self::Mesh
                | Self::Resize
                | Self::HostRemoval
                | Self::Cleanup
                | Self::Volumes
        )
    }

    /// Whether the phase powers hosts off, removes them, or completes their removal. Such a phase waits as a whole after a
    /// failure, and while any destructive step lacks approval.
    pub(crate) fn takes_hosts_away(self) -> bool {
        matches!(self, Self::Resize | Self::HostRemoval | Self::Cleanup)
    }

    /// Renders the components that the phase installs on a host.
    pub(crate) fn components(self, context: &Context<'_>) -> Vec<Component> {
        let parts = self.parts();
        let mut components = render::components_named(context, |name| parts.contains(&name));
        components.sort_by_key(|component| parts.iter().position(|name| *name == component.name));
        components
    }
}
