//! What the broker and the provisioner tell each other about volumes' backups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::clock::Millis;
use crate::model::record::VolumeRequest;

/// One attempt at a tenant's request.
#[derive(Clone, Copy, Debug)]
pub struct VolumeChange<'a> {
    /// What the tenant has asked for.
    pub request: &'a VolumeRequest,
    /// When it did so.
    pub requested: Millis,
    /// The bounds of an undo point.
    pub rules: BackupRules,
}

/// A request for a restore point of the data that restores have superseded on one worker.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct SupersededBackup<'a> {
    /// The worker.
    pub node: &'a str,
    /// Whether it has left the cluster. Its pods are then stopped, and all its volumes count.
    pub has_left: bool,
    /// The name of the restore point.
    pub point: &'a str,
    /// Its bounds.
    pub rules: BackupRules,
}

/// The bounds of one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRules {
    /// The tenant's total quota.
    pub quota_bytes: u64,
    /// What everything but this cluster's volumes takes of it.
    pub used_elsewhere: u64,
    /// The part of that which would stay if the tenant's other clusters gave up their older restore points.
    pub needed_elsewhere: u64,
    /// The backup files of those other clusters.
    pub other_files: u64,
    /// Whether no earlier backup may expire.
    pub keeps_all: bool,
    /// Whether volumes without snapshots are left out.
    pub is_only_snapshots: bool,
}

/// The volumes of one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// Every volume that should have backups.
    pub volumes: Vec<VolumeResult>,
    /// The size of their repository, and what the newest backup needs of it. `None` if it was not opened.
    pub bytes: Option<[u64; 2]>,
    /// The backup files whose volumes were deleted to make room.
    pub expired_files: Vec<String>,
    /// Whether the repository was damaged.
    pub was_repaired: bool,
    /// The workers that could not be read in full, each with the claims that are known to have failed.
    pub unsaved: BTreeMap<String, Vec<String>>,
}

/// One volume of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeResult {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// When its newest verified backup was taken, if that is known.
    pub taken: Option<Millis>,
    /// Whether restore points include it.
    pub is_frequent: bool,
    /// Whether this backup left it out.
    pub is_skipped: bool,
    /// Why it failed, for the operator and for the tenant.
    pub failure: Option<[String; 2]>,
}

/// A claim's data at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// `NAMESPACE/NAME`
    pub claim: String,
    /// Its time, its size and its kind.
    #[serde(flatten)]
    pub details: tenant_api::RestorePoint,
}
