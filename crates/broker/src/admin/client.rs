//! The client of the operator's socket.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use daemon::control;
use serde::de::DeserializeOwned;

pub use super::protocol::{BindingReport, BindingSelection, RolloutOptions};
use super::protocol::{Request, SOCKET_FILE, TIMEOUT};
use crate::decisions::commands::Command;
use crate::driver::Target;
use crate::fleet::{Details, Fleet, FleetUpgrade};
use crate::model::infrastructure::OffsiteBackup;
use crate::model::record::Subject;
use crate::state::Dump;

/// Calls the broker that runs on this machine. Every method fails with a [`ClientError`], and takes a cluster's name or
/// instance ID.
pub struct Client {
    state: PathBuf,
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nothing listens on the socket.
    #[error(
        "no broker is listening on {0}: start gatehouse-broker.service or `provisioner serve`, or name its file with --config"
    )]
    NotRunning(PathBuf),
    /// The user may not use the socket.
    #[error("permission to use {0} is denied: run this command as root or as the broker's user")]
    Denied(PathBuf),
    /// The exchange failed. A change may have been made nevertheless.
    #[error("the broker on {0} did not respond ({1}): see its log")]
    Failed(PathBuf, io::Error),
    /// The response is from another version.
    #[error(
        "cannot read the broker's response ({0}): use the version of provisioner that the broker runs"
    )]
    Incompatible(serde_json::Error),
    /// The broker rejected the request.
    #[error("{0}")]
    Rejected(String),
}

impl Client {
    /// A client for the broker with this state directory.
    #[must_use]
    pub fn new(state: PathBuf) -> Self {
        Self { state }
    }

    /// Reports on all clusters.
    pub fn fleet(&self) -> Result<Fleet, ClientError> {
        self.call(&Request::Fleet)
    }

    /// Reports on one cluster.
    pub fn cluster(&self, cluster: &str) -> Result<Details, ClientError> {
        let cluster = cluster.to_owned();
        self.call(&Request::Cluster { cluster })
    }

    /// A cluster's file and hosts.
    pub fn target(&self, cluster: &str) -> Result<Target, ClientError> {
        let cluster = cluster.to_owned();
        self.call(&Request::Target { cluster })
    }

    /// The names of the credentials of a cluster's bindings.
    pub fn credentials(&self, cluster: &str) -> Result<Vec<String>, ClientError> {
        let cluster = cluster.to_owned();
        self.call(&Request::Credentials { cluster })
    }

    /// Lists service bindings, also those that are being revoked.
    pub fn bindings(
        &self,
        selection: &BindingSelection,
    ) -> Result<Vec<BindingReport>, ClientError> {
        self.call(&Request::Bindings(selection.clone()))
    }

    /// Starts to revoke service bindings, and lists them.
    pub fn unbind(&self, selection: &BindingSelection) -> Result<Vec<BindingReport>, ClientError> {
        self.call(&Request::Unbind(selection.clone()))
    }

    /// Starts a rollout, unless the same one is running.
    pub fn roll_out(&self, options: RolloutOptions) -> Result<FleetUpgrade, ClientError> {
        self.call(&Request::Roll(options))
    }

    /// Cancels a running rollout.
    pub fn cancel(&self, subject: Subject) -> Result<FleetUpgrade, ClientError> {
        self.call(&Request::Cancel(subject))
    }

    /// Pauses or resumes the whole fleet. Resuming one that is not paused closes the circuit breaker.
    pub fn set_paused(&self, is_paused: bool) -> Result<Fleet, ClientError> {
        self.call(&Request::SetPaused(is_paused))
    }

    /// Pauses the whole fleet, but lets a rollout of settings run.
    pub fn pause_except_settings(&self) -> Result<Fleet, ClientError> {
        self.call(&Request::PauseExceptSettings)
    }

    /// Runs a command on a cluster's record.
    pub fn command(&self, cluster: &str, command: Command) -> Result<Details, ClientError> {
        let cluster = cluster.to_owned();
        self.call(&Request::Command { cluster, command })
    }

    /// Reads all records.
    pub fn back_up_store(&self) -> Result<Dump, ClientError> {
        self.call(&Request::BackUpStore)
    }

    /// Declares that an accepted store lacks no cluster or binding that exists.
    pub fn resolve_store(&self) -> Result<(), ClientError> {
        self.call(&Request::ResolveStore)
    }

    /// Lets this broker lead, although it may lack the newest backups.
    pub fn promote(&self) -> Result<(), ClientError> {
        self.call(&Request::Promote)
    }

    /// Stores the state of the off-site backups, for reports and metrics.
    pub fn record_offsite_backup(&self, state: OffsiteBackup) -> Result<(), ClientError> {
        self.call(&Request::RecordOffsiteBackup(state))
    }

    fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, ClientError> {
        let path = self.state.join(SOCKET_FILE);
        let failed = |error: io::Error| match error.kind() {
            ErrorKind::PermissionDenied => ClientError::Denied(path.clone()),
            _ => ClientError::Failed(path.clone(), error),
        };
        let stream = control::connect(&path).map_err(failed)?;
        let stream = stream.ok_or_else(|| ClientError::NotRunning(path.clone()))?;
        let request = serde_json::to_vec(request).map_err(|it| failed(it.into()))?;
        // A backup of the store has no size limit.
        let response =
            control::exchange(stream, &request, 2 * TIMEOUT, u64::MAX).map_err(failed)?;
        serde_json::from_slice::<Result<T, String>>(&response)
            .map_err(ClientError::Incompatible)?
            .map_err(ClientError::Rejected)
    }
}
