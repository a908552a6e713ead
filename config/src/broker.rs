//! `broker.yaml`: the settings of `provisioner serve`.

mod backup_quota;
mod fields;
pub(crate) mod login;
mod plans;
mod template;
mod window;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use login::{MAX_CLUSTER_PATTERNS, OidcLogin, check_cluster_pattern};
pub use plans::{PlansFile, Release, Service, ServicePlan, check_pod_network};
pub use template::{Template, parse_settings};
pub use window::{Window, WindowChoice};

pub use self::fields::{Account, BrokerConfig, Maintenance, Operations, Quota, Replication};
use crate::error::ConfigErrors;
use crate::reader;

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
    /// The interval between restore points of volumes; zero for none between backups.
    pub volumes_every: Duration,
    /// How many backups of a cluster are kept.
    pub keep: usize,
    /// The space for one tenant's backup files.
    pub quota_bytes: u64,
    /// The space for those files and the data of the tenant's volumes together, if the file sets it.
    /// [`BrokerConfig::total_backup_quota_of`] applies the default.
    total_quota_bytes: Option<u64>,
    /// The largest `volume_backups.quota` of any plan. It is zero before [`BrokerConfig::with_plans`].
    volume_quota_bytes: u64,
    /// How long a deleted cluster's backups are kept; zero for no final backup.
    pub undelete_within: Duration,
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
