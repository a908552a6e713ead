//! Takes a backup from a master whose etcd answers.

use std::io::{self, Cursor, Read, Write};
use std::time::SystemTime;

use age::Recipient;
use agent::component::Shared;
use agent::layout;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::cluster::Version;
use config::plans::Plan;
use daemon::timestamp::rfc3339;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::archive::{self, Backup, Keys, Manifest};
use super::{COUNT, counted, snapshot_tool};
use crate::host::site::Site;
use crate::model::stack;
use crate::volumes::model::catalog::VolumeBackup;

/// The largest database that etcd recommends.
const MAX_SINGLE_SNAPSHOT_BYTES: u64 = 8 << 30;

/// Where a master puts snapshots until they have been sent. Mode 0600, as etcdctl makes them.
const FOLDER: &str = layout::STATE;

/// What `etcdctl snapshot status` says.
#[derive(Deserialize)]
struct Status {
    revision: i64,
}

/// Writes a backup of the cluster, and says what is in it. `cluster`: its file. `volumes` runs after the etcd snapshot, and
/// gets the master that took it.
///
/// # Errors
/// No master has an etcd that answers, or the output takes no more.
pub(crate) fn take(
    site: &Site<'_>,
    cluster: String,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
    volumes: impl FnOnce(&str) -> Result<Option<VolumeBackup>>,
) -> Result<Manifest> {
    let mut saved = SavedSnapshot::new(site)?;
    saved.backup.cluster = cluster;
    saved.backup.volumes = volumes(saved.file.master)?;
    let SavedSnapshot { file, backup } = saved;
    send(site, file.master, &file.path, &backup, recipients, output)?;
    Ok(backup.manifest)
}

/// A snapshot on a master, with the keys of its moment.
pub(crate) struct SavedSnapshot<'a> {
    file: SnapshotFile<'a>,
    backup: Backup,
}

/// It is deleted on drop.
struct SnapshotFile<'a> {
    site: &'a Site<'a>,
    master: &'a str,
    path: String,
}

impl<'a> SavedSnapshot<'a> {
    /// Has the first master that can save one.
    pub(crate) fn new(site: &'a Site<'a>) -> Result<Self> {
        let mut reasons = Vec::new();
        for master in site.masters() {
            // Of its own: a timer may take one at the same moment.
            let path = format!("{FOLDER}/snapshot-{}.db", rfc3339(SystemTime::now()));
            let file = SnapshotFile { site, master, path };
            match save(site, master, &file.path) {
                Ok((manifest, keys)) => {
                    let backup = Backup {
                        manifest,
                        cluster: String::new(),
                        keys,
                        volumes: None,
                    };
                    return Ok(Self { file, backup });
                }
                Err(_) if site.host(master).is_err() => {
                    reasons.push(format!("{master} is unreachable"));
                }
                Err(error) => reasons.push(format!("{error:#}")),
            }
        }
        bail!(
            "cannot take an etcd snapshot on any master:\n  {}",
            reasons.join("\n  ")
        )
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.backup.manifest
    }

    /// Writes it as an archive without a cluster file, for a repository that encrypts it.
    pub(crate) fn send_unencrypted(&self, output: impl Write) -> Result<()> {
        let SnapshotFile { site, master, path } = &self.file;
        let pieces = Pieces::new(site, master, path, self.backup.manifest.bytes)?;
        archive::write_unencrypted(output, &self.backup, pieces)
    }
}

impl Drop for SnapshotFile<'_> {
    fn drop(&mut self) {
        // If this fails, a later snapshot removes it.
        let _ = self.site.run(self.master, &["rm", "-f", &self.path], "");
    }
}

/// A digest of the masters' keys and of the revisions of the cluster's objects.
pub(crate) fn fingerprint(site: &Site<'_>, master: &str) -> Result<String> {
    let list = ["get", "/registry/", "--prefix", "--keys-only", "-w", "json"];
    let mut hasher = hash_revisions(&site.etcd(master).run(&list)?)?;
    for text in read_keys(site, master)?.values() {
        hasher.update(text.as_bytes());
    }
    Ok(hasher.finalize().to_string())
}

/// Leaves out what changes in an idle cluster, and what its components write again after a restore. Pure.
fn hash_revisions(listing: &str) -> Result<blake3::Hasher> {
    #[derive(Deserialize)]
    struct Listing {
        kvs: Vec<Key>,
    }
    #[derive(Deserialize)]
    struct Key {
        key: String,
        create_revision: i64,
        mod_revision: i64,
    }
    let mut hasher = blake3::Hasher::new();
    for it in serde_json::from_str::<Listing>(listing)?.kvs {
        let key = STANDARD.decode(it.key)?;
        let revision = match key.split(|byte| *byte == b'/').nth(2) {
            Some(b"events" | b"leases" | b"masterleases") => continue,
            // kubelet renews a Node's status every five minutes.
            Some(b"minions") => it.create_revision,
            _ => it.mod_revision,
        };
        hasher.update(&key).update(&revision.to_be_bytes());
    }
    Ok(hasher)
}

