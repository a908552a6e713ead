//! The restic repository of the platform's scheduled backups.
//!
//! A snapshot has what a backup file has, at the paths where it was staged.

use std::fs;
use std::path::Path;
use std::time::Duration;

use agent::sha256;
use anyhow::{Context as _, Result, bail, ensure};
use config::platform::OffsiteBackups;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::Header;
use crate::backup::restic::{self, Restic};
use crate::host::environment::CancelToken;
use crate::host::remote::Pipe;
use crate::model::bundle::Bundle;
use crate::model::input::read_as;
use crate::model::plan::action::OffsiteRepository;

/// Has the header, and what [`SNAPSHOT`](agent::edge::SNAPSHOT) has for a backup file.
pub(crate) const STAGE: &str = "/var/lib/gatehouse/offsite";
pub(crate) const HEADER: &str = "/var/lib/gatehouse/offsite/header.json";
/// The clusters' backups as of one moment.
pub(crate) const FROZEN: &str = "/var/lib/gatehouse/backups/.frozen";
const MIN_PASSWORD_CHARS: usize = 16;
/// Each backup reads this part of the repository again.
const CHECK_PARTS: u64 = 24;

pub(crate) struct Repository(Restic);

/// One scheduled backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// What `restore` takes.
    #[serde(rename(deserialize = "short_id"))]
    pub id: String,
    /// When it was taken.
    pub time: String,
}

/// Reads the files that the section names.
pub(crate) fn check(config: &OffsiteBackups) -> Result<()> {
    config.s3.as_ref().map(restic::credentials).transpose()?;
    password(&config.password_file).map(drop)
}

fn password(file: &Path) -> Result<Zeroizing<String>> {
    let password = read_as(file, |text, _| {
        Ok(Zeroizing::new(
            text.trim_start_matches('\u{feff}').trim().to_owned(),
        ))
    })?;
    ensure!(
        password.chars().count() >= MIN_PASSWORD_CHARS && !password.contains('\n'),
        "{}: the password must be one line of at least {MIN_PASSWORD_CHARS} characters: generate one with `openssl rand -hex 24`",
        file.display()
    );
    Ok(password)
}

impl Repository {
    pub(crate) fn open(place: &OffsiteRepository, cancel: &CancelToken) -> Result<Self> {
        let (config, password) = (&place.config, password(&place.config.password_file)?);
        // restic cannot replace a repository's key, so another password gets another repository. Three bytes do not help to guess it.
        let name = format!("{}-{:.6}", place.zone, sha256::of(&*password));
        let repository = match (&config.s3, &config.directory) {
            (Some(s3), _) => format!("s3:{}/{name}", s3.url).into(),
            (None, Some(directory)) => {
                fs::read_dir(directory)
                    .with_context(|| format!("cannot read {}: mount it", directory.display()))?;
                std::path::absolute(directory)?.join(name)
            }
            (None, None) => bail!("`backups` needs `s3` or `directory`"),
        };
        let bundle = place.bundle.as_deref().map(Bundle::open).transpose()?;
        Restic::at(
            repository,
            config.s3.clone(),
            password,
            bundle.as_ref(),
            cancel,
        )
        .map(Self)
    }

    /// Oldest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<Snapshot>> {
        ensure!(
            self.0.probe()?,
            "there is no off-site backup of this zone with this password: check `backups`"
        );
        restic::summary(&self.0.run(&["snapshots", "--no-lock", "--json"])?)
    }

    pub(super) fn header(&self, id: &str) -> Result<Header> {
        let text = Zeroizing::new(self.0.run(&["dump", "--no-lock", "--", id, HEADER])?);
        Header::parse(text.as_bytes())
            .with_context(|| format!("the backup {id} is from a newer provisioner"))
    }

    /// Its output is a tar archive.
    pub(super) fn archive(&self, id: &str) -> Result<Pipe> {
        let mut pipe = self
            .0
            .start(&["dump", "--no-lock", "--archive=tar", "--", id, "/"])?;
        pipe.close_input();
        Ok(pipe)
    }

    /// Stores these paths, verifies the repository, and deletes the backups that have expired. `turn` selects the data to read.
    pub(crate) fn add(
        &self,
        paths: &[&str],
        excluded: &[String],
        keep: Duration,
        turn: u64,
    ) -> Result<()> {
        if !self.0.probe()? {
            self.0.init()?;
        }
        self.0.run(&["unlock"])?;
        // Every host has the same files, with other inodes.
        let mut backup = vec![
            "backup",
            "--json",
            "--host=platform",
            "--group-by=host",
            "--ignore-inode",
            "--ignore-ctime",
        ];
        backup.extend(excluded.iter().flat_map(|it| ["--exclude", it]));
        backup.extend(paths);
        let stored: restic::Stored = restic::summary(&self.0.run(&backup)?)?;
        self.header(&stored.snapshot_id)?;
        if let Some(packs) = self
            .0
            .find_damage(Some((turn % CHECK_PARTS + 1, CHECK_PARTS)))?
        {
            // The next backup stores again what is dropped here.
            self.0.repair(&packs)?;
            bail!("the repository was damaged, and earlier backups may be lost: check its storage");
        }
        let daily = format!("--keep-within-daily={}h", keep.as_secs().div_ceil(3600));
        let forget = [
            "forget",
            "--group-by=host",
            "--keep-within=24h",
            &daily,
            "--prune",
        ];
        self.0.run(&forget).map(drop)
    }
}
