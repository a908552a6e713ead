//! The one place that decides whether a volume's data or a backup may be deleted.
//!
//! Data is deleted only because it has expired, because a verified copy exists, or because its owner said so. A failed read is
//! none of these, so [`Reason`] cannot express it. Every function that destroys data takes a [`Deletion`], which only
//! [`Deletion::decide`] creates, after it has checked that the reason applies to that kind of data and has logged it.
//! A [`Deletion`] names its target and is consumed by its use, so the log has one entry for each thing that was deleted.

#![forbid(unsafe_code)]

mod watch;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::OnceLock;
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};

pub use self::watch::{DeletionWatch, Extent};

static FALLBACK_LOG: OnceLock<fn(&str)> = OnceLock::new();

/// The permission to delete one target, once.
#[derive(Debug)]
#[must_use]
pub struct Deletion {
    target: OsString,
}

/// The kinds of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asset {
    /// A volume's image or directory that pods have used. It never expires.
    VolumeData,
    /// A static volume's directory that a restore has replaced.
    ReplacedDirectory,
    /// A copy of a volume that no pod has used.
    StagedCopy,
    /// A snapshot in a volume's Btrfs container.
    WorkerSnapshot,
    /// The record of a restore point, or of the volumes in a backup file.
    RestorePoint,
    /// The record of the data that a restore has replaced.
    UndoPoint,
    /// The record of a restore point that does not expire.
    NamedPoint,
    /// Snapshots in a restic repository.
    RepositorySnapshots,
    /// A whole repository, or a cluster's backup directory.
    Repository,
    /// A backup file of a cluster, or a broker's replica of a file.
    BackupFile,
}

/// Why data may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// It has expired.
    Expired(Expiry),
    /// A verified copy exists.
    VerifiedCopy(CopyLocation),
    /// Its owner said so.
    OwnerRequest(Request),
}

/// How data expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Expiry {
    /// Its retention period has expired.
    Retention,
    /// It is the oldest backup above a quota, and a newer one has been verified.
    Quota,
    /// The backups that needed it have expired, or were never completed.
    Unreferenced,
}

/// Where a verified copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyLocation {
    /// The volume or backup from which it was made.
    Original,
    /// The image that a move has put into service.
    MovedVolume,
    /// An undo point that was taken after the last write.
    UndoPoint,
}

/// What an owner has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// The claim was deleted, and its reclaim policy is `Delete`.
    DeleteClaim,
    /// A restore without an undo point.
    RestoreWithoutUndo,
    /// The deletion of these backups.
    DeleteBackups,
    /// The reset of the host that has the data.
    ResetHost,
}

impl Deletion {
    /// Permits and logs the deletion of `target`: a path, or the name of something that another program deletes.
    ///
    /// # Errors
    /// If the reason does not apply to that kind of asset.
    pub fn decide(asset: Asset, target: impl AsRef<OsStr>, reason: Reason) -> io::Result<Self> {
        let target = target.as_ref().to_owned();
        let name = target.to_string_lossy().escape_debug().to_string();
        if !asset.may_be_deleted_for(reason) {
            return Err(io::Error::other(format!(
                "the {asset} {name} may not be deleted only because {reason}: report this bug"
            )));
        }
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::info!(%asset, name, %reason, "deleting data");
        } else if let Some(log) = FALLBACK_LOG.get() {
            log(&format!("deleting the {asset} {name}, because {reason}"));
        }
        watch::announce(target.as_ref(), Extent::Whole);
        Ok(Self { target })
    }

    /// Tells each [`DeletionWatch`] that another program is about to delete the target's files from this directory.
    pub fn within(self, directory: impl AsRef<Path>) -> Self {
        watch::announce(directory.as_ref(), Extent::Partial);
        self
    }

    /// Deletes the target, which is a file, if it exists.
    ///
    /// # Errors
    /// The file system's error.
    pub fn remove_file(self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.target))
    }

    /// Deletes the target, which is a directory, with its content, if it exists.
    ///
    /// # Errors
    /// The file system's error.
    #[expect(clippy::disallowed_methods, reason = "the deletion has been decided")]
    pub fn remove_directory(self) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(self.target))
    }

    /// Uses up the permission, before the caller has another program delete `target`.
    ///
    /// # Errors
    /// If the permission is for another target.
    pub fn consume(self, target: impl AsRef<OsStr>) -> io::Result<()> {
        let target = target.as_ref();
        match target == self.target {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "{target:?} may not be deleted with the permission for {:?}: report this bug",
                self.target
            ))),
        }
    }
}

