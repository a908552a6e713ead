//! `eviction`, `backup`, `volume_backups`, `resize` and `maintenance`.

use std::time::Duration;

use serde_json::json;

use crate::cluster::{Backup, Blocked, Eviction, Maintenance, Resize, S3, VolumeBackups};
use crate::error::InvalidValue;
use crate::net::kinds::{duration, size};
use crate::net::url::url;
use crate::net::{DAY, MINUTE, SECOND, YEAR};
use crate::reader::kinds::{FilePath, List, Text, choice, integer, list, mapping, text};
use crate::reader::{Fields, Mapping};

impl Mapping for Eviction {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let timeout = f.defaulted(
            "timeout",
            "How long to keep trying to evict pods. Eviction respects PodDisruptionBudgets.",
            duration().usually(10 * SECOND, DAY),
            json!("2m"),
        );
        let blocked = f.defaulted(
            "blocked",
            "What to do if pods remain after the timeout. `stop` leaves them and their node \
             unchanged, and `apply` fails and lists them. `skip` does the same, but processes \
             the other hosts first. `force` deletes the pods.",
            choice(&[
                ("stop", Blocked::Stop),
                ("skip", Blocked::Skip),
                ("force", Blocked::Force),
            ]),
            json!("stop"),
        );
        let max_unavailable = f.defaulted(
            "max_unavailable",
            "How many workers may be drained at the same time during an upgrade.",
            integer(1..=5),
            json!(1),
        );
        Some(Self {
            timeout: timeout?,
            blocked: blocked?,
            max_unavailable: usize::try_from(max_unavailable?).ok()?,
        })
    }
}

/// A program and its arguments.
fn command() -> List<Text<String>> {
    list(text("an argument", None, |it| Ok(it.to_owned())))
}

impl Mapping for Backup {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let recipients = f.required(
            "recipients",
            "File of public keys that backups are encrypted to, one per line, as printed by \
             `provisioner backup key`.",
            FilePath,
        );
        let every = f.defaulted(
            "every",
            "Interval between backups.",
            duration()
                .within(Duration::from_millis(1), YEAR)
                .usually(30 * MINUTE, 31 * DAY),
            json!("24h"),
        );
        let command = f.defaulted(
            "command",
            "Command and arguments to run on the masters. It receives each backup on standard \
             input. Default: keep the last seven backups in /var/backups/gatehouse on the etcd \
             leader.",
            command(),
            json!([]),
        );
        Some(Self {
            recipients: recipients?,
            every: every?,
            command: command?,
        })
    }
}

impl Mapping for VolumeBackups {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let quota = f.defaulted(
            "quota",
            "The most space that the data of all the cluster's volume backups may take.",
            size(1 << 20, 1 << 50).usually(1 << 30, 64 << 40),
            json!("100GiB"),
        );
        let s3 = f.optional(
            "s3",
            "An S3 bucket for the data. Default: a directory beside the backup files.",
            mapping::<S3>(),
        );
        Some(Self {
            quota: quota?,
            s3: s3?,
        })
    }
}

impl Mapping for S3 {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let url = f.required(
            "url",
            "The server, the bucket and an optional prefix.",
            url(),
        );
        let credentials = f.required(
            "credentials",
            "An AWS credentials file with a `[default]` profile. No host gets it.",
            FilePath,
        );
        let ca = f.optional(
            "ca",
            "PEM file of the CAs for the server's certificate. Default: the system's.",
            FilePath,
        );
        let url = url?.trim_end_matches('/').to_owned();
        if url.matches('/').count() < 3 {
            f.refuse(
                "url",
                InvalidValue::new("the URL names no bucket").help(format!("write `{url}/BUCKET`")),
            );
        }
        Some(Self {
            url,
            credentials: credentials?,
            ca: ca?,
        })
    }
}

impl Mapping for Resize {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let command = f.defaulted(
            "command",
            "Command and arguments to run on the provisioner's machine. It must resize the host \
             GATEHOUSE_HOST at GATEHOUSE_ADDRESS to GATEHOUSE_CPUS CPUs and GATEHOUSE_MEMORY_MIB \
             of memory (the size GATEHOUSE_SIZE), and exit once the host is powered on again. \
             Default: `apply` waits for you to resize the host.",
            command(),
            json!([]),
        );
        let timeout = f.defaulted(
            "timeout",
            "How long to wait for the host to come back with the new size.",
            duration().usually(MINUTE, DAY),
            json!("30m"),
        );
        Some(Self {
            command: command?,
            timeout: timeout?,
        })
    }
}

impl Mapping for Maintenance {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let command = f.defaulted("command", "Command and arguments to run as root on each host, without a shell. Default: none; hosts are only rebooted.", command(), json!([]));
        let timeout = f.defaulted(
            "timeout",
            "Timeout for the command, and for a reboot.",
            duration().usually(MINUTE, DAY),
            json!("30m"),
        );
        Some(Self {
            command: command?,
            timeout: timeout?,
        })
    }
}
