//! What exists in the simulated world.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use config::cluster::Version;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A call of the provider (the first five) or of the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the broker documents its calls")]
pub enum Verb {
    Acquire,
    List,
    Start,
    Resize,
    Release,
    Apply,
    Maintain,
    Check,
    Backup,
    Restore,
    #[serde(rename = "restore-volumes")]
    RestoreVolumes,
    Destroy,
    Purge,
    Grant,
    Revoke,
}

/// Calls in different lanes may work on one cluster at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Changes,
    Backups,
    HostLocks,
}

/// Everything that a test can inspect or change.
#[derive(Debug, Default)]
pub struct State {
    /// The clusters whose hosts need a reboot. Their maintenance does it.
    pub need_reboot: BTreeSet<String>,
    /// The hosts that are acquired and not released, by key: `CLUSTER-worker-2`.
    pub hosts: BTreeMap<String, Host>,
    /// The clusters that are installed on a host, by name.
    pub clusters: BTreeMap<String, Cluster>,
    /// How many hosts the provider has. `None`: no limit.
    pub capacity: Option<usize>,
    /// The provider's zones. Each has room for any number of hosts.
    pub zones: Vec<String>,
    /// Whether the provider says that it creates its hosts from the broker's cloud-init data.
    pub creates_machines: bool,
    /// The keys of the hosts that are down until the provider starts them.
    pub stopped: BTreeSet<String>,
    /// Whether a node may be removed with volumes, or a cluster destroyed without a platform's delete or a final backup.
    pub allows_data_loss: bool,
    /// How many bytes each cluster adds to its tokens.
    pub token_padding: usize,
    /// The nodes that were removed without a drain.
    pub abandoned: BTreeSet<String>,
    /// The invariants that a broker has broken.
    pub violations: Vec<String>,
    /// The calls that have begun, by verb and cluster.
    pub(super) calls: BTreeMap<(Verb, String), usize>,
    pub(super) released: BTreeSet<String>,
    /// The process that works on a cluster's hosts.
    pub(super) busy: BTreeMap<(String, Lane), u64>,
    /// The instance IDs of the clusters that were reported ready, and not deleted since.
    pub(super) in_use: BTreeMap<String, String>,
}

/// A host of the provider.
#[derive(Clone, Debug)]
pub struct Host {
    /// Never reused.
    pub address: Ipv4Addr,
    /// As in `cluster.yaml`.
    pub size: String,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Whether it is unreachable.
    pub is_down: bool,
    /// The claims whose volumes it holds.
    pub claims: Vec<String>,
}

/// A Kubernetes cluster. A backup holds this, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The newest version that any node has had.
    pub version: Version,
    /// By name.
    pub nodes: BTreeMap<String, Node>,
    /// The tenant's data.
    pub objects: BTreeSet<String>,
    /// The access of each valid token, by the credential's name.
    pub credentials: BTreeMap<String, (String, Value)>,
    /// What a check reports, besides hosts that are down.
    pub problems: Vec<String>,
    /// The address that its guards admit as the router's.
    pub router: String,
    /// `none`, `harmless` or `destructive`. An apply removes it.
    pub drift: String,
}

/// A host that has joined a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Of Kubernetes.
    pub version: Version,
    /// As in the last applied `cluster.yaml`.
    pub size: String,
}

impl State {
    /// How many such calls have begun. An empty name stands for all clusters.
    #[must_use]
    pub fn count(&self, verb: Verb, cluster: &str) -> usize {
        let is_meant =
            |it: &(Verb, String)| it.0 == verb && (cluster.is_empty() || it.1 == cluster);
        let calls = self.calls.iter().filter(|it| is_meant(it.0));
        calls.map(|it| it.1).sum()
    }

    /// A cluster that must exist.
    pub fn cluster(&mut self, name: &str) -> &mut Cluster {
        self.clusters.get_mut(name).expect("the cluster exists")
    }

    /// A host that must exist.
    pub fn host(&mut self, cluster: &str, node: &str) -> &mut Host {
        let key = format!("{cluster}-{node}");
        self.hosts.get_mut(&key).expect("the host exists")
    }

    /// The node names of the hosts that a cluster holds.
    #[must_use]
    pub fn hosts_of(&self, cluster: &str) -> Vec<&str> {
        let nodes = self.hosts.keys().filter_map(|it| it.strip_prefix(cluster));
        nodes.filter_map(|it| it.strip_prefix('-')).collect()
    }

    /// Whether a cluster has this many nodes, and holds no other host.
    #[must_use]
    pub fn has_exactly(&self, cluster: &str, nodes: usize) -> bool {
        let joined = self.clusters.get(cluster).map(|it| &it.nodes);
        joined.is_some_and(|it| it.len() == nodes && it.keys().eq(self.hosts_of(cluster)))
    }
}
