//! Finds the copies that a cluster's hosts have, and turns one into a backup directory again. Nothing that a host sends is believed
//! unless a manifest that the operator's key opens names it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

use agent::backup_copy::{self, DIRECTORY, FILES, MANIFEST};
use agent::storage::stream;
use anyhow::{Context as _, Result, anyhow, ensure};
use config::cluster::Host;
use tempfile::NamedTempFile;

use super::{CopyHeader, stored_name};
use crate::backup::{archive, destination};
use crate::host::environment::Environment;
use crate::host::remote::Pipe;

const MAX_MANIFEST_BYTES: u64 = 2 << 30;
/// A host has one copy for each master that it has served within a month.
const MAX_ENTRIES: usize = 200;
/// A file that was truncated on the master is larger in the copy than its manifest says.
const SURPLUS_BYTES: u64 = 8 << 30;

/// A copy that the operator's key opens.
#[derive(Debug)]
pub(crate) struct FoundCopy {
    pub id: String,
    /// When its newest backup or restore point was written, in seconds since 1970.
    pub modified: i64,
    /// The name of its newest backup file.
    pub backup: Option<PathBuf>,
}

/// The result for each copy on a host.
pub(crate) fn find(
    host: &Host,
    cluster: &str,
    identity: &Path,
    environment: &Environment<'_>,
) -> Result<Vec<Result<FoundCopy>>> {
    let arguments = [
        "--ignore-failed-read".to_owned(),
        format!("--exclude={FILES}"),
        format!(".{DIRECTORY}"),
    ];
    read_tar(host, &arguments, environment, |input| {
        list(input, cluster, identity)
    })
}

/// Writes a host's copy to a new directory.
pub(crate) fn fetch(
    host: &Host,
    id: &str,
    cluster: &str,
    identity: &Path,
    output: &Path,
    environment: &Environment<'_>,
) -> Result<FoundCopy> {
    let arguments = ["-C", &format!("{DIRECTORY}/{id}"), MANIFEST, FILES].map(str::to_owned);
    read_tar(host, &arguments, environment, |input| {
        unpack(input, id, cluster, identity, output)
    })
}

fn read_tar<T>(
    host: &Host,
    arguments: &[String],
    environment: &Environment<'_>,
    consume: impl FnOnce(&mut dyn Read) -> Result<T>,
) -> Result<T> {
    let transport = &environment.transport;
    // This installs the agent.
    let _connection = transport
        .connect(host, &environment.cancel)
        .map_err(|trouble| anyhow!("{trouble}"))?;
    let command = transport.agent_command(
        host,
        &[&["pack", "--"].map(str::to_owned), arguments].concat(),
    );
    let command = command.context("this transport cannot carry bulk data")?;
    let mut input = BufReader::new(Pipe::start(command, &environment.cancel)?);
    let result = stream::read_result(&mut input).and_then(|()| consume(&mut input));
    input.into_inner().finish(result)
}

/// `input` is a tar archive with a manifest in the directory of each copy.
pub(super) fn list(
    input: &mut dyn Read,
    cluster: &str,
    identity: &Path,
) -> Result<Vec<Result<FoundCopy>>> {
    let mut copies = Vec::new();
    let mut archive = tar::Archive::new(input.take(4 * MAX_MANIFEST_BYTES));
    // A raw reader does not load a long name, whose length the host chooses, into memory.
    for entry in archive.entries()?.raw(true).take(MAX_ENTRIES) {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        let id = path
            .parent()
            .and_then(Path::file_name)
            .and_then(|it| it.to_str());
        if let Some(id) = id.filter(|id| backup_copy::is_name(id) && path.ends_with(MANIFEST)) {
            let opened =
                open_manifest(entry, cluster, identity).with_context(|| format!("the copy {id}"));
            copies.push(opened.map(|(header, _)| describe(id, &header)));
        }
    }
    Ok(copies)
}

/// `input` is a tar archive with a copy's manifest, and then its files.
pub(super) fn unpack(
    input: &mut dyn Read,
    id: &str,
    cluster: &str,
    identity: &Path,
    output: &Path,
) -> Result<FoundCopy> {
    let mut archive = tar::Archive::new(input);
    let mut entries = archive.entries()?.raw(true);
    let (header, enclosed) = open_manifest(
        entries.next().context("the copy has no manifest")??,
        cluster,
        identity,
    )?;
    DirBuilder::new()
        .mode(0o700)
        .create(output)
        .with_context(|| format!("cannot create {}", output.display()))?;
    tar::Archive::new(enclosed).unpack(output)?;
    let mut missing = BTreeMap::from_iter(
        header
            .files
            .iter()
            .map(|(path, _)| (stored_name(path), path)),
    );
    let mut budget = header
        .files
        .iter()
        .map(|it| it.1)
        .fold(SURPLUS_BYTES, u64::saturating_add);
    for entry in entries {
        let mut entry = entry?;
        budget = budget
            .checked_sub(entry.size())
            .context("the copy has far more data than its manifest lists")?;
        let name = entry
            .path()?
            .file_name()
            .map(|it| it.to_string_lossy().into_owned());
        if let Some(path) = name.and_then(|name| missing.remove(&name)) {
            destination::file(&output.join(path), |file| {
                stream::copy(&mut entry, file, |_| Ok(()))
            })?;
        }
    }
    ensure!(
        missing.is_empty(),
        "the copy lacks {} of its {} files, and the others are in {}: if its master still runs, try again",
        missing.len(),
        header.files.len(),
        output.display()
    );
    fs::File::open(output)?.sync_all()?;
    Ok(describe(id, &header))
}

/// The header, and the archive after it.
fn open_manifest(
    input: impl Read,
    cluster: &str,
    identity: &Path,
) -> Result<(CopyHeader, Box<dyn Read>)> {
    let mut file = NamedTempFile::with_prefix("gatehouse-manifest-")?;
    io::copy(&mut input.take(MAX_MANIFEST_BYTES), &mut file)?;
    let mut plaintext = BufReader::new(archive::decrypt(file.path(), identity)?);
    let mut line = Vec::new();
    plaintext
        .read_until(b'\n', &mut line)
        .context("its manifest is damaged")?;
    let header: CopyHeader =
        serde_json::from_slice(&line).context("its manifest is from a newer provisioner")?;
    ensure!(
        header.cluster == cluster,
        "it is of the cluster {:?}",
        header.cluster
    );
    let mut components = header.files.iter().flat_map(|(path, _)| path.components());
    ensure!(
        components.all(|it| matches!(it, Component::Normal(_))),
        "its manifest has an invalid path"
    );
    Ok((header, Box::new(plaintext)))
}

fn describe(id: &str, header: &CopyHeader) -> FoundCopy {
    let paths = header.files.iter().map(|(path, _)| path);
    let backups = paths.filter(|path| {
        path.to_str()
            .is_some_and(|it| destination::is_of(&header.cluster, it))
    });
    FoundCopy {
        id: id.to_owned(),
        modified: header.modified,
        backup: backups.max().cloned(),
    }
}
