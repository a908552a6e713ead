//! A restic repository. restic runs on this machine, so no worker has the repository's address, password or credentials.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{self, PathBuf};
use std::process::Command;

use agent::layout;
use anyhow::{Context as _, Result, ensure};
use config::cluster::{ClusterSpec, S3};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use zeroize::Zeroizing;

use crate::host::environment::CancelToken;
use crate::host::remote::Pipe;
use crate::model::bundle::Bundle;
use crate::model::catalog::{Entry, VolumeBackup};

/// The one file of a snapshot: a tar archive, or a stream of `btrfs send`.
const ARCHIVE: &str = "/volume.tar";
const STREAM: &str = "/volume.btrfs";
/// restic's exit code, since 0.17, if the repository does not exist.
const NO_REPOSITORY: i32 = 10;
/// What restic may need of this process's environment. Other variables could select other credentials.
const INHERITED: [&str; 7] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "AWS_DEFAULT_REGION",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GOMAXPROCS",
];

pub(crate) struct Restic {
    binary: PathBuf,
    scratch: TempDir,
    repository: PathBuf,
    password: Zeroizing<String>,
    s3: Option<S3>,
    quota: u64,
    cancel: CancelToken,
}

/// restic's summary of a new snapshot.
#[derive(Deserialize)]
pub(super) struct Stored {
    pub snapshot_id: String,
    pub data_added_packed: u64,
}

impl Restic {
    /// Without a bundle, it uses the binary that is installed on a master.
    pub(crate) fn new(
        backup: &VolumeBackup,
        spec: &ClusterSpec,
        bundle: Option<&Bundle>,
        cancel: &CancelToken,
    ) -> Result<Self> {
        let (scratch, binary) = install(bundle)?;
        let name = &backup.catalog.repository;
        let (repository, s3) = match &backup.catalog.s3 {
            Some(url) => {
                let s3 = spec.volume_backups.s3.clone().with_context(|| {
                    format!("the volumes are in {url}: set `volume_backups.s3`")
                })?;
                (format!("s3:{url}/{}/{name}", spec.name).into(), Some(s3))
            }
            None => (path::absolute(backup.directory.join(name))?, None),
        };
        Ok(Self {
            binary,
            scratch,
            repository,
            password: backup.password.clone(),
            s3,
            quota: spec.volume_backups.quota,
            cancel: cancel.clone(),
        })
    }

    /// A backup's repository, without its cluster file.
    pub(crate) fn local(
        backup: &VolumeBackup,
        bundle: &Bundle,
        cancel: &CancelToken,
    ) -> Result<Self> {
        if let Some(url) = &backup.catalog.s3 {
            anyhow::bail!(
                "the volumes are in {url}: use --file with a cluster file that has `volume_backups.s3`"
            );
        }
        let repository = path::absolute(backup.directory.join(&backup.catalog.repository))?;
        Self::at(
            repository,
            None,
            backup.password.clone(),
            Some(bundle),
            cancel,
        )
    }

    /// A repository that is not a cluster's: a directory, or a path in a bucket.
    pub(super) fn at(
        repository: PathBuf,
        s3: Option<S3>,
        password: Zeroizing<String>,
        bundle: Option<&Bundle>,
        cancel: &CancelToken,
    ) -> Result<Self> {
        let (scratch, binary) = install(bundle)?;
        // It only sets the time limits.
        let (quota, cancel) = (10 << 40, cancel.clone());
        Ok(Self {
            binary,
            scratch,
            repository,
            password,
            s3,
            quota,
            cancel,
        })
    }

    /// The size of a local repository's data files. Unlike restic, it takes no time to derive a key.
    pub(super) fn pack_bytes(&self) -> Option<u64> {
        let directories = fs::read_dir(self.repository.join("data"))
            .ok()
            .filter(|_| self.s3.is_none())?;
        let packs = directories
            .flatten()
            .flat_map(|it| fs::read_dir(it.path()))
            .flatten();
        Some(
            packs
                .filter_map(|it| Some(it.ok()?.metadata().ok()?.len()))
                .sum(),
        )
    }

