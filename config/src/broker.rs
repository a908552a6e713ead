//! `broker.yaml`: the settings of `provisioner serve`.

mod fields;
mod plans;
mod template;
mod window;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use plans::{PlansFile, Release, Service, ServicePlan};
pub use template::{Template, parse_settings};
pub use window::Window;

use crate::error::ConfigErrors;
use crate::reader;
use crate::router::RegistryStore;

/// Everything in `broker.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerConfig {
    /// The address of the Open Service Broker API.
    pub listen: SocketAddr,
    /// The API's certificate chain.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The loopback address of the fleet page and the metrics.
    pub admin: Option<SocketAddr>,
    /// The directory of the embedded store and the operator's socket.
    pub state: PathBuf,
    /// Where records are stored.
    pub store: RegistryStore,
    /// The plans file.
    pub plans: PathBuf,
    /// Who may use the API.
    pub accounts: Vec<Account>,
    /// The quota of every tenant that has none of its own.
    pub quota: Quota,
    /// Quotas by tenant.
    pub tenants: BTreeMap<String, Quota>,
    /// The host provider.
    pub provider: Program,
    /// An SSH configuration file to use instead of the user's.
    pub ssh_config: Option<PathBuf>,
    /// The CA bundle that kubeconfigs trust for the routers' certificate.
    pub router_ca: Option<PathBuf>,
    /// Backups, and for how long a delete can be undone.
    pub backups: Backups,
    /// Health checks and repairs.
    pub maintenance: Maintenance,
    /// Concurrency, timeouts and retries.
    pub operations: Operations,
}

/// A user of the API: a platform, or a single tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The user name for basic authentication.
    pub name: String,
    /// The file with the password.
    pub password_file: PathBuf,
    /// The tenant of all its orders. `None`: the organization that each order names.
    pub tenant: Option<String>,
}

/// The most that one tenant may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// Clusters.
    pub clusters: usize,
    /// Masters and workers of all its clusters.
    pub hosts: usize,
}

/// An operator's command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The program and its arguments; never empty.
    pub command: Vec<String>,
    /// Its working directory: that of the file that names it.
    pub directory: PathBuf,
    /// When it is killed.
    pub timeout: Duration,
}

/// The `backups` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backups {
    /// Holds one directory per cluster.
    pub directory: PathBuf,
    /// The age identity file.
    pub key: PathBuf,
    /// The interval between backups; zero for none but the final one.
    pub every: Duration,
    /// How many backups of a cluster are kept.
    pub keep: usize,
    /// The disk space for one tenant's backups.
    pub quota_bytes: u64,
    /// How long a deleted cluster's backups are kept; zero for no final backup.
    pub undelete_within: Duration,
}

/// The `maintenance` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// The interval between health checks.
    pub check_every: Duration,
    /// How long a worker, or one master of three, is down before it is replaced; zero for never.
    pub replace_after: Duration,
    /// The window of clusters that have none of their own. `None`: any time.
    pub window: Option<Window>,
}

/// The `operations` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operations {
    /// Concurrent creates, updates and deletes.
    pub orders: usize,
    /// Concurrent repairs, backups and fleet upgrades.
    pub maintenance: usize,
    /// Concurrent health checks.
    pub checks: usize,
    /// When an attempt is cancelled.
    pub timeout: Duration,
    /// How often an order is tried.
    pub attempts: u32,
    /// The delay before the second attempt. It doubles with each further one.
    pub retry_after: Duration,
}

impl BrokerConfig {
    /// Reads `broker.yaml`. `file` names the text in errors, and relative paths are resolved against its directory.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// A tenant's quota.
    #[must_use]
    pub fn quota_of(&self, tenant: &str) -> Quota {
        self.tenants.get(tenant).copied().unwrap_or(self.quota)
    }
}
