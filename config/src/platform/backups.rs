//! The `backups` section: where the platform's hosts send their scheduled backups.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use crate::cluster::S3;
use crate::error::{ConfigErrors, InvalidValue};
use crate::net::kinds::duration;
use crate::net::{DAY, MINUTE, YEAR};
use crate::reader::kinds::{FilePath, PathKind, mapping};
use crate::reader::{self, declare_mapping};

declare_mapping! {
    /// Scheduled backups of the platform and its clusters, in a restic repository on other storage.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OffsiteBackups {
        /// A bucket.
        pub s3: Option<S3> = optional(mapping::<S3>()),
        /// In place of `s3`: the absolute path of shared storage that is mounted on every host with a broker.
        pub directory: Option<PathBuf> = optional(PathKind::StateDirectory),
        /// File with the repository's password, at least 16 characters. A restore needs it. A new password starts a new repository.
        pub password_file: PathBuf = required(FilePath),
        /// Interval between backups.
        pub every: Duration = defaulted(duration().within(MINUTE, YEAR).usually(MINUTE, 7 * DAY), json!("1h")),
        /// How long one backup of each day is kept. All of the last day are kept.
        pub keep: Duration = defaulted(duration().within(DAY, 10 * YEAR).usually(DAY, YEAR), json!("14d")),
    }
    check(f) {
        if let (Some(s3), Some(directory)) = (&s3, &directory)
            && s3.is_some() == directory.is_some()
        {
            f.refuse("s3", InvalidValue::new("exactly one of `s3` and `directory` is required"));
        }
    }
}

impl OffsiteBackups {
    /// Reads the copy of the section that a host has.
    ///
    /// # Errors
    /// Everything that is wrong with it, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }
}