    /// The IDs of all snapshots. `None` if the repository does not exist.
    pub(super) fn snapshots(&self) -> Result<Option<BTreeSet<String>>> {
        let mut pipe = self.start(&["list", "snapshots", "--no-lock"])?;
        match output(&mut pipe) {
            Err(_) if pipe.exit_code()? == Some(NO_REPOSITORY) => Ok(None),
            result => Ok(Some(
                pipe.finish(result)?.lines().map(str::to_owned).collect(),
            )),
        }
    }

    /// Checks that these snapshots exist.
    pub(crate) fn require<'a>(&self, entries: impl IntoIterator<Item = &'a Entry>) -> Result<()> {
        let place = self.repository.display();
        let found = self.snapshots()?.with_context(|| {
            format!("the volumes' data is not at {place}: put it there, or use --volume-directory")
        })?;
        for entry in entries {
            ensure!(
                entry.parts().iter().all(|it| found.contains(it.0)),
                "{place} no longer has the data of {}: use a newer backup, or --newest-volumes",
                entry.source.claim
            );
        }
        Ok(())
    }

    /// Checks the repository's structure, and reads the `n`th of `parts` parts of its data. `Some`: it is damaged, with these packs.
    pub(super) fn find_damage(&self, subset: Option<(u64, u64)>) -> Result<Option<Vec<String>>> {
        #[derive(Deserialize)]
        struct Summary {
            broken_packs: Option<Vec<String>>,
        }
        let subset = subset.map(|(n, parts)| format!("--read-data-subset={n}/{parts}"));
        let arguments = ["check", "--no-lock", "--json"]
            .into_iter()
            .chain(subset.as_deref());
        let mut pipe = self.start(&Vec::from_iter(arguments))?;
        pipe.allow(self.quota);
        pipe.close_input();
        let text = io::read_to_string(&mut pipe)?;
        let result = match pipe.exit_code()? {
            Some(0) => Ok(None),
            // restic 0.17 prints no summary.
            Some(1) => Ok(Some(
                summary::<Summary>(&text)
                    .ok()
                    .and_then(|it| it.broken_packs)
                    .unwrap_or_default(),
            )),
            _ => Err(anyhow::anyhow!("restic failed")),
        };
        pipe.finish(result)
    }

    /// Drops what cannot be read, so that no new snapshot refers to it. A snapshot that needed it gets another ID.
    pub(super) fn repair(&self, packs: &[String]) -> Result<()> {
        self.run(&["unlock"])?;
        self.run(&["repair", "index"])?;
        if !packs.is_empty() {
            self.run(&Vec::from_iter(
                ["repair", "packs"]
                    .into_iter()
                    .chain(packs.iter().map(String::as_str)),
            ))?;
        }
        self.run(&["repair", "snapshots", "--forget"]).map(drop)
    }

    pub(super) fn init(&self) -> Result<()> {
        self.run(&["init"]).map(drop)
    }

    /// The bytes that these snapshots take together.
    pub(super) fn size(&self, snapshots: &BTreeSet<&str>) -> Result<u64> {
        #[derive(Deserialize)]
        struct Stats {
            total_size: u64,
        }
        if snapshots.is_empty() {
            return Ok(0);
        }
        let arguments = ["stats", "--no-lock", "--json", "--mode=raw-data"].into_iter();
        let output = self.run(&Vec::from_iter(
            arguments.chain(snapshots.iter().map(|it| short(it))),
        ))?;
        Ok(summary::<Stats>(&output)?.total_size)
    }

    /// Deletes these snapshots, and all data that no snapshot needs.
    pub(super) fn prune(&self, snapshots: &BTreeSet<String>) -> Result<()> {
        // Only stale locks, as a killed run leaves them.
        self.run(&["unlock"])?;
        if !snapshots.is_empty() {
            self.run(&Vec::from_iter(
                ["forget"]
                    .into_iter()
                    .chain(snapshots.iter().map(|it| short(it))),
            ))?;
        }
        self.run(&["prune"]).map(drop)
    }

    /// Deletes all snapshots.
    pub(crate) fn clear(&self) -> Result<()> {
        self.snapshots()?.map_or(Ok(()), |it| self.prune(&it))
    }

    /// Makes a snapshot of what `produce` writes, unless that fails.
    pub(super) fn store<T>(
        &self,
        tag: &str,
        is_stream: bool,
        produce: impl FnOnce(&mut dyn Write) -> Result<T>,
    ) -> Result<(T, Stored)> {
        let mut pipe = self.start(&[
            "backup",
            "--json",
            "--force",
            "--stdin",
            "--stdin-filename",
            file(is_stream),
            &format!("--tag={tag}"),
        ])?;
        let result =
            produce(&mut pipe).and_then(|value| Ok((value, summary(&output(&mut pipe)?)?)));
        pipe.finish(result)
    }

    /// Passes the file of one of an entry's snapshots to `consume`, which must read all of it.
    pub(crate) fn read(
        &self,
        entry: &Entry,
        snapshot: &str,
        consume: impl FnOnce(&mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        let mut pipe = self.start(&[
            "dump",
            "--no-lock",
            "--",
            snapshot,
            file(!entry.links.is_empty()),
        ])?;
        consume(&mut pipe)?;
        let result = output(&mut pipe).map(drop);
        pipe.finish(result)
    }

    /// Reads all of an entry's snapshots, and compares them with what the worker sent.
    pub(crate) fn verify(&self, entry: &Entry) -> Result<()> {
        entry
            .parts()
            .into_iter()
            .try_for_each(|it| self.verify_part(entry, it))
    }

    pub(super) fn verify_part(
        &self,
        entry: &Entry,
        (snapshot, digest): (&str, &str),
    ) -> Result<()> {
        let mut hasher = blake3::Hasher::new();
        self.read(entry, snapshot, |it| {
            Ok(hasher.update_reader(it).map(drop)?)
        })?;
        ensure!(
            hasher.finalize().to_string() == digest,
            "the data does not match its checksum"
        );
        Ok(())
    }

    pub(super) fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut pipe = self.start(arguments)?;
        // A prune may rewrite much of the repository.
        pipe.allow(self.quota / 10);
        let result = output(&mut pipe);
        pipe.finish(result)
    }

    /// Whether the repository exists. restic itself would retry a wrong address or bucket for 15 minutes.
    pub(super) fn probe(&self) -> Result<bool> {
        let mut command = Command::new("timeout");
        command.arg("60").arg(&self.binary);
        let mut pipe = self.start_with(command, &["cat", "config", "--no-lock"])?;
        match output(&mut pipe) {
            Err(_) if pipe.exit_code()? == Some(NO_REPOSITORY) => Ok(false),
            result => pipe
                .finish(result)
                .map(|_| true)
                .map_err(|it| anyhow::anyhow!(first_cause(&format!("{it:#}")))),
        }
        .with_context(|| format!("cannot open {}", self.repository.display()))
    }

    pub(super) fn start(&self, arguments: &[&str]) -> Result<Pipe> {
        self.start_with(Command::new(&self.binary), arguments)
    }

    fn start_with(&self, mut command: Command, arguments: &[&str]) -> Result<Pipe> {
        command
            .args(["--quiet", "--no-cache", "--retry-lock=1m"])
            .args(arguments)
            .env_clear()
            .envs(
                std::env::vars_os()
                    .filter(|(name, _)| INHERITED.iter().any(|it| name.eq_ignore_ascii_case(it))),
            )
            // `repair packs` saves copies there.
            .current_dir(self.scratch.path())
            .env("TMPDIR", self.scratch.path())
            .env("RESTIC_REPOSITORY", &self.repository)
            .env("RESTIC_PASSWORD", &*self.password);
        if let Some(s3) = &self.s3 {
            command.envs(credentials(s3)?).envs(
                s3.ca
                    .as_ref()
                    .map(path::absolute)
                    .transpose()?
                    .map(|it| ("RESTIC_CACERT", it)),
            );
        }
        Pipe::start(command, &self.cancel)
    }
}

