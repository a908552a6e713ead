//! The restic repository of the platform's scheduled backups.
//!
//! A snapshot has what a backup file has, at the paths where it was staged.

mod ledger;
mod origin;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use agent::sha256;
use anyhow::{Context as _, Result, bail, ensure};
use config::platform::OffsiteBackups;
use deletion::{Asset, Deletion, Expiry, Reason};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(crate) use self::ledger::Ledger;
pub(crate) use self::origin::Origin;
pub use self::origin::ScheduledBackup;
use self::origin::TaggedSnapshot;
use super::Header;
use crate::backup::restic::{self, Restic};
use crate::backup::store::{
    self, DataPart, Diagnosis, MAX_GENERATION_STEP, SnapshotStore as _, Stored,
};
use crate::host::environment::CancelToken;
use crate::host::remote::Pipe;
use crate::model::bundle::Bundle;
use crate::model::input::read_as;
use crate::model::plan::action::OffsiteRepository;
use crate::volumes::model::catalog::parse_time;

/// Has the header, and what [`SNAPSHOT`](agent::edge::SNAPSHOT) has for a backup file.
pub(crate) const STAGE: &str = "/var/lib/gatehouse/offsite";
pub(crate) const HEADER: &str = "/var/lib/gatehouse/offsite/header.json";
/// The clusters' backups as of one moment.
pub(crate) const FROZEN: &str = "/var/lib/gatehouse/backups/.frozen";
const MIN_PASSWORD_CHARS: usize = 16;
/// One part of the data is read each day. Stores bill for downloads, and some allow only the stored size in a month.
const CHECK_PARTS: u64 = 30;

/// All generations of the repository.
pub(crate) struct Repository(pub(crate) Restic);

