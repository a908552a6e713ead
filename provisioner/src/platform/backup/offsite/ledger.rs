//! What the off-site repository must hold, and when each backup expires. Pure.
//!
//! The ledger is kept outside the repository, so that a store which omits a backup from a listing cannot get its data deleted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backup::store::CheckSchedule;

pub(super) const DAY_SECONDS: u64 = 86_400;
/// The backups of this many days stay whatever their age, unless `keep` is shorter. A jump of the clock then leaves some history.
const MIN_DAYS: u64 = 3;

/// Times are seconds since 1970.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// The repository that it describes.
    pub(super) location: String,
    /// The generation that takes new backups.
    pub(super) generation: u32,
    /// The time of each snapshot in that generation, by its ID.
    pub(super) snapshots: BTreeMap<String, u64>,
    /// The earlier generations that still have data, with the times at which they were replaced.
    pub(super) retired: BTreeMap<u32, u64>,
    pub(super) schedule: CheckSchedule,
    /// Whether the last backup could not be read back.
    pub(super) is_suspect: bool,
    /// The state of the platform in the last backup that could.
    pub(crate) origin: super::Origin,
}

impl Ledger {
    pub(crate) fn last_replacement(&self) -> Option<u64> {
        self.retired.values().copied().max()
    }

    pub(super) fn start_generation(&mut self, number: u32, now: u64) {
        self.retired.insert(self.generation, now);
        self.generation = number;
        self.snapshots.clear();
    }

    /// All snapshots of the day before the newest one, and the last of each day within `keep`.
    pub(super) fn unexpired(&self, keep: Duration) -> BTreeSet<&str> {
        let mut newest_first = Vec::from_iter(&self.snapshots);
        newest_first.sort_by_key(|(_, time)| Reverse(**time));
        let newest = newest_first.first().map_or(0, |(_, time)| **time);
        let mut days = BTreeSet::new();
        newest_first.retain(|(_, time)| {
            let age = newest - **time;
            let is_last_of_day = days.insert(**time / DAY_SECONDS);
            age <= DAY_SECONDS
                || (is_last_of_day && (age <= keep.as_secs() || days.len() <= minimum_days(keep)))
        });
        newest_first
            .into_iter()
            .map(|(id, _)| id.as_str())
            .collect()
    }

    /// The earlier generations whose newest backups have expired.
    pub(super) fn expired_generations(&self, keep: Duration, now: u64) -> Vec<u32> {
        let days = BTreeSet::from_iter(self.snapshots.values().map(|time| time / DAY_SECONDS));
        let is_expired = |since: u64| {
            now.saturating_sub(since) > keep.as_secs() && days.len() >= minimum_days(keep)
        };
        self.retired
            .iter()
            .filter(|(_, since)| is_expired(**since))
            .map(|(number, _)| *number)
            .collect()
    }
}

fn minimum_days(keep: Duration) -> usize {
    MIN_DAYS.min(keep.as_secs() / DAY_SECONDS) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(14 * DAY_SECONDS);

    #[test]
    fn a_released_ledger_of_a_replaced_repository_is_read() {
        let ledger: Ledger = crate::model::state::released::read("073c4ee1/backup/ledger.json");
        assert_eq!(ledger.last_replacement(), Some(1_799_415_382));
    }

    fn add_hours(ledger: &mut Ledger, hours: impl IntoIterator<Item = u64>) {
        ledger.snapshots.extend(
            hours
                .into_iter()
                .map(|hour| (format!("{hour:05}"), hour * 3600)),
        );
    }

    #[test]
    fn hourly_backups_stay_for_a_day_and_daily_ones_for_their_retention() {
        let mut ledger = Ledger::default();
        add_hours(&mut ledger, 0..=480);
        let hours = |ledger: &Ledger| {
            Vec::from_iter(
                ledger
                    .unexpired(KEEP)
                    .iter()
                    .map(|id| id.parse::<u64>().unwrap()),
            )
        };
        assert_eq!(
            hours(&ledger),
            Vec::from_iter((167..456).step_by(24).chain(456..=480))
        );
        add_hours(&mut ledger, [90_000]);
        assert_eq!(hours(&ledger), [479, 480, 90_000]);
    }

    #[test]
    fn a_damaged_generation_stays_until_its_successor_has_replaced_its_history() {
        let mut ledger = Ledger::default();
        ledger.start_generation(1, 0);
        add_hours(&mut ledger, [0]);
        assert!(
            ledger
                .expired_generations(KEEP, 99 * DAY_SECONDS)
                .is_empty()
        );
        add_hours(&mut ledger, 1..336);
        assert!(
            ledger
                .expired_generations(KEEP, 14 * DAY_SECONDS)
                .is_empty()
        );
        assert_eq!(ledger.expired_generations(KEEP, 15 * DAY_SECONDS), [0]);
    }
}
