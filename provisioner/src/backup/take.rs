//! Takes a backup from a master whose etcd answers.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};
use std::time::SystemTime;

use age::Recipient;
use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::cluster::Version;
use daemon::timestamp::rfc3339;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::archive::{self, Backup, Manifest};
use super::{COUNT, counted, snapshot_tool};
use crate::component::Shared;
use crate::execute::Site;
use crate::layout;
use crate::protocol::{Answer, NewFile, Request, Source};
use crate::render::admin;

/// Where a master puts snapshots until they have been sent. Mode 0600, as etcdctl makes them.
const FOLDER: &str = layout::STATE;
/// The one that is kept before changes; beside it lies its description.
const KEPT: &str = "/var/lib/etcd/before-change.db";

/// What `etcdctl snapshot status` says.
#[derive(Deserialize)]
struct Status {
    revision: i64,
}

/// Writes a backup of the cluster, and says what is in it. `cluster`: its file.
///
/// # Errors
/// No master has an etcd that answers, or the output takes no more.
pub fn take(
    site: &Site<'_>,
    cluster: String,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
) -> Result<Manifest> {
    // Of its own: a timer may take one at the same moment.
    let snapshot = format!("{FOLDER}/snapshot-{}.db", rfc3339(SystemTime::now()));
    let (master, manifest) = on_some_master(site, |master| save(site, master, &snapshot))?;
    let sent = send(
        site, &master, &snapshot, cluster, manifest, recipients, output,
    );
    let removed = site.run(&master, &["rm", "-f", &snapshot], "");
    let manifest = sent?;
    removed?;
    Ok(manifest)
}

/// As [`take`], of what was kept before the last change. etcd need not answer.
///
/// # Errors
/// As [`take`], or if nothing was kept.
pub fn take_kept(
    site: &Site<'_>,
    cluster: String,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
) -> Result<Manifest> {
    let mut kept: Vec<(Manifest, &str)> = Vec::new();
    for master in site.masters() {
        if let Ok(text) = site.run(master, &["cat", &described(KEPT)], "") {
            kept.push((serde_json::from_str(&text).context(KEPT)?, master));
        }
    }
    let newest = kept.into_iter().max_by(|a, b| a.0.taken.cmp(&b.0.taken));
    let (manifest, master) =
        newest.context("no master has kept a snapshot: nothing was changed that would need one")?;
    send(site, master, KEPT, cluster, manifest, recipients, output)
}

/// Keeps a snapshot on a master's own disk, beside etcd's data, in place of the one before.
///
/// # Errors
/// etcd does not answer there, or the disk is full.
pub fn keep(site: &Site<'_>, master: &str) -> Result<()> {
    let new = format!("{KEPT}.new");
    site.run(master, &["rm", "-f", &new], "")?;
    let manifest = save(site, master, &new)?;
    // Without its description the old one is none, and the new one not yet.
    site.run(master, &["rm", "-f", &described(KEPT)], "")?;
    site.run(master, &["mv", &new, KEPT], "")?;
    let description = NewFile {
        path: described(KEPT),
        mode: 0o600,
        owner: None,
        source: Source::Text(serde_json::to_string(&manifest)?),
    };
    site.write(master, vec![description])
}

fn described(snapshot: &str) -> String {
    format!("{snapshot}.json")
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
        "no master gives a snapshot of etcd:\n  {}",
        reasons.join("\n  ")
    )
}

/// Has a master save one, and says what is in it.
fn save(site: &Site<'_>, master: &str, snapshot: &str) -> Result<Manifest> {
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
    site.etcdctl(master, &["snapshot", "save", snapshot])?;
    let tool = snapshot_tool(site, master)?;
    let status = [&tool, "snapshot", "status", snapshot, "-w", "json"];
    let status = site.run(master, &status, "")?;
    let Status { revision } = serde_json::from_str(&status).context("the snapshot's status")?;
    let at = format!("--rev={revision}");
    let count = counted(&site.etcdctl(master, &[&COUNT[..], &[&at]].concat())?)?;
    let sum = site.run(master, &["sha256sum", snapshot], "")?;
    let size = site.run(master, &["stat", "--format=%s", snapshot], "")?;
    Ok(Manifest {
        format: archive::FORMAT,
        cluster: site.spec.name.clone(),
        taken,
        kubernetes: running_version(site, master).to_string(),
        revision,
        keys: count,
        bytes: size.trim().parse().context("the snapshot's size")?,
        sha256: sum.split(' ').next().unwrap_or_default().to_owned(),
    })
}

/// Before an upgrade it is not the file's.
fn running_version(site: &Site<'_>, master: &str) -> Version {
    let line = admin::kubectl(&admin::VERSION);
    let line: Vec<&str> = line.iter().map(String::as_str).collect();
    let answer = site.run(master, &line, "").ok();
    answer
        .and_then(|it| admin::version(&it))
        .unwrap_or(site.spec.version)
}

fn send(
    site: &Site<'_>,
    master: &str,
    snapshot: &str,
    cluster: String,
    manifest: Manifest,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
) -> Result<Manifest> {
    let mut keys = BTreeMap::new();
    for shared in Shared::ALL {
        let path = layout::shared(shared).to_owned();
        let Answer::Text(text) = site.call(master, Request::Read(path))? else {
            bail!("{master} does not say what its keys are");
        };
        keys.insert(shared, Zeroizing::new(text));
    }
    let backup = Backup {
        manifest,
        cluster,
        keys,
    };
    let pieces = Pieces {
        site,
        master,
        path: snapshot,
        offset: 0,
        piece: Cursor::default(),
    };
    archive::write(output, recipients, &backup, pieces)?;
    Ok(backup.manifest)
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
        let piece = Request::Piece {
            path: self.path.to_owned(),
            offset: self.offset,
        };
        let Answer::Text(text) = self.site.call(self.master, piece)? else {
            bail!("{} does not say what {} holds", self.master, self.path);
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
