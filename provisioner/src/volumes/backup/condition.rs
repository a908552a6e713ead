//! What is known about the health of a directory's repositories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::backup::destination;
use crate::backup::store::CheckSchedule;
use crate::volumes::model::catalog::Content;

/// The state of a repository's checks. If its file is lost, the checks only start again.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// The generation that takes new backups.
    pub generation: u32,
    /// The earlier generations that still exist, with the times at which they were replaced.
    pub retired: BTreeMap<u32, u64>,
    /// The snapshots in those generations that the last attempt could not read.
    pub unreadable: BTreeSet<String>,
    /// Whether those generations may have further unreadable snapshots.
    pub needs_survey: bool,
    /// The files of the records that are not JSON, each with the last generation that it may need.
    pub damaged_records: BTreeMap<String, u32>,
    /// Why the last generation was replaced, until a backup has reported that.
    pub unreported_damage: Option<String>,
    pub schedule: CheckSchedule,
    /// The size of a local repository's data files after the last backup.
    pub pack_bytes: Option<u64>,
}

impl Condition {
    pub(super) fn read(directory: &Path, repository: &str) -> Self {
        let consequence = "the repository's checks start again";
        daemon::stored::read_or_report(&file(directory, repository), consequence)
            .unwrap_or_default()
    }

    pub(super) fn save(&self, directory: &Path, repository: &str) -> Result<()> {
        destination::file(&file(directory, repository), |output| {
            Ok(output.write_all(&serde_json::to_vec_pretty(self)?)?)
        })
    }

    pub(super) fn is_unreadable(&self, content: &dyn Content) -> bool {
        let mut ids = content.parts().into_iter().map(|(id, _)| id);
        ids.any(|id| self.unreadable.contains(id))
    }
}

fn file(directory: &Path, repository: &str) -> PathBuf {
    directory.join(format!("backups/{repository}.condition"))
}
