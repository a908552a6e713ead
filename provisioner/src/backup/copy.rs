//! The second copy of a master's scheduled backups, which [`agent::backup_copy`] stores on another host of the cluster.
//!
//! Backup files and restic's files are encrypted and never change, so they travel as they are, under the SHA-256 of their paths.
//! Everything else, such as the records that name the claims, is in the manifest: a line of JSON and a tar archive, encrypted to the
//! backups' recipients. A worker has neither their private nor their public keys, so it can withhold a copy, but not read or forge one.

pub(crate) mod fetch;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Seek as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use age::{Encryptor, Recipient};
use agent::backup_copy::{self, OfferedFile};
use agent::sha256;
use anyhow::{Context as _, Result, anyhow};
use serde::{Deserialize, Serialize};

use super::destination;
use crate::model::untrusted;
use crate::volumes::model::catalog::VolumeBackup;

/// The file in a master's backup directory that has the ID of its copy.
const ID_FILE: &str = "copy-id";
const ID_CHARS: usize = 16;

/// The first line of a manifest.
#[derive(Default, Serialize, Deserialize)]
struct CopyHeader {
    cluster: String,
    /// When the newest of `files` was written, in seconds since 1970.
    modified: i64,
    /// The paths and sizes of the files that are stored beside the manifest.
    files: Vec<(PathBuf, u64)>,
}

/// Sends what is new in a master's backup directory, if that has any backup of the cluster.
pub(crate) fn send<C: Read + Write>(
    directory: &Path,
    cluster: &str,
    recipients: &[Box<dyn Recipient + Send>],
    connect: impl FnOnce() -> Result<C>,
) -> Result<()> {
    if !fs::exists(directory)? {
        return Ok(());
    }
    // A slow receiver must not hold up the backups, so the lock covers only the manifest. If a file expires before it is sent,
    // the next run continues.
    let lock = lock_volumes(directory, cluster)?;
    let (header, enclosed) =
        list(directory, cluster).with_context(|| format!("cannot read {}", directory.display()))?;
    if header.files.is_empty() {
        return Ok(());
    }
    let manifest = write_manifest(directory, &header, &enclosed, recipients)?;
    drop(lock);
    let offer = |(path, bytes): (PathBuf, u64)| OfferedFile {
        name: stored_name(&path),
        bytes,
        path: directory.join(path),
    };
    let (id, files) = (
        id(directory)?,
        Vec::from_iter(header.files.into_iter().map(offer)),
    );
    backup_copy::send(connect()?, &id, &files, manifest)
        .map_err(|error| anyhow!(untrusted::line(&format!("{error:#}"))))
}

fn stored_name(path: &Path) -> String {
    sha256::of(path.as_os_str().as_encoded_bytes())
}

/// Waits for a running backup of the volumes.
fn lock_volumes(directory: &Path, cluster: &str) -> io::Result<Option<File>> {
    match File::open(VolumeBackup::directory_in(directory, cluster).join("backups/lock")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => {
            let file = file?;
            file.lock()?;
            Ok(Some(file))
        }
    }
}

/// The header, and the files and directories that go into the manifest.
fn list(directory: &Path, cluster: &str) -> io::Result<(CopyHeader, Vec<PathBuf>)> {
    let volumes = VolumeBackup::directory_in(Path::new(""), cluster);
    let mut header = CopyHeader {
        cluster: cluster.to_owned(),
        ..CopyHeader::default()
    };
    let (mut pending, mut enclosed) = (vec![PathBuf::new()], Vec::new());
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(directory.join(&parent))? {
            let entry = entry?;
            let (path, name) = (parent.join(entry.file_name()), entry.file_name());
            let name = name.to_string_lossy();
            let is_backup_file = destination::is_of(cluster, &name);
            // A restic lock in the copy would block its restore.
            if !is_backup_file && !path.starts_with(&volumes) || parent.ends_with("locks") {
                continue;
            }
            let metadata = entry.metadata()?;
            let is_restic_file = name.len() == 64 && backup_copy::is_name(&name);
            if metadata.is_dir() {
                pending.push(path.clone());
                enclosed.push(path);
            } else if is_backup_file || is_restic_file {
                header.modified = header.modified.max(metadata.mtime());
                header.files.push((path, metadata.len()));
            } else if metadata.is_file() {
                enclosed.push(path);
            }
        }
    }
    Ok((header, enclosed))
}

fn write_manifest(
    directory: &Path,
    header: &CopyHeader,
    enclosed: &[PathBuf],
    recipients: &[Box<dyn Recipient + Send>],
) -> Result<File> {
    let encryptor =
        Encryptor::with_recipients(recipients.iter().map(|it| &**it as &dyn Recipient))?;
    let mut output = encryptor.wrap_output(BufWriter::new(tempfile::tempfile_in(directory)?))?;
    serde_json::to_writer(&mut output, header)?;
    output.write_all(b"\n")?;
    let mut archive = tar::Builder::new(output);
    archive.sparse(false);
    for path in enclosed {
        archive
            .append_path_with_name(directory.join(path), path)
            .with_context(|| format!("cannot read {}", directory.join(path).display()))?;
    }
    let mut file = archive.into_inner()?.finish()?.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// It is lost with the directory, so that an empty master never replaces the copy of a lost one.
fn id(directory: &Path) -> Result<String> {
    let file = directory.join(ID_FILE);
    if let Some(id) = fs::read_to_string(&file)
        .ok()
        .filter(|it| backup_copy::is_name(it))
    {
        return Ok(id);
    }
    let mut random = [0; ID_CHARS];
    aws_lc_rs::rand::fill(&mut random)
        .ok()
        .context("cannot generate random bytes")?;
    let id = format!("{:.ID_CHARS$}", sha256::of(random));
    destination::file(&file, |output| Ok(output.write_all(id.as_bytes())?))?;
    Ok(id)
}
