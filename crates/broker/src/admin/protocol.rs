//! The socket's protocol, which is private: one JSON request, ended by a shutdown, then one JSON `Result`.

use std::num::NonZeroU16;
use std::time::Duration;

use config::broker::{Release, Template};
use serde::{Deserialize, Serialize};

use crate::decisions::commands::Command;
use crate::model::infrastructure::OffsiteBackup;
use crate::model::record::Subject;

/// The socket, in the state directory.
pub(super) const SOCKET_FILE: &str = "broker.sock";
/// The longest that the broker takes for a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// `cluster` is a name or an instance ID.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Request {
    Fleet,
    Cluster { cluster: String },
    Target { cluster: String },
    Credentials { cluster: String },
    Bindings(BindingSelection),
    Unbind(BindingSelection),
    Command { cluster: String, command: Command },
    SetPaused(bool),
    PauseExceptSettings,
    Roll(RolloutOptions),
    Cancel(Subject),
    BackUpStore,
    ResolveStore,
    Promote,
    RecordOffsiteBackup(OffsiteBackup),
}

/// A rollout that the operator asks for.
#[derive(Serialize, Deserialize)]
pub struct RolloutOptions {
    /// What it changes.
    pub subject: Subject,
    /// How many clusters it changes at a time, after the first.
    pub parallel: NonZeroU16,
    /// The clusters to leave out.
    pub skip: Vec<String>,
    /// The last release of the plans file on disk, which the broker may not have read yet.
    pub release: Release,
    /// The shared settings of that file.
    pub shared: Template,
    /// Only report what it would do.
    pub is_dry_run: bool,
}

/// Some service bindings.
#[derive(Clone, Serialize, Deserialize)]
pub enum BindingSelection {
    /// Those of all clusters that this account has ordered.
    Account(String),
    /// Those of a cluster, or only the one with this ID.
    Cluster(String, Option<String>),
}

/// A service binding, without its secret.
#[derive(Serialize, Deserialize)]
pub struct BindingReport {
    /// The cluster's name.
    pub cluster: String,
    /// The platform's ID for it.
    pub id: String,
    /// Its name in `provisioner credentials list`.
    pub credential: String,
    /// Why the last attempt at its bind or unbind has failed.
    pub error: Option<String>,
}
