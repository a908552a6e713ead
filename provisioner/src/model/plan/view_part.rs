//! The inputs of a plan that only a cluster has, or only the platform.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use agent::storage::volume::{Inventory, Volume};
use config::cluster::ClusterSpec;

use crate::model::render::EdgeHosts;
use crate::model::state::mutual_tls::Decision;
use crate::model::state::registry::Held;
use crate::volumes::model::catalog::VolumeBackup;

/// The part of a [`View`](super::View) that depends on what the hosts run.
///
/// The planner matches on it once. A function that needs the inputs of one kind takes that part as an argument, so it cannot be
/// called for the other kind. The accessors are for code that both kinds share.
#[derive(Clone, Debug)]
pub(crate) enum ViewPart {
    Cluster(Box<ClusterPart>),
    Platform(Arc<dyn EdgeHosts>),
}

/// The inputs that only the plan of a Kubernetes cluster has.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterPart {
    /// The abandoned workers that still respond. Their volumes are moved, not restored.
    pub readable: BTreeMap<String, Inventory>,
    /// Whether nodes and route registry tokens of hosts outside the file are deleted, even if no master lists those hosts.
    pub deletes_unlisted: bool,
    /// The hosts and claims whose volumes may be deleted.
    pub accepted_losses: BTreeSet<String>,
    /// The backup from which abandoned workers' volumes are restored.
    pub backup: Option<Arc<VolumeBackup>>,
    /// Whether a new ingress controller may take over although its responses differ from those of the current one.
    pub accepts_response_changes: bool,
    /// Whether a command or a callback resizes hosts.
    pub can_resize: bool,
    /// Whether a callback enlarges data disks.
    pub can_enlarge_disks: bool,
    /// The cluster's zones, tokens and instances in the route registry, if it uses one.
    pub registry: Option<Held>,
    /// The addresses from which routers connect to the hosts, each with its router's URL. The routers are asked for them only when
    /// an address has left `routers`.
    pub router_sources: BTreeMap<IpAddr, String>,
    /// What this round does about mutual TLS to the ingress.
    pub mutual_tls: Decision,
}

impl ViewPart {
    pub(crate) fn cluster(&self) -> Option<&ClusterPart> {
        match self {
            Self::Cluster(cluster) => Some(cluster),
            Self::Platform(_) => None,
        }
    }

    pub(crate) fn cluster_mut(&mut self) -> Option<&mut ClusterPart> {
        match self {
            Self::Cluster(cluster) => Some(cluster),
            Self::Platform(_) => None,
        }
    }

    pub(crate) fn edge(&self) -> Option<&dyn EdgeHosts> {
        match self {
            Self::Cluster(_) => None,
            Self::Platform(edge) => Some(&**edge),
        }
    }

    /// The hosts' entries in a route registry. The platform has none, like a cluster without a registry.
    pub(crate) fn registry(&self) -> Option<&Held> {
        self.cluster()?.registry.as_ref()
    }
}

impl ClusterPart {
    /// Returns the part as far as the cluster file determines it.
    pub(crate) fn new(spec: &ClusterSpec) -> Self {
        Self {
            can_resize: !spec.resize.command.is_empty(),
            ..Self::default()
        }
    }

    /// Whether the operator or the tenant has accepted the loss of a volume.
    pub(crate) fn is_given_up(&self, volume: &Volume) -> bool {
        self.accepted_losses.contains(&volume.node)
            || self.accepted_losses.contains(&volume.claim())
    }
}

impl From<ClusterPart> for ViewPart {
    fn from(part: ClusterPart) -> Self {
        Self::Cluster(Box::new(part))
    }
}
