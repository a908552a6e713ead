//! What the clusters depend on, as one broker sees it. These types are JSON of `provisioner fleet status`.

use serde::{Deserialize, Serialize};

/// The brokers, the routers, the pool and the off-site backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Infrastructure {
    /// The running brokers that replicate their backups.
    pub brokers: Vec<BrokerState>,
    /// The routers, by the addresses of their route registries.
    pub routers: Vec<RouterState>,
    /// `None` unless the provider is the built-in pool.
    pub pool: Option<PoolState>,
    /// `None` unless `provisioner platform` manages this broker.
    pub offsite_backup: Option<OffsiteBackup>,
}

/// A running broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerState {
    /// Its `replication.name`.
    pub name: String,
    /// Whether it runs the tasks.
    pub leader: bool,
    /// Whether it has every backup, and so can take over.
    pub in_sync: bool,
}

/// A router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterState {
    /// The URL of its route registry.
    pub address: String,
    /// Whether that responds, and has its store.
    pub up: bool,
}

/// The hosts of the pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolState {
    /// Those that an order can get.
    pub free: usize,
    /// Those that clusters have.
    pub leased: usize,
    /// Those that are quarantined, blocked, unverified or being reimaged.
    pub unavailable: usize,
}

/// The copies of the platform on other storage. Times are seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsiteBackup {
    /// The time of the newest verified one.
    pub taken: Option<u64>,
    /// The seconds between scheduled ones; `None` if there is no schedule.
    pub interval: Option<u64>,
    /// When the last scheduled one started.
    pub attempted: u64,
    /// Why that one failed.
    pub error: Option<String>,
    /// When a damaged repository, which still exists, was last replaced by a new one.
    pub damaged: Option<u64>,
    /// What the provisioner expects the repository to hold. The broker only keeps it for the host that takes the next backup.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub ledger: serde_json::Value,
}

impl Infrastructure {
    /// The name of the broker that runs the tasks.
    #[must_use]
    pub fn leader(&self) -> Option<&str> {
        let leader = self.brokers.iter().find(|it| it.leader);
        leader.map(|it| it.name.as_str())
    }
}

impl OffsiteBackup {
    /// The age, in seconds, up to which a backup is recent: two intervals and an hour to take it, or two days without a schedule.
    #[must_use]
    pub fn max_age(&self) -> u64 {
        self.interval.map_or(48 * 3600, |it| 2 * it + 3600)
    }

    /// Whether there is a recent backup.
    #[must_use]
    pub fn is_recent(&self, now: u64) -> bool {
        self.taken
            .is_some_and(|it| now.abs_diff(it) <= self.max_age())
    }
}
