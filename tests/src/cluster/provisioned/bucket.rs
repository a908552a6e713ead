//! An S3 server, `SeaweedFS`, on the operator's machine.

use anyhow::Result;
use serde_json::{Value, json};

use super::Site;
use crate::process::Process;
use crate::servers::seaweedfs::Bucket;

impl Site {
    /// Starts the server with one bucket. Returns it, and the value for `volume_backups.s3`.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_bucket(&self) -> Result<(Process, Value)> {
        let server = self.bucket().start(&self.home)?;
        let settings = json!({"url": self.bucket().url(), "credentials": "s3.credentials"});
        Ok((server, settings))
    }

    /// The size of the data in the bucket's restic repositories.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn bytes_in_bucket(&self) -> Result<u64> {
        let listing = self.bucket().request("GET", "")?;
        let packs = listing
            .split("<Contents>")
            .filter(|it| it.contains("/data/"));
        let sizes = packs.filter_map(|it| it.split_once("<Size>")?.1.split_once('<'));
        sizes.map(|it| Ok(it.0.parse::<u64>()?)).sum()
    }

    fn bucket(&self) -> Bucket<'_> {
        Bucket {
            address: self.fleet.client.v4,
            namespace: Some(&self.fleet.client.namespace),
        }
    }
}