/// The files of a new backup.
pub(crate) struct Content<'a> {
    pub paths: &'a [&'a str],
    pub excluded: &'a [String],
    /// The file among them that is read back.
    pub header: &'a str,
    pub origin: Origin,
    /// The number of clusters that are not deleted.
    pub clusters: usize,
}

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
    let password = read_as(file, |text, _| Ok(Zeroizing::new(text.trim().to_owned())))?;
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

    /// The generations that exist or cannot be opened, oldest first, each with its snapshots. A deleted one is empty or missing.
    fn generations(&self) -> Result<Vec<(Restic, Result<BTreeSet<String>>)>> {
        let mut found = Vec::new();
        let mut number = 0;
        let mut end = MAX_GENERATION_STEP;
        let mut has_failed = false;
        while number <= end {
            let restic = self.0.with_generation(number);
            let listed = restic.snapshots();
            // Two failures in a row are those of the store, and each takes a minute.
            if std::mem::replace(&mut has_failed, listed.is_err()) && listed.is_err() {
                break;
            }
            if let Some(listed) = listed.transpose() {
                found.push((restic, listed));
                end = number + MAX_GENERATION_STEP;
            }
            number += 1;
        }
        ensure!(
            !found.is_empty(),
            "there is no off-site backup of this zone with this password: check `backups`"
        );
        Ok(found)
    }

    /// Ordered by the platform's generation, then by time. It fails if the newest generation cannot be read, so that an old backup is never taken for the latest.
    pub(crate) fn backups(&self) -> Result<Vec<ScheduledBackup>> {
        let mut all = Vec::new();
        for (restic, listed) in self.generations()?.into_iter().rev() {
            let described = listed.and_then(|_| describe(&restic));
            match described {
                Err(_) if !all.is_empty() => {}
                described => all = [described?, all].concat(),
            }
        }
        let mut backups = Vec::from_iter(all.iter().map(TaggedSnapshot::to_backup));
        backups.sort_by_key(|backup| backup.generation.unwrap_or(0));
        Ok(backups)
    }

    /// The generation that has a backup.
    fn locate(&self, id: &str) -> Result<Restic> {
        let mut failure = None;
        for (restic, listed) in self.generations()?.into_iter().rev() {
            match listed {
                // restic's own word for the newest snapshot.
                Ok(ids) if id == "latest" && !ids.is_empty() && failure.is_none() => {
                    return Ok(restic);
                }
                Ok(ids) if ids.iter().any(|full| full.starts_with(id)) => return Ok(restic),
                listed => failure = listed.err().or(failure),
            }
        }
        Err(failure.unwrap_or_else(|| {
            anyhow::anyhow!("the store does not list the backup {id}: see `platform backup list`")
        }))
    }

    pub(super) fn header(&self, id: &str) -> Result<Header> {
        let text =
            Zeroizing::new(
                self.locate(id)?
                    .run(&["dump", "--no-lock", "--", id, HEADER])?,
            );
        Header::parse(text.as_bytes())
            .with_context(|| format!("the backup {id} is from a newer provisioner"))
    }

    /// Its output is a tar archive.
    pub(crate) fn archive(&self, id: &str) -> Result<Pipe> {
        let mut pipe =
            self.locate(id)?
                .start(&["dump", "--no-lock", "--archive=tar", "--", id, "/"])?;
        pipe.close_input();
        Ok(pipe)
    }

    /// Checks the repository, stores a backup, and deletes those that have expired. Returns the new backup's ID.
    ///
    /// The caller must keep the ledger after a failure too.
    pub(crate) fn add(
        &self,
        content: &Content<'_>,
        keep: Duration,
        ledger: &mut Ledger,
        now: u64,
    ) -> Result<String> {
        let location = self.0.location();
        if ledger.location != location {
            *ledger = Ledger {
                location,
                ..Ledger::default()
            };
        }
        self.examine(ledger, content.origin, keep, now)?;
        let restic = self.0.with_generation(ledger.generation);
        restic.run(&["unlock"])?;
        // Every host has the same files, with other inodes.
        let mut backup = vec![
            "backup",
            "--json",
            "--host=platform",
            "--group-by=host",
            "--ignore-inode",
            "--ignore-ctime",
        ];
        let tags = content.origin.tags(content.clusters);
        backup.extend(["--tag", &tags]);
        backup.extend(content.excluded.iter().flat_map(|it| ["--exclude", it]));
        backup.extend(content.paths);
        let id = restic::summary::<Stored>(&restic.run(&backup)?)?.snapshot_id;
        ledger.snapshots.insert(id.clone(), now);
        ledger.is_suspect = true;
        let returned =
            Zeroizing::new(restic.run(&["dump", "--no-lock", "--", &id, content.header])?);
        ensure!(
            *returned == fs::read_to_string(content.header)?,
            "the repository does not return what was stored: check its storage"
        );
        ledger.is_suspect = false;
        ledger.origin = content.origin;
        self.expire(ledger, keep, now)
            .context("the backup is stored, but the expired ones were not deleted")?;
        Ok(id)
    }

    /// Checks the current generation, and starts the next one if it is damaged.
    /// It fails before anything is written if a later platform uses the repository.
    fn examine(&self, ledger: &mut Ledger, origin: Origin, keep: Duration, now: u64) -> Result<()> {
        let mut restic = self.0.with_generation(ledger.generation);
        // After a restore or a crash, the ledger is older than the repository.
        while let Some(later) = self.later_generation(ledger.generation)? {
            ledger.start_generation(later, now);
            restic = self.0.with_generation(later);
        }
        let adopted = match unknown_snapshots(&restic, ledger) {
            Ok(unknown) => Ok(adopt_snapshots(&unknown, ledger, origin)?),
            Err(error) => Err(error),
        };
        let unchecked_generation = adopted.is_err().then_some(ledger.generation);
        let mut schedule = ledger.schedule;
        let due = schedule.advance(now, ledger::DAY_SECONDS, CHECK_PARTS);
        let parts = if ledger.is_suspect {
            vec![DataPart::ALL]
        } else {
            due
        };
        let needed = ledger.unexpired(keep);
        if let Err(error) = adopted.and_then(|()| restic.as_store().inspect(&needed, &parts)) {
            let diagnosis = store::diagnose(&restic, ledger.generation, &needed).map_err(|_| error);
            if let Diagnosis::Damaged { successor, cause } =
                diagnosis.context("cannot read the repository, and nothing was deleted")?
            {
                store::check_replacement_rate(&ledger.retired, now).context(cause)?;
                ledger.start_generation(successor, now);
            }
        }
        if unchecked_generation == Some(ledger.generation) {
            adopt_snapshots(&unknown_snapshots(&restic, ledger)?, ledger, origin)?;
        }
        ledger.schedule = schedule;
        Ok(())
    }

    fn later_generation(&self, current: u32) -> Result<Option<u32>> {
        for number in current + 1..=current + MAX_GENERATION_STEP {
            if self
                .0
                .with_generation(number)
                .snapshots()?
                .is_some_and(|ids| !ids.is_empty())
            {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    fn expire(&self, ledger: &mut Ledger, keep: Duration, now: u64) -> Result<()> {
        let store = self.0.generation(ledger.generation);
        let kept = BTreeSet::from_iter(ledger.unexpired(keep).into_iter().map(str::to_owned));
        if kept.len() < ledger.snapshots.len() {
            let listed = store.list_with(kept.iter().map(String::as_str))?;
            let mut expired = &listed - &kept;
            expired.retain(|id| ledger.snapshots.contains_key(id));
            store.delete_snapshots(&expired, listed.len() - expired.len(), Expiry::Retention)?;
            ledger.snapshots.retain(|id, _| kept.contains(id));
        }
        for number in ledger.expired_generations(keep, now) {
            let store = self.0.generation(number);
            let location = store.location();
            store
                .destroy(Deletion::decide(
                    Asset::Repository,
                    &location,
                    Reason::Expired(Expiry::Retention),
                )?)
                .with_context(|| format!("delete the damaged repository {location} by hand"))?;
            // A restore finds the later generations only if their numbers have no large gap.
            if store.snapshots()?.is_none() {
                store.create()?;
            }
            ledger.retired.remove(&number);
        }
        Ok(())
    }
}

fn describe(restic: &Restic) -> Result<Vec<TaggedSnapshot>> {
    restic::summary(&restic.run(&["snapshots", "--no-lock", "--json"])?)
}

/// The listed snapshots that the ledger lacks. Another platform's are always among them.
fn unknown_snapshots(restic: &Restic, ledger: &Ledger) -> Result<Vec<TaggedSnapshot>> {
    let listed = restic.snapshots()?.unwrap_or_default();
    if listed.iter().all(|id| ledger.snapshots.contains_key(id)) {
        return Ok(Vec::new());
    }
    let mut snapshots = describe(restic)?;
    snapshots.retain(|snapshot| !ledger.snapshots.contains_key(&snapshot.id));
    Ok(snapshots)
}

/// Adds snapshots to the ledger, unless one is from a later platform. It never removes one, because a listing may be incomplete.
fn adopt_snapshots(unknown: &[TaggedSnapshot], ledger: &mut Ledger, origin: Origin) -> Result<()> {
    origin.ensure_current(unknown)?;
    for TaggedSnapshot { id, time, .. } in unknown {
        let time =
            parse_time(time).with_context(|| format!("the snapshot {id} has an invalid time"))?;
        ledger.snapshots.insert(id.clone(), time);
    }
    Ok(())
}
