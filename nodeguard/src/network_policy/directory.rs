//! The NetworkPolicy daemon's files and socket.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use daemon::control;

use super::Snapshot;
use crate::lock::Lock;
use crate::nft::Ownership;
use crate::nft::pod_table::PodTable;

/// What the active rules were compiled from, for `explain` and for a restart without the API.
const SNAPSHOT: &str = "snapshot.json";
pub(super) const SOCKET: &str = "control.sock";
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The daemon's runtime directory.
pub(crate) struct Directory(pub(super) PathBuf);

impl Directory {
    /// It is next to the guard's.
    pub(crate) fn beside(guard: &Path) -> Self {
        Self(guard.with_file_name("nodeguard-pods"))
    }

    /// `None` if NetworkPolicies are not enforced on this node.
    pub(crate) fn snapshot(&self) -> Result<Option<Snapshot>> {
        let path = self.0.join(SNAPSHOT);
        match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => {
                Ok(serde_json::from_slice(&read.with_context(|| {
                    format!("cannot read {}", path.display())
                })?)?)
            }
        }
    }

    /// What the daemon reports.
    pub(crate) fn status(&self) -> Result<String> {
        Ok(match control::connect(&self.0.join(SOCKET))? {
            Some(stream) => String::from_utf8(control::exchange(
                stream,
                b"status\n",
                STATUS_TIMEOUT,
                1 << 16,
            )?)?,
            None => "the NetworkPolicy daemon is not running".to_owned(),
        })
    }

    #[expect(clippy::disallowed_methods, reason = "it holds only runtime state")]
    pub(crate) fn teardown(&self) -> Result<()> {
        let _lock = Lock::take(&self.0)?;
        PodTable::open(Ownership::Never)?.remove()?;
        Ok(fs::remove_dir_all(&self.0)?)
    }

    pub(super) fn save(&self, snapshot: &Snapshot) -> Result<()> {
        let new = self.0.join("snapshot.new");
        fs::write(&new, serde_json::to_vec(snapshot)?)?;
        Ok(fs::rename(new, self.0.join(SNAPSHOT))?)
    }
}
