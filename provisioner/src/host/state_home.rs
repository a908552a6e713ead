//! What the provisioner notes on the operator's machine. No secret is in it.

use std::path::PathBuf;

use agent::identity::Identity;

use crate::model::bundle::Checked;

/// Holds the journal and the inventory of each cluster. It is created when it is first written to.
#[derive(Clone, Debug)]
pub struct StateDirectory {
    path: PathBuf,
    checksums: PathBuf,
}

impl StateDirectory {
    /// The directory at `path`, with the checksum cache inside it.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        let checksums = path.join("checked");
        Self { path, checksums }
    }

    /// Keeps the checksums of verified bundle items elsewhere. Any number of operations may share that directory.
    #[must_use]
    pub fn with_checksum_cache(self, checksums: PathBuf) -> Self {
        Self { checksums, ..self }
    }

    /// The current user's: below `XDG_STATE_HOME`, or `~/.local/state`.
    pub(crate) fn of_user() -> Self {
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_else(|| "/root".into()));
        let state = state
            .filter(|path| path.is_absolute())
            .unwrap_or_else(|| home().join(".local/state"));
        Self::new(state.join("gatehouse"))
    }

    /// The journal of a cluster's last run.
    pub(crate) fn journal(&self, cluster: &str) -> PathBuf {
        self.path.join(format!("{cluster}.journal"))
    }

    /// The [`inventory`](crate::host::inventory) of a cluster.
    pub(crate) fn inventory(&self, cluster: &Identity) -> PathBuf {
        let Identity { name, id, .. } = cluster;
        self.path.join(format!("{name}.{id}.hosts.json"))
    }

    /// This machine's record of a cluster's valid and revoked credentials. It outlasts the cluster's hosts.
    pub(crate) fn credentials(&self, cluster: &str) -> PathBuf {
        self.path.join(format!("{cluster}.credentials"))
    }

    pub(crate) fn checked(&self) -> Checked {
        Checked::at(self.checksums.clone())
    }
}
