//! Which platform has taken a scheduled backup, as the tags of its snapshot say. Pure.
//!
//! A restore and a rebuild of etcd each raise the platform's generation, and end with a backup. A platform that finds a higher
//! generation in the repository has been superseded, and neither adds nor deletes a backup there.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::Snapshot;

const GENERATION: &str = "generation=";
const SECRETS: &str = "secrets=";
const CLUSTERS: &str = "clusters=";
/// The length of restic's short IDs.
const SHORT_ID_CHARS: usize = 8;

/// The state of the platform that a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub generation: u64,
    pub secrets_serial: u64,
    /// Whether a rotation was in progress, so that another backup must follow when it is complete.
    pub is_rotating: bool,
}

/// A scheduled backup. The fields beside the snapshot are `None` for a backup of an earlier release.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct ScheduledBackup {
    /// Its ID and time.
    #[serde(flatten)]
    pub snapshot: Snapshot,
    /// The generation of its platform. Each restore and each rebuild of etcd raises that.
    pub generation: Option<u64>,
    /// When its secrets were last rotated, in seconds since 1970; zero if they never were.
    pub secrets_serial: Option<u64>,
    /// How many clusters it has, without the deleted ones.
    pub clusters: Option<u64>,
}

/// An entry of `restic snapshots --json`.
#[derive(Clone, Deserialize)]
pub(super) struct TaggedSnapshot {
    pub id: String,
    pub time: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl Origin {
    /// The value of restic's `--tag`.
    pub(super) fn tags(self, clusters: usize) -> String {
        format!(
            "{GENERATION}{},{SECRETS}{},{CLUSTERS}{clusters}",
            self.generation, self.secrets_serial
        )
    }

    pub(super) fn ensure_current(self, snapshots: &[TaggedSnapshot]) -> Result<()> {
        let is_later =
            |snapshot: &&TaggedSnapshot| snapshot.tag(GENERATION) > Some(self.generation);
        if let Some(TaggedSnapshot { id, time, .. }) = snapshots.iter().find(is_later) {
            bail!(
                "the backup {id:.SHORT_ID_CHARS$} of {time} is from a platform that has replaced this one, so nothing was written: switch these \
                 hosts off. If this platform is the one to keep, give it another `backups.password_file`"
            );
        }
        Ok(())
    }
}

impl TaggedSnapshot {
    fn tag(&self, prefix: &str) -> Option<u64> {
        let mut values = self.tags.iter().filter_map(|tag| tag.strip_prefix(prefix));
        values.next()?.parse().ok()
    }

    pub(super) fn to_backup(&self) -> ScheduledBackup {
        ScheduledBackup {
            snapshot: Snapshot {
                id: format!("{:.SHORT_ID_CHARS$}", self.id),
                time: self.time.clone(),
            },
            generation: self.tag(GENERATION),
            secrets_serial: self.tag(SECRETS),
            clusters: self.tag(CLUSTERS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(generation: u64) -> Origin {
        Origin {
            generation,
            secrets_serial: 9,
            is_rotating: false,
        }
    }

    fn snapshot(tags: &str) -> TaggedSnapshot {
        TaggedSnapshot {
            id: "0123456789abcdef".to_owned(),
            time: String::new(),
            tags: tags.split(',').map(str::to_owned).collect(),
        }
    }

    #[test]
    fn only_a_later_generation_supersedes_a_platform() {
        let snapshots = [snapshot(""), snapshot(&origin(5).tags(3))];
        assert!(origin(4).ensure_current(&snapshots).is_err());
        assert!(origin(5).ensure_current(&snapshots).is_ok());
        assert!(origin(6).ensure_current(&snapshots).is_ok());
        assert!(origin(0).ensure_current(&snapshots[..1]).is_ok());
        let backup = snapshots[1].to_backup();
        assert_eq!(backup.snapshot.id, "01234567");
        assert_eq!(
            [backup.generation, backup.secrets_serial, backup.clusters],
            [5, 9, 3].map(Some)
        );
    }
}