/// A scratch directory, and the binary.
fn install(bundle: Option<&Bundle>) -> Result<(TempDir, PathBuf)> {
    let scratch = TempDir::with_prefix("gatehouse-")?;
    let Some(bundle) = bundle else {
        return Ok((scratch, layout::program("restic").into()));
    };
    let binary = scratch.path().join("restic");
    let item = bundle
        .item("restic")
        .context("the bundle lacks restic: create a bundle with this version")?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o700)
        .open(&binary)?;
    io::copy(&mut bundle.reader(item)?, &mut file)?;
    Ok((scratch, binary))
}

/// Reads a bucket's credentials file, as environment variables. Given only the path, restic would ignore an invalid file and look
/// for credentials at a cloud's metadata address.
pub(crate) fn credentials(s3: &S3) -> Result<Vec<(&'static str, String)>> {
    let text = crate::model::input::read_as(&s3.credentials, |text, _| {
        Ok(Zeroizing::new(text.to_owned()))
    })?;
    parse_credentials(&text).with_context(|| {
        format!(
            "{} needs aws_access_key_id and aws_secret_access_key in its [default] profile",
            s3.credentials.display()
        )
    })
}

fn parse_credentials(text: &str) -> Option<Vec<(&'static str, String)>> {
    let lines = || text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let start = lines()
        .position(|it| it == "[default]")
        .map_or(0, |it| it + 1);
    let variable = |name: &'static str| {
        let mut pairs = lines()
            .skip(start)
            .take_while(|it| !it.starts_with('['))
            .filter_map(|it| it.split_once('='));
        let value = pairs
            .find(|it| it.0.trim().eq_ignore_ascii_case(name))?
            .1
            .trim()
            .trim_matches(['"', '\'']);
        (!value.is_empty()).then(|| (name, value.to_owned()))
    };
    let required = [
        variable("AWS_ACCESS_KEY_ID")?,
        variable("AWS_SECRET_ACCESS_KEY")?,
    ];
    Some(
        required
            .into_iter()
            .chain(variable("AWS_SESSION_TOKEN"))
            .collect(),
    )
}

