//! The inputs of a plan that only a cluster has, or only the platform.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use agent::storage::volume::{Inventory, Volume};
use config::cluster::ClusterSpec;

use super::FieldChange;
use super::action::PlatformBackup;
use crate::model::catalog::VolumeBackup;
use crate::model::problem::Problem;
use crate::model::render::platform::{AppliedFile, Platform};
use crate::model::state::mutual_tls::Decision;
use crate::model::state::registry::Held;

/// The part of a [`View`](super::View) that depends on what the hosts run.
///
/// The planner matches on it once. A function that needs the inputs of one kind takes that part as an argument, so it cannot be
/// called for the other kind. The accessors are for code that both kinds share.
#[derive(Clone, Debug)]
pub(crate) enum ViewPart {
    Cluster(Box<ClusterPart>),
    Platform(Box<PlatformPart>),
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
    /// The cluster's zones, tokens and instances in the route registry, if it uses one.
    pub registry: Option<Held>,
    /// The addresses from which routers connect to the hosts, each with its router's URL. The routers are asked for them only when
    /// an address has left `routers`.
    pub router_sources: BTreeMap<IpAddr, String>,
    /// What this round does about mutual TLS to the ingress.
    pub mutual_tls: Decision,
}

/// The inputs that only the plan of the platform's edge hosts has.
#[derive(Clone, Debug)]
pub(crate) struct PlatformPart {
    pub platform: Platform,
    pub run: PlatformRun,
}

/// What the operator and the running broker add to `platform.yaml` for one run.
#[derive(Clone, Default)]
pub(crate) struct PlatformRun {
    /// The backup from which lost data is restored.
    pub backup: Option<PlatformBackup>,
    /// The backup's CAs, by path.
    pub keys: BTreeMap<String, String>,
    /// Clusters that need not admit a new router.
    pub skip: Vec<String>,
    /// The text that tells the hosts of this run before its first step.
    pub marker: String,
    /// When the backup was taken, in seconds since 1970.
    pub backup_time: u64,
    /// The IDs of the orders that count although only a retired key proves them; `None` if the operator has not decided.
    pub trusted_orders: Option<Vec<String>>,
    /// Leased hosts of the pool that are up, and reject the broker.
    pub locked_out: BTreeSet<String>,
    /// Clean hosts of the pool that were enrolled, but reject the broker.
    pub reinstalled: Vec<String>,
    /// The host whose broker runs the tasks.
    pub leader: Option<String>,
    /// The hosts that this run leaves out.
    pub without: BTreeSet<String>,
    /// The fields in which the file differs from the one that was applied last.
    pub changes: Vec<FieldChange>,
    /// The errors and warnings about those changes.
    pub problems: Vec<Problem>,
    /// The record's `fields` and `edits` once the file is applied.
    pub applied: Option<AppliedFile>,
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

    pub(crate) fn platform(&self) -> Option<&Platform> {
        match self {
            Self::Cluster(_) => None,
            Self::Platform(part) => Some(&part.platform),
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

impl From<PlatformPart> for ViewPart {
    fn from(part: PlatformPart) -> Self {
        Self::Platform(Box::new(part))
    }
}

impl From<Platform> for ViewPart {
    fn from(platform: Platform) -> Self {
        let run = PlatformRun::default();
        PlatformPart { platform, run }.into()
    }
}

/// The fields are left out, because they include private keys.
impl fmt::Debug for PlatformRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlatformRun").finish_non_exhaustive()
    }
}