/// Has a master save one. Returns its manifest and the keys that were in use meanwhile.
pub(super) fn save(site: &Site<'_>, master: &str, snapshot: &str) -> Result<(Manifest, Keys)> {
    // Of runs that were killed a day ago or earlier.
    let stale = [
        "find",
        FOLDER,
        "-name",
        "snapshot-*",
        "-mmin",
        "+1440",
        "-delete",
    ];
    site.run(master, &stale, "")?;
    let taken = rfc3339(SystemTime::now());
    let keys = read_keys(site, master)?;
    site.etcd(master).run(&["snapshot", "save", snapshot])?;
    if read_keys(site, master)? != keys {
        site.run(master, &["rm", "-f", snapshot], "")?;
        bail!("the keys on {master} changed during the snapshot: try again after the rotation");
    }
    let tool = snapshot_tool(site, master)?;
    let status = [&tool, "snapshot", "status", snapshot, "-w", "json"];
    let status = site.run(master, &status, "")?;
    let Status { revision } =
        serde_json::from_str(&status).context("read the snapshot's status")?;
    let at = format!("--rev={revision}");
    let count = counted(&site.etcd(master).run(&[&COUNT[..], &[&at]].concat())?)?;
    let sum = site.run(master, &["sha256sum", snapshot], "")?;
    let size = site.run(master, &["stat", "--format=%s", snapshot], "")?;
    let manifest = Manifest {
        format: archive::FORMAT,
        cluster: site.spec.name.clone(),
        taken,
        kubernetes: running_version(site, master).to_string(),
        revision,
        keys: count,
        bytes: size.trim().parse().context("read the snapshot's size")?,
        sha256: sum.split(' ').next().unwrap_or_default().to_owned(),
    };
    Ok((manifest, keys))
}

/// Before an upgrade it is not the file's.
fn running_version(site: &Site<'_>, master: &str) -> Version {
    let installed = || {
        let line = [&layout::program("kube-apiserver"), "--version"];
        let output = site.run(master, &line, "").ok()?;
        stack::numbers(output.split_whitespace().last()?)
    };
    let version = site.kube().on(master).version();
    version.or_else(installed).unwrap_or(site.spec.version)
}

pub(super) fn read_keys(site: &Site<'_>, master: &str) -> Result<Keys> {
    let mut keys = Keys::new();
    for shared in Shared::ALL {
        let path = layout::shared(shared).to_owned();
        let Answer::Text(text) = site.call(master, Request::Read(path))? else {
            bail!("{master} did not report its keys");
        };
        keys.insert(shared, Zeroizing::new(text));
    }
    Ok(keys)
}

/// Writes a backup whose snapshot is a file on a master.
pub(super) fn send(
    site: &Site<'_>,
    master: &str,
    snapshot: &str,
    backup: &Backup,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
) -> Result<()> {
    let pieces = Pieces::new(site, master, snapshot, backup.manifest.bytes)?;
    archive::write(output, recipients, backup, pieces)
}

/// The tenant is root on a single host, and could fill the disk that holds all clusters' backups.
fn check_size(plan: Plan, bytes: u64) -> Result<()> {
    if plan == Plan::Single && bytes > MAX_SINGLE_SNAPSHOT_BYTES {
        bail!(
            "the snapshot has {bytes} bytes, and the limit for a single host is 8 GiB: delete \
             objects, then defragment etcd"
        );
    }
    Ok(())
}

/// The snapshot, as it comes over the connection.
struct Pieces<'a> {
    site: &'a Site<'a>,
    master: &'a str,
    path: &'a str,
    offset: u64,
    piece: Cursor<Vec<u8>>,
}

impl<'a> Pieces<'a> {
    fn new(site: &'a Site<'a>, master: &'a str, path: &'a str, bytes: u64) -> Result<Self> {
        check_size(site.spec.plan, bytes)?;
        Ok(Self {
            site,
            master,
            path,
            offset: 0,
            piece: Cursor::default(),
        })
    }

    fn next(&mut self) -> Result<Vec<u8>> {
        self.site.environment.cancel.check()?;
        let piece = Request::Piece {
            path: self.path.to_owned(),
            offset: self.offset,
        };
        let Answer::Text(text) = self.site.call(self.master, piece)? else {
            bail!(
                "{} did not return the contents of {}",
                self.master,
                self.path
            );
        };
        let piece = STANDARD.decode(text)?;
        self.offset += piece.len() as u64;
        Ok(piece)
    }
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 {
            self.piece = Cursor::new(self.next().map_err(io::Error::other)?);
        }
        self.piece.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_an_object_changes_the_fingerprint() {
        let hash = |changed: &str| {
            let key = |kind: &str| {
                let key = STANDARD.encode(format!("/registry/{kind}/a"));
                let revision = 2 + u8::from(kind == changed);
                serde_json::json!({"key": key, "create_revision": 1, "mod_revision": revision})
            };
            let keys = ["events", "leases", "masterleases", "minions", "secrets"].map(key);
            let listing = serde_json::json!({ "kvs": keys }).to_string();
            hash_revisions(&listing).unwrap().finalize()
        };
        for kind in ["events", "leases", "masterleases", "minions"] {
            assert_eq!(hash(kind), hash(""), "{kind}");
        }
        assert_ne!(hash("secrets"), hash(""));
    }

    #[test]
    fn only_a_single_hosts_snapshot_is_limited() {
        assert!(check_size(Plan::Single, 8 << 30).is_ok());
        assert!(check_size(Plan::Single, (8 << 30) + 1).is_err());
        assert!(check_size(Plan::Clustered, 9 << 30).is_ok());
    }
}