fn file(is_stream: bool) -> &'static str {
    if is_stream { STREAM } else { ARCHIVE }
}

/// A unique prefix of an ID. The IDs of 500 volumes' snapshots then fit on a command line.
fn short(snapshot: &str) -> &str {
    snapshot.get(..12).unwrap_or(snapshot)
}

fn output(pipe: &mut Pipe) -> Result<String> {
    pipe.close_input();
    let text = io::read_to_string(&mut *pipe)?;
    ensure!(pipe.exit_code()? == Some(0), "restic failed");
    Ok(text)
}

pub(super) fn summary<T: DeserializeOwned>(output: &str) -> Result<T> {
    serde_json::from_str(output.lines().last().unwrap_or_default())
        .context("cannot parse restic's summary: use restic 0.17 or newer")
}

/// restic logs every retry, and then guesses at a missing repository.
fn first_cause(log: &str) -> String {
    let line = log.lines().find(|it| it.contains("retrying after"));
    let cause = line.and_then(|it| Some(it.split_once("retrying after")?.1.split_once(": ")?.1));
    cause.unwrap_or(log).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_profile_is_used() {
        let other = "[other]\naws_access_key_id = x\naws_secret_access_key = y\n";
        for text in [
            &format!(
                "\u{feff}{other}[default]\r\naws_secret_access_key = b=\r\naws_access_key_id=a"
            ),
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY='b='",
        ] {
            assert_eq!(
                Vec::from_iter(parse_credentials(text).unwrap().into_iter().map(|it| it.1)),
                ["a", "b="]
            );
        }
        assert_eq!(parse_credentials(&format!("[default]\n{other}")), None);
    }
}
