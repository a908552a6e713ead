//! Stores the second copy of a master's scheduled backups. This host may be a tenant's, so it gets only ciphertext, under names that
//! reveal nothing, and never connects to the master.
//!
//! A copy is the directory `ID` with a `manifest` and `files/NAME`. A file never changes once it is stored, so later damage on the
//! master does not spread. The manifest is replaced only when all its files are stored, and other files are deleted only after that,
//! so an interrupted transfer leaves the previous copy whole. A master with a new disk has a new ID, and replaces no earlier copy.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use daemon::files::Replacement;
use deletion::{Asset, Deletion, Expiry, Reason};
use serde::{Deserialize, Serialize};

use crate::admin_tls;
use crate::storage::stream;

/// The server's unit.
pub const UNIT: &str = "gatehouse-backup-copy-server.service";
/// The stem of its certificate.
pub const IDENTITY: &str = "/etc/gatehouse/pki/backup-copy";
/// Where it keeps the copies. They stay when the cluster goes: they may be all that is left.
pub const DIRECTORY: &str = "/var/backups/gatehouse-copies";
/// The file of a copy that describes the others.
pub const MANIFEST: &str = "manifest";
/// The subdirectory with those.
pub const FILES: &str = "files";

/// An offer must fit into one result of [`stream`].
const FILES_PER_OFFER: usize = 1000;
/// How long the copy of a master that has gone silent outlasts that of another.
const RETENTION: Duration = Duration::from_hours(30 * 24);
/// kubelet evicts pods when less than 1 GiB is free.
const RESERVED_GIB: u64 = 4;

/// The server's arguments.
#[derive(Debug, Args)]
pub struct CopyServerArgs {
    /// The address to listen on
    #[arg(long)]
    listen: SocketAddr,
}

/// A file on the master that never changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OfferedFile {
    /// Its name in the copy: a SHA-256 in hexadecimal.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Where the master has it.
    #[serde(skip)]
    pub path: PathBuf,
}

/// What the master sends after its ID.
#[derive(Serialize, Deserialize)]
enum Message {
    /// The response has the positions of the missing files, and their data follows.
    Offer(Vec<OfferedFile>),
    /// The manifest follows, and the response ends the transfer.
    Commit,
}

/// Serves one master at a time, for ever.
pub(crate) fn run(args: &CopyServerArgs) -> Result<()> {
    let listener = TcpListener::bind(args.listen)
        .with_context(|| format!("cannot listen on {}", args.listen))?;
    for socket in listener.incoming().flatten() {
        let result = admin_tls::accept(socket, IDENTITY)
            .and_then(|tls| receive(tls, DIRECTORY.as_ref(), spare_bytes));
        if let Err(error) = result {
            tracing::warn!(error = format!("{error:#}"), "a copy of the backups failed");
        }
    }
    Ok(())
}

/// Whether a text can be the ID of a copy, or the name of one of its files.
#[must_use]
pub fn is_name(text: &str) -> bool {
    (16..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// On the master: brings the copy with this ID up to date.
///
/// # Errors
/// If a file cannot be read, or the server fails. The server chooses the text of its own errors.
pub fn send(
    connection: impl Read + Write,
    id: &str,
    files: &[OfferedFile],
    mut manifest: impl Read,
) -> Result<()> {
    let mut connection = BufReader::new(connection);
    stream::write_result(connection.get_mut(), Ok(id))?;
    for offer in files.chunks(FILES_PER_OFFER) {
        stream::write_result(connection.get_mut(), Ok(Message::Offer(offer.to_vec())))?;
        let missing: BTreeSet<usize> = stream::read_result(&mut connection)?;
        for position in missing {
            let path = &offer.get(position).context("invalid response")?.path;
            let file =
                File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            stream::send(connection.get_mut(), None, |output| {
                stream::copy(file, output, |_| Ok(())).map(drop)
            })?;
        }
    }
    stream::write_result(connection.get_mut(), Ok(Message::Commit))?;
    stream::send(connection.get_mut(), None, |output| {
        Ok(io::copy(&mut manifest, output).map(drop)?)
    })?;
    stream::read_result(connection)
}

/// Serves one [`send`], and tells the master of a failure. `spare_bytes` returns how much more a directory may take.
///
/// # Errors
/// If the transfer is incomplete, or the disk has no room for it.
pub fn receive(
    connection: impl Read + Write,
    directory: &Path,
    spare_bytes: fn(&Path) -> Result<u64>,
) -> Result<()> {
    let mut connection = BufReader::new(connection);
    let result = update(&mut connection, directory, spare_bytes);
    let response = result
        .as_ref()
        .map_err(|error| anyhow::anyhow!("{error:#}"));
    let sent = stream::write_result(connection.get_mut(), response);
    result.and(sent)
}

fn update(
    connection: &mut BufReader<impl Read + Write>,
    directory: &Path,
    spare_bytes: fn(&Path) -> Result<u64>,
) -> Result<()> {
    let id: String = stream::read_result(&mut *connection)?;
    ensure!(is_name(&id), "the copy has an invalid ID");
    let copy = directory.join(id);
    let (files, mut needed) = (copy.join(FILES), BTreeSet::new());
    fs::create_dir_all(&files)?;
    while let Message::Offer(offer) = stream::read_result(&mut *connection)? {
        ensure!(
            offer.iter().all(|file| is_name(&file.name)),
            "a file has an invalid name"
        );
        let is_missing = |position: &usize| !files.join(&offer[*position].name).exists();
        let missing = Vec::from_iter((0..offer.len()).filter(is_missing));
        let bytes = missing
            .iter()
            .map(|it| offer[*it].bytes)
            .fold(0, u64::saturating_add);
        ensure!(
            bytes <= spare_bytes(directory)?,
            "the copy would leave less than {RESERVED_GIB} GiB of the disk with {DIRECTORY} free: free some space, or mount another disk there"
        );
        stream::write_result(connection.get_mut(), Ok(&missing))?;
        for position in missing {
            store(connection, &files.join(&offer[position].name))?;
        }
        needed.extend(offer.into_iter().map(|file| OsString::from(file.name)));
    }
    store(connection, &copy.join(MANIFEST))?;
    for entry in fs::read_dir(&files)? {
        let entry = entry?;
        if !needed.contains(&entry.file_name()) {
            let (file, reason) = (entry.path(), Reason::Expired(Expiry::Retention));
            Deletion::decide(Asset::BackupFile, file, reason)?.remove_file()?;
        }
    }
    expire(directory)
}

fn store(connection: &mut impl BufRead, file: &Path) -> Result<()> {
    let mut output = Replacement::begin(file, 0o600)?;
    stream::receive(connection, |input| {
        stream::copy(input, &mut output, |_| Ok(()))
    })?;
    Ok(output.finish()?)
}

/// Deletes the copies that no master has updated for long. One that is newer has just been stored.
fn expire(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // Each new manifest changes the time of its directory.
        let is_old = entry
            .metadata()?
            .modified()?
            .elapsed()
            .is_ok_and(|age| age > RETENTION);
        if is_old && entry.file_name().to_str().is_some_and(is_name) {
            let (copy, reason) = (entry.path(), Reason::Expired(Expiry::Retention));
            Deletion::decide(Asset::Repository, copy, reason)?.remove_directory()?;
        }
    }
    Ok(())
}

fn spare_bytes(directory: &Path) -> Result<u64> {
    let disk = nix::sys::statvfs::statvfs(directory)?;
    Ok((disk.blocks_available() * disk.fragment_size()).saturating_sub(RESERVED_GIB << 30))
}
