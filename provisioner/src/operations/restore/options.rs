//! What a cluster's restore starts from.

use std::path::Path;

use crate::operations::credentials::Revoked;
use crate::operations::plan::Departures;
use crate::volumes::operations::recovery::RestoredVolumes;

/// Options of [`restore`](fn@super::restore).
#[derive(Clone, Debug)]
pub struct RestoreOptions<'a> {
    /// The backup file.
    pub backup: &'a Path,
    /// The file with a private key that decrypts it.
    pub identity: &'a Path,
    /// What happens to hosts that are no longer in the spec. Set `abandon_all` to restore to new hosts.
    pub departures: Departures,
    /// Do not [verify](crate::operations::backup::verify) the backup on this machine first.
    pub skip_verify: bool,
    /// Further credentials to delete from the restored data before the API servers start. Those that were
    /// [revoked](crate::operations::credentials::revoke) are always deleted.
    pub revoked: Option<&'a Revoked>,
    /// Which volumes get the backup's data.
    pub volumes: RestoredVolumes,
    /// Where that data is. Default: beside the backup file.
    pub volume_directory: Option<&'a Path>,
    /// Restore the objects and the volumes from the newest restore points, and not as of the backup.
    pub uses_newest_points: bool,
}
