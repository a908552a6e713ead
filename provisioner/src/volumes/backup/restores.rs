//! Which restore points a restore has superseded.
//!
//! A restore to the time F, made at the time T, takes the claim's points after F and up to T out of its history: they have the data
//! that the restore replaced. A later restore to one of those points, or to the undo point, brings their history back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent::storage::volume::{Location, Store};
use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::backup::destination;
use crate::volumes::model::catalog::Entry;

/// The restores that are remembered of one claim, and for how long. Newer restore points have followed the others.
const MAX_PER_CLAIM: usize = 20;
const MAX_AGE_SECONDS: u64 = 30 * 86_400;

/// The restores of each claim of a directory, oldest first. If its file is lost, no restore point counts as superseded.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Restores(BTreeMap<String, Vec<Restore>>);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Restore {
    /// The time of the data that was restored, in seconds since 1970.
    from: u64,
    /// When that data was put into service.
    pub at: u64,
    /// The data that it took the place of.
    pub replaced: Location,
}

/// Notes that a claim has just got the data of `entry` in place of that at `replaced`.
pub(crate) fn add(
    directory: &Path,
    claim: &str,
    replaced: &Location,
    entry: &Entry,
    now: u64,
) -> Result<()> {
    let mut restores = Restores::read(directory);
    let restore = Restore {
        from: entry.taken_seconds(),
        // The time of a restore point is rounded up.
        at: now + 1,
        replaced: replaced.clone(),
    };
    restores.push(claim, restore);
    destination::file(&file(directory), |output| {
        Ok(output.write_all(&serde_json::to_vec(&restores)?)?)
    })
}

impl Restores {
    pub(super) fn read(directory: &Path) -> Self {
        let consequence = "no restore point counts as superseded by an earlier restore";
        daemon::stored::read_or_report(&file(directory), consequence).unwrap_or_default()
    }

    /// The first restore that replaced the data that a claim had at this location and time, unless it was undone. Pure.
    pub(super) fn superseding(
        &self,
        claim: &str,
        location: &Location,
        taken: u64,
    ) -> Option<&Restore> {
        let restores = self.0.get(claim)?;
        // Follows the claim's history back from the present.
        let mut position = u64::MAX;
        for restore in restores.iter().rev() {
            if restore.at >= position {
                continue;
            } else if restore.covers(location, taken) {
                return restores.iter().find(|it| it.covers(location, taken));
            }
            position = restore.from;
        }
        None
    }

    fn push(&mut self, claim: &str, restore: Restore) {
        let oldest = restore.at.saturating_sub(MAX_AGE_SECONDS);
        self.0
            .retain(|_, own| own.last().is_some_and(|it| it.at >= oldest));
        let own = self.0.entry(claim.to_owned()).or_default();
        own.push(restore);
        own.drain(..own.len().saturating_sub(MAX_PER_CLAIM));
    }
}

impl Restore {
    fn covers(&self, location: &Location, taken: u64) -> bool {
        // Its time does not count, because the clock may have been set back.
        let is_later_copy = location.volume == self.replaced.volume
            && match (location.store, self.replaced.store) {
                (Store::Image(copy), Store::Image(replaced)) => copy > replaced,
                (Store::Image(_), Store::Directory(_)) => true,
                (Store::Directory(_), _) => false,
            };
        self.from < taken && taken <= self.at && !is_later_copy
    }
}

/// Its name does not end in `.json`, as those of the records do.
fn file(directory: &Path) -> PathBuf {
    directory.join("backups/restores")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(copy: u64) -> Location {
        Location {
            volume: "pvc-1".to_owned(),
            store: Store::Image(copy),
        }
    }

    /// Which of the points, each with its copy and its time, are superseded after these restores.
    fn superseded(history: &[(u64, u64)], points: &[(u64, u64)]) -> Vec<u64> {
        let mut restores = Restores::default();
        for (copy, &(from, at)) in (0..).zip(history) {
            let replaced = image(copy);
            restores.push("shop/db", Restore { from, at, replaced });
        }
        let is_superseded = |it: &&(u64, u64)| {
            let restore = restores.superseding("shop/db", &image(it.0), it.1);
            restore.is_some()
        };
        points.iter().filter(is_superseded).map(|it| it.1).collect()
    }

    #[test]
    fn a_restore_supersedes_the_points_since_its_own_until_it_is_undone() {
        let points = [(0, 10), (0, 20), (0, 30), (1, 50)];
        assert_eq!(superseded(&[(10, 40)], &points), [20, 30]);
        assert_eq!(superseded(&[(10, 40), (10, 60)], &points), [20, 30, 50]);
        assert_eq!(superseded(&[(10, 40), (50, 60)], &points), [20, 30]);
        assert_eq!(superseded(&[(10, 40), (20, 60)], &points), [30, 50]);
        // The undo point has the time of its restore.
        assert_eq!(superseded(&[(10, 40), (40, 60)], &points), [50]);
    }

    #[test]
    fn a_point_of_the_restored_copy_counts_even_if_the_clock_was_set_back() {
        assert_eq!(superseded(&[(10, 40)], &[(0, 20), (1, 30)]), [20]);
    }
}
