//! The platform's off-site backups in a real store that fails.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use daemon::timestamp::unix_seconds;
use tempfile::TempDir;

use super::{EventCounts, RealStore, StoreFault};
use crate::host::environment::CancelToken;
use crate::platform::backup::offsite::{Content, Ledger, Repository};
use crate::volumes::backup::record::DAY_SECONDS;

const KEEP: Duration = Duration::from_secs(3 * DAY_SECONDS);

/// A platform that takes one backup a day.
struct DailyBackups<'a> {
    store: &'a RealStore,
    stage: TempDir,
    ledger: Ledger,
    now: u64,
    /// The time of each backup that succeeded, by its short ID.
    taken: BTreeMap<String, u64>,
    counts: EventCounts,
}

pub(super) fn run(store: &RealStore, seed: u64) -> Result<EventCounts> {
    let mut platform = DailyBackups {
        store,
        stage: TempDir::new()?,
        ledger: Ledger::default(),
        now: unix_seconds(SystemTime::now()),
        taken: BTreeMap::new(),
        counts: EventCounts::new(),
    };
    let never = CancelToken::default();
    // From then on, each backup makes one expire.
    (0..4).try_for_each(|_| platform.back_up(&never))?;
    let mut faults = StoreFault::all(seed);
    faults.sort_by_key(|fault| *fault != StoreFault::ShortListingWhileLocked);
    for fault in faults {
        store.injector.set_fault(Some(fault));
        let result = platform.back_up(&never);
        ensure!(
            fault != StoreFault::ShortListingWhileLocked || result.is_err(),
            "a prune has accepted a short listing"
        );
        // A restore during the fault may fail.
        let _ = platform.check();
        store.injector.set_fault(None);
        platform
            .check()
            .and_then(|()| platform.back_up(&never))
            .with_context(|| format!("after {fault:?}"))?;
    }
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..4 {
        platform.back_up_until(Duration::from_millis(random.u64(2000..9000)));
        platform.back_up(&never).context("after a kill")?;
    }
    platform.check()?;

    store.injector.damage(seed);
    let before = platform.listed()?;
    // Within 30 days, all data has been read.
    platform.now += 29 * DAY_SECONDS;
    platform.back_up(&never).context("after real damage")?;
    ensure!(
        platform.ledger.last_replacement() == Some(platform.now),
        "the damage was not found"
    );
    let after = platform.listed()?;
    ensure!(
        before.last().is_some_and(|id| after.contains(id)),
        "the damaged repository has lost a backup"
    );
    platform.verify(after.last().context("no backup is listed")?)?;
    Ok(platform.counts)
}

impl DailyBackups<'_> {
    fn back_up(&mut self, cancel: &CancelToken) -> Result<()> {
        self.now += DAY_SECONDS;
        let stage = self.stage.path().display().to_string();
        let header = format!("{stage}/header");
        fs::write(&header, self.now.to_string())?;
        fs::write(format!("{stage}/records"), records(self.now))?;
        let content = Content {
            paths: &[&stage],
            excluded: &[],
            header: &header,
            origin: Default::default(),
            clusters: 0,
        };
        let result = Repository(self.store.open_until("platform", cancel)?).add(
            &content,
            KEEP,
            &mut self.ledger,
            self.now,
        );
        *self
            .counts
            .entry(if result.is_ok() { "backup" } else { "failure" })
            .or_default() += 1;
        self.taken.insert(format!("{:.8}", result?), self.now);
        Ok(())
    }

    /// Kills restic after this time, and loses the changes to the ledger as a killed process does.
    fn back_up_until(&mut self, time: Duration) {
        let cancel = CancelToken::default();
        let ledger = self.ledger.clone();
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(time);
                cancel.cancel();
            });
            if self.back_up(&cancel).is_err() {
                self.ledger = ledger;
            }
        });
    }

    fn listed(&self) -> Result<Vec<String>> {
        let backups = Repository(self.store.open("platform")?).backups()?;
        let snapshots = Vec::from_iter(backups.into_iter().map(|backup| backup.snapshot));
        Ok(snapshots.into_iter().map(|snapshot| snapshot.id).collect())
    }

    fn check(&mut self) -> Result<()> {
        let listed = self.listed()?;
        for (id, time) in &self.taken {
            ensure!(
                listed.contains(id) || time + KEEP.as_secs() < self.now,
                "the unexpired backup {id} is missing"
            );
        }
        listed.iter().try_for_each(|id| self.verify(id))
    }

    fn verify(&mut self, id: &str) -> Result<()> {
        let mut archive = tar::Archive::new(Repository(self.store.open("platform")?).archive(id)?);
        let mut content = String::new();
        for entry in archive.entries()? {
            entry?.read_to_string(&mut content)?;
        }
        // A backup that failed after it was stored is known only by its header.
        let time = self
            .taken
            .get(id)
            .copied()
            .or_else(|| content.get(..10)?.parse().ok());
        ensure!(
            time.is_some_and(|time| content == format!("{time}{}", records(time))),
            "the backup {id} has other data"
        );
        *self.counts.entry("verified backup").or_default() += 1;
        Ok(())
    }
}

fn records(time: u64) -> String {
    let mut random = fastrand::Rng::with_seed(time);
    (0..20_000).map(|_| random.alphanumeric()).collect()
}