/// Sets where a process without a `tracing` subscriber logs its deletions. Only the first call has an effect.
pub fn set_fallback_log(log: fn(&str)) {
    FALLBACK_LOG.get_or_init(|| log);
}

impl Asset {
    fn may_be_deleted_for(self, reason: Reason) -> bool {
        use Expiry::{Quota, Retention, Unreferenced};
        use Reason::{Expired, OwnerRequest, VerifiedCopy};
        match self {
            Self::VolumeData => matches!(
                reason,
                VerifiedCopy(CopyLocation::MovedVolume | CopyLocation::UndoPoint)
                    | OwnerRequest(
                        Request::DeleteClaim | Request::RestoreWithoutUndo | Request::ResetHost
                    )
            ),
            Self::StagedCopy | Self::WorkerSnapshot => {
                matches!(
                    reason,
                    Expired(Retention | Unreferenced) | VerifiedCopy(CopyLocation::Original)
                ) || Self::VolumeData.may_be_deleted_for(reason)
            }
            Self::RestorePoint | Self::BackupFile => {
                matches!(reason, Expired(Retention | Quota | Unreferenced))
            }
            Self::UndoPoint | Self::ReplacedDirectory => reason == Expired(Retention),
            Self::NamedPoint => reason == OwnerRequest(Request::DeleteBackups),
            Self::RepositorySnapshots | Self::Repository => matches!(
                reason,
                Expired(Retention | Unreferenced) | OwnerRequest(Request::DeleteBackups)
            ),
        }
    }
}

impl fmt::Display for Asset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::VolumeData => "volume data",
            Self::ReplacedDirectory => "replaced directory",
            Self::StagedCopy => "staged copy",
            Self::WorkerSnapshot => "Btrfs snapshot",
            Self::RestorePoint => "restore point",
            Self::UndoPoint => "undo point",
            Self::NamedPoint => "named restore point",
            Self::RepositorySnapshots => "restic snapshots",
            Self::Repository => "repository",
            Self::BackupFile => "backup file",
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired(Expiry::Retention) => "the retention period has expired",
            Self::Expired(Expiry::Quota) => "newer backups need the quota",
            Self::Expired(Expiry::Unreferenced) => "no unexpired backup needs the data",
            Self::VerifiedCopy(CopyLocation::Original) => "the original exists",
            Self::VerifiedCopy(CopyLocation::MovedVolume) => "a verified copy is in service",
            Self::VerifiedCopy(CopyLocation::UndoPoint) => "a verified undo point has the data",
            Self::OwnerRequest(Request::DeleteClaim) => "the claim was deleted",
            Self::OwnerRequest(Request::RestoreWithoutUndo) => {
                "a restore without undo was requested"
            }
            Self::OwnerRequest(Request::DeleteBackups) => "the owner has requested it",
            Self::OwnerRequest(Request::ResetHost) => "the host is being reset",
        })
    }
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn only_a_permitted_deletion_is_logged_on_one_line_and_only_its_target_is_deleted() {
        static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
        set_fallback_log(|line| LINES.lock().unwrap().push(line.to_owned()));
        let quota = Reason::Expired(Expiry::Quota);
        for (asset, reason) in [
            (Asset::VolumeData, quota),
            (Asset::VolumeData, Reason::Expired(Expiry::Retention)),
            (
                Asset::VolumeData,
                Reason::VerifiedCopy(CopyLocation::Original),
            ),
            (Asset::UndoPoint, quota),
            (Asset::NamedPoint, Reason::Expired(Expiry::Retention)),
            (Asset::Repository, quota),
        ] {
            assert!(Deletion::decide(asset, "a", reason).is_err(), "{asset}");
        }
        assert!(Deletion::decide(Asset::RestorePoint, "a\nb", quota).is_ok());
        assert_eq!(
            *LINES.lock().unwrap(),
            [r"deleting the restore point a\nb, because newer backups need the quota"]
        );

        let decide = || Deletion::decide(Asset::RestorePoint, "a", quota).unwrap();
        assert!(decide().consume("a").is_ok());
        assert!(decide().consume("b").is_err());
    }
}
