//! `eviction`, `backup`, `volume_backups`, `resize` and `maintenance`.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use crate::cluster::Blocked;
use crate::error::InvalidValue;
use crate::net::kinds::{duration, size};
use crate::net::url::url;
use crate::net::{DAY, MINUTE, SECOND, YEAR};
use crate::reader::declare_mapping;
use crate::reader::kinds::{FilePath, List, Text, choice, integer, list, mapping, text};

declare_mapping! {
    /// How pods leave a node.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Eviction {
        /// How long to keep trying to evict pods. Eviction respects PodDisruptionBudgets.
        pub timeout: Duration = defaulted(duration().usually(10 * SECOND, DAY), json!("2m")),
        /// What to do if pods remain after the timeout. `stop` leaves them and their node unchanged, and `apply` fails and
        /// lists them. `skip` does the same, but processes the other hosts first. `force` deletes the pods.
        pub blocked: Blocked =
            defaulted(choice(&[("stop", Blocked::Stop), ("skip", Blocked::Skip), ("force", Blocked::Force)]), json!("stop")),
        /// How many workers may be drained at the same time during an upgrade. With 20 workers or more, the default is a tenth of them.
        pub max_unavailable: Option<usize> = inherited(integer(1..=100), &json!(1)) => max_unavailable?.map(|count| count as usize),
    }
}

impl Eviction {
    /// How many of a cluster's workers an upgrade changes at the same time.
    #[must_use]
    pub fn batch_size(&self, workers: usize) -> usize {
        self.max_unavailable.unwrap_or((workers / 10).max(1))
    }
}

/// A program and its arguments.
fn command() -> List<Text<String>> {
    list(text("an argument", None, |it| Ok(it.to_owned())))
}

declare_mapping! {
    /// How the masters back up what they have.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Backup {
        /// File of public keys that backups are encrypted to, one per line, as printed by `provisioner backup key`.
        pub recipients: PathBuf = required(FilePath),
        /// Interval between backups.
        pub every: Duration =
            defaulted(duration().within(Duration::from_millis(1), YEAR).usually(30 * MINUTE, 31 * DAY), json!("24h")),
        /// Interval between restore points of the volumes, which stay on the etcd leader; 0 for none between backups.
        pub volumes_every: Duration = defaulted(duration().usually(MINUTE, DAY).or_zero(), json!("15m")),
        /// Command and arguments to run on the masters. It receives each backup on standard input. Default: keep the last seven
        /// backups in /var/backups/gatehouse on the etcd leader.
        pub command: Vec<String> = defaulted(command(), json!([])),
    }
}

impl Backup {
    /// The section that names only its recipients.
    #[must_use]
    pub fn with_recipients(recipients: PathBuf) -> Self {
        let defaults = crate::reader::read_json(&json!({"recipients": "placeholder"}));
        Self {
            recipients,
            ..defaults.expect("every other field has a default")
        }
    }
}

declare_mapping! {
    /// Where backups keep the data of volumes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct VolumeBackups {
        /// The most space that the data of all the cluster's volume backups may take.
        pub quota: u64 = defaulted(size(1 << 20, 1 << 50).usually(1 << 30, 64 << 40), json!("100GiB")),
        /// An S3 bucket for the data. Default: a directory beside the backup files.
        pub s3: Option<S3> = optional(mapping::<S3>()),
    }
}

declare_mapping! {
    /// A bucket.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct S3 {
        /// The server, the bucket and an optional prefix.
        pub url: String = required(url()) => url,
        /// An AWS credentials file with a `[default]` profile. No cluster's host gets it.
        pub credentials: PathBuf = required(FilePath),
        /// PEM file of the CAs for the server's certificate. Default: the system's.
        pub ca: Option<PathBuf> = optional(FilePath),
    }
    check(f) {
        let url = url?.trim_end_matches('/').to_owned();
        if url.matches('/').count() < 3 {
            f.refuse(
                "url",
                InvalidValue::new("the URL names no bucket").help(format!("write `{url}/BUCKET`")),
            );
        }
    }
}

declare_mapping! {
    /// How a host gets another size.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Resize {
        /// Command and arguments to run on the provisioner's machine. It must resize the host GATEHOUSE_HOST at
        /// GATEHOUSE_ADDRESS to GATEHOUSE_CPUS CPUs and GATEHOUSE_MEMORY_MIB of memory (the size GATEHOUSE_SIZE), and exit once
        /// the host is powered on again. Default: `apply` waits for you to resize the host.
        pub command: Vec<String> = defaulted(command(), json!([])),
        /// How long to wait for the host to come back with the new size.
        pub timeout: Duration = defaulted(duration().usually(MINUTE, DAY), json!("30m")),
    }
}

declare_mapping! {
    /// What `provisioner maintain` does on each host.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Maintenance {
        /// Command and arguments to run as root on each host, without a shell. Default: install the security updates of Debian or Ubuntu.
        pub command: Vec<String> = defaulted(command(), json!([])),
        /// Timeout for the command, and for a reboot.
        pub timeout: Duration = defaulted(duration().usually(MINUTE, DAY), json!("30m")),
    }
}
