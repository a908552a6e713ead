//! When the record of a backup or a restore point expires. Pure.
//!
//! A restore point expires only once it is both old and outnumbered. Its age protects it from extra backups, and the count
//! protects it from a clock that jumps. Age is measured up to the newest backup, so nothing expires while backups fail.
//! Points that have only new objects do not outnumber those of volumes.

use std::path::Path;

use super::chain::ANCHOR_EVERY;
use super::record::{DAY_SECONDS, Header, Retention};
use crate::backup::destination::KEPT;

pub(super) const WEEK_SECONDS: u64 = 7 * DAY_SECONDS;

/// The numbers of restore points that stay whatever their age.
#[derive(Clone, Copy)]
pub(super) struct MinimumCounts {
    pub points: usize,
    pub anchors: usize,
    /// Every so many restore points, one is an anchor.
    pub anchor_every: usize,
}

impl Default for MinimumCounts {
    /// With a restore point every 15 minutes, these cover a day and a week.
    fn default() -> Self {
        Self {
            points: 96,
            anchors: 28,
            anchor_every: ANCHOR_EVERY,
        }
    }
}

/// How many restore points are newer than a record.
#[derive(Clone, Copy, Default)]
struct NewerPoints {
    points: usize,
    anchors: usize,
}

impl NewerPoints {
    fn add(&mut self, record: &Header) {
        self.points += usize::from(record.is_point());
        self.anchors += usize::from(record.retention == Retention::Anchor);
    }
}

/// The positions of the records that have expired, in ascending order. `records`: newest first.
pub(super) fn expired(
    records: &[Header],
    counts: MinimumCounts,
    now: u64,
    has_file: impl Fn(&Path) -> bool,
) -> Vec<usize> {
    let Some(newest) = records.iter().find(|record| record.is_complete()) else {
        return Vec::new();
    };
    let mut expired = Vec::new();
    let mut backups = 0;
    let (mut all, mut of_volumes) = (NewerPoints::default(), NewerPoints::default());
    for (position, record) in records.iter().enumerate() {
        let age = now.min(newest.created).saturating_sub(record.created);
        let NewerPoints { points, anchors } = match record.is_only_objects {
            true => all,
            false => of_volumes,
        };
        // No point of a volume follows the last volume, so only the backups can outnumber its points.
        let is_abandoned = backups >= KEPT && newest.volumes.is_empty();
        let is_retained = match &record.retention {
            Retention::Manual => true,
            Retention::WithFile(name) => has_file(name),
            Retention::Newest => backups < KEPT,
            // A cluster without restore points has only backups to outnumber it.
            Retention::Point if record.is_undo() => {
                age < DAY_SECONDS || (points < counts.points && backups < KEPT)
            }
            Retention::Point => age < DAY_SECONDS || (points < counts.points && !is_abandoned),
            Retention::Anchor => age < WEEK_SECONDS || (anchors < counts.anchors && !is_abandoned),
        };
        if !is_retained {
            expired.push(position);
        } else if record.is_complete() {
            backups += usize::from(!record.is_point());
            all.add(record);
            if !record.is_only_objects {
                of_volumes.add(record);
            }
        }
    }
    expired
}

/// The retention of the next restore point.
pub(super) fn of_next_point(records: &[Header], counts: MinimumCounts) -> Retention {
    let points = records
        .iter()
        .filter(|record| record.is_point() && record.is_complete());
    let since_anchor = points
        .take_while(|record| record.retention == Retention::Point)
        .count();
    match since_anchor + 1 < counts.anchor_every {
        true => Retention::Point,
        false => Retention::Anchor,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::backup::record::Record;
    use crate::volumes::model::catalog::Catalog;

    const INTERVAL: u64 = 900;
    const END: u64 = 8 * DAY_SECONDS;

    fn add(records: &mut Vec<Header>, retention: Retention, now: u64) {
        insert(records, Record::new(Catalog::default(), retention, 0, now));
    }

    fn insert(records: &mut Vec<Header>, record: Record) {
        let (now, record) = (record.created, record.split().0);
        records.insert(0, record);
        for position in expired(records, MinimumCounts::default(), now, |_| true)
            .into_iter()
            .rev()
        {
            records.remove(position);
        }
    }

    fn add_point(records: &mut Vec<Header>, now: u64) {
        add(
            records,
            of_next_point(records, MinimumCounts::default()),
            now,
        );
    }

    fn eight_days() -> Vec<Header> {
        let mut records = Vec::new();
        (1..=END / INTERVAL).for_each(|number| add_point(&mut records, number * INTERVAL));
        records
    }

    #[test]
    fn restore_points_cover_a_day_and_their_anchors_a_week() {
        let ages = Vec::from_iter(
            eight_days()
                .iter()
                .map(|record| (END - record.created) / INTERVAL),
        );
        assert_eq!(
            ages,
            Vec::from_iter((0..96).chain((96..7 * 96).step_by(24)))
        );
    }

    #[test]
    fn extra_backups_shorten_neither_the_day_nor_the_week() {
        let mut records = eight_days();
        let before = records.len();
        (1..=800).for_each(|second| add_point(&mut records, END + second));
        assert_eq!(records.len(), before + 800);
    }

    #[test]
    fn neither_a_long_outage_nor_a_jump_of_the_clock_empties_the_history() {
        let mut records = eight_days();
        let before = records.len();
        add_point(&mut records, 100 * END);
        assert_eq!(records.len(), before);
    }

    #[test]
    fn points_of_the_objects_expire_by_themselves_while_the_volumes_fail() {
        let mut records = eight_days();
        let before = records.len();
        for number in 1..=END / INTERVAL {
            let retention = of_next_point(&records, MinimumCounts::default());
            let record = Record {
                is_only_objects: true,
                ..Record::new(Catalog::default(), retention, 0, END + number * INTERVAL)
            };
            insert(&mut records, record);
        }
        let only_objects = records.iter().filter(|it| it.is_only_objects).count();
        assert_eq!([only_objects, records.len() - only_objects], [before; 2]);
    }

    #[test]
    fn the_points_of_the_last_volume_expire_with_the_backups() {
        let mut records = Vec::new();
        add(&mut records, Retention::Anchor, 0);
        for day in 1..=7 {
            assert!(records.iter().any(Header::is_point));
            add(&mut records, Retention::Newest, day * DAY_SECONDS);
        }
        assert!(!records.iter().any(Header::is_point));
    }
}
