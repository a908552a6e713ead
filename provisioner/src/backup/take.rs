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
use crate::model::catalog::VolumeBackup;
use crate::model::stack;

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
    // Of its own: a timer may take one at the same moment.
    let snapshot = format!("{FOLDER}/snapshot-{}.db", rfc3339(SystemTime::now()));
    let (master, (manifest, keys)) = on_some_master(site, |master| save(site, master, &snapshot))?;
    let sent = volumes(&master).and_then(|volumes| {
        let backup = Backup {
            manifest,
            cluster,
            keys,
            volumes,
        };
        send(site, &master, &snapshot, &backup, recipients, output).map(|()| backup.manifest)
    });
    let removed = site.run(&master, &["rm", "-f", &snapshot], "");
    sent.and_then(|manifest| removed.map(|_| manifest))
}

/// What the first master gives that can; which.
fn on_some_master<T>(site: &Site<'_>, action: impl Fn(&str) -> Result<T>) -> Result<(String, T)> {
    let mut reasons = Vec::new();
    for master in site.masters() {
        match action(master) {
            Ok(value) => return Ok((master.to_owned(), value)),
            Err(error) => reasons.push(format!("{error:#}")),
        }
    }
    bail!(
        "cannot take an etcd snapshot on any master:\n  {}",
        reasons.join("\n  ")
    )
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
    check_size(site.spec.plan, backup.manifest.bytes)?;
    let pieces = Pieces {
        site,
        master,
        path: snapshot,
        offset: 0,
        piece: Cursor::default(),
    };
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

impl Pieces<'_> {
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
    fn only_a_single_hosts_snapshot_is_limited() {
        assert!(check_size(Plan::Single, 8 << 30).is_ok());
        assert!(check_size(Plan::Single, (8 << 30) + 1).is_err());
        assert!(check_size(Plan::Clustered, 9 << 30).is_ok());
    }
}
