//! What a backup has achieved for each volume.

use std::path::PathBuf;

use agent::storage::volume::{BACKED_UP, BACKUP_ERROR};
use config::phrases::BACKUP_QUOTA;
use indicatif::HumanBytes;
use serde_json::json;

use super::quota::{Bound, Limit};
use crate::host::site::{Refusal, Site};
use crate::model::untrusted;
use crate::volumes::model::catalog::{Entry, Source};

/// The volumes of a backup.
#[derive(Clone, Debug, Default)]
pub struct VolumesOutcome {
    /// Every volume that should have backups.
    pub volumes: Vec<VolumeOutcome>,
    /// The repository's size, if it could be opened.
    pub stored_bytes: Option<u64>,
    /// The most that the newest backup needs of it.
    pub needed_bytes: u64,
    /// The backup files whose volumes were deleted to make room.
    pub expired_files: Vec<PathBuf>,
    /// Whether the repository was damaged, and a new one has taken its place.
    pub was_repaired: bool,
}

/// One volume of a backup.
#[derive(Clone, Debug)]
pub struct VolumeOutcome {
    /// The name of its PersistentVolume.
    pub volume: String,
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// The time of its newest verified backup: `2026-12-24T10:15:00Z`.
    pub taken: Option<String>,
    /// Whether restore points include it: it and the other volumes of its pods have snapshots.
    pub is_frequent: bool,
    /// `None` if it was left out.
    pub result: Option<Result<(), VolumeFailure>>,
}

/// Why a volume has no new backup.
#[derive(Clone, Debug, thiserror::Error)]
pub enum VolumeFailure {
    /// With the quota in bytes.
    #[error("with the backups that must stay, it exceeds {BACKUP_QUOTA} of {}: delete data or named restore points, or have the operator raise the quota", HumanBytes(*.0))]
    OverQuota(u64),
    /// With what the tenant's other backups leave of that quota.
    #[error("with the backups that must stay, it exceeds the {} that are left of `backups.total_quota`: delete data, named restore points or clusters, or have the operator raise the quota", HumanBytes(*.0))]
    OverSharedQuota(u64),
    /// With the claim, which may be another one of the same pods.
    #[error("the file system of {0} is damaged: restore that claim")]
    Damaged(String),
    /// The message may name the operator's paths and servers.
    #[error("{0}")]
    Other(String),
}

impl VolumeFailure {
    pub(super) fn over(Limit { bytes, bound, .. }: Limit) -> Self {
        match bound {
            Bound::Cluster => Self::OverQuota(bytes),
            Bound::Shared => Self::OverSharedQuota(bytes),
            Bound::Disk => Self::Other(format!(
                "it exceeds its tenant's share of the backups' disk, {}: enlarge the disk, or use `volume_backups.s3`",
                HumanBytes(bytes)
            )),
        }
    }

    /// What the tenant may read.
    #[must_use]
    pub fn for_tenant(&self) -> String {
        match self {
            Self::Other(_) => "the operator's log has the cause".to_owned(),
            _ => self.to_string(),
        }
    }
}

impl From<anyhow::Error> for VolumeFailure {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(untrusted::line(&format!("{error:#}")))
    }
}

impl VolumeOutcome {
    pub(super) fn new(
        source: &Source,
        newest: Option<&Entry>,
        result: Option<Result<(), VolumeFailure>>,
    ) -> Self {
        Self {
            volume: source.location.volume.clone(),
            claim: source.claim.clone(),
            taken: newest.map(|it| it.taken.clone()),
            is_frequent: false,
            result,
        }
    }

    /// Why this backup lacks it.
    #[must_use]
    pub fn failure(&self) -> Option<&VolumeFailure> {
        self.result.as_ref()?.as_ref().err()
    }
}

impl VolumesOutcome {
    /// A message for each volume that failed.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        let message = |it: &VolumeOutcome| {
            Some(format!(
                "the volume of {} was not backed up: {}",
                it.claim,
                it.failure()?
            ))
        };
        self.volumes.iter().filter_map(message).collect()
    }

    /// Records it in the PersistentVolumes, where `status` and the tenant read it.
    pub(super) fn annotate(&self, site: &Site<'_>) {
        for it in &self.volumes {
            let annotations = match &it.result {
                None => continue,
                Some(Ok(())) => json!({BACKED_UP: it.taken, BACKUP_ERROR: null}),
                Some(Err(failure)) => json!({BACKUP_ERROR: failure.for_tenant()}),
            };
            let patch = json!({"metadata": {"annotations": annotations}});
            if let Err(error) = site
                .kube()
                .patch("persistentvolumes", None, &it.volume, &patch)
            {
                site.environment.notice(&format!(
                    "warning: `status` will not show the backup of {}: {error:#}",
                    it.claim
                ));
                // Any other error would repeat, perhaps slowly.
                if Refusal::status(&error) != Some(404) {
                    return;
                }
            }
        }
    }
}
