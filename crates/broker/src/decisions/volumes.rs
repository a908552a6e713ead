//! How old a volume's backup may be, and what a backup has achieved. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use config::broker::Backups;

use crate::driver::{BackupReport, BackupRules};
use crate::model::bounds::{MAX_ITEMS, cut};
use crate::model::clock::{Millis, after};
use crate::model::record::{Cluster, LONGEST_GAP, Phase, VolumeBackup};
use crate::model::situation::Situation;

/// However short the interval, a backup may take this long.
const SHORTEST_GAP: Duration = Duration::from_secs(3600);

/// The longest time between a volume's backups that is not a fault. `None` if there are no periodic backups.
fn longest_gap(config: &Backups, is_frequent: bool) -> Option<Duration> {
    let gap = match is_frequent && !config.volumes_every.is_zero() {
        true => (4 * config.volumes_every).min(2 * config.every),
        false => 2 * config.every,
    };
    (!config.every.is_zero()).then_some(gap.max(SHORTEST_GAP))
}

/// Whether restoring a node's volume from a backup of this time needs its tenant's consent.
///
/// By default it does, unless the node's disk is gone. The tenant's `max_data_loss` gives that consent in advance, and limits
/// the time from the backup to the node's failure, however long its replacement then waits.
pub(crate) fn is_too_old(cluster: &Cluster, node: &str, taken: Millis, at: &Situation<'_>) -> bool {
    let Some(limit) = cluster.shape.parameters.max_data_loss() else {
        return cluster.slot(node).is_none_or(|it| it.disk_loss.is_none());
    };
    // Times from before a gap in the clock cannot be compared.
    let failed = cluster
        .down_since(node)
        .unwrap_or(at.now)
        .max(at.controls.steady_since);
    limit.is_zero() || failed > after(taken, limit) || taken > at.now + LONGEST_GAP
}

/// The volumes whose last backup failed, or whose newest is too old.
pub(crate) fn at_risk<'a>(
    cluster: &'a Cluster,
    at: &Situation<'_>,
) -> impl Iterator<Item = &'a VolumeBackup> {
    let is_at_risk =
        |it: &&VolumeBackup| it.failure.is_some() || deadline(it, &at.config.backups) < at.now;
    cluster
        .volumes
        .backups
        .iter()
        .filter(|_| cluster.phase == Phase::Running)
        .filter(is_at_risk)
}

/// Whether [`at_risk`] may miss a volume: no backup has reported for too long, or the last one ran while the clock was ahead.
pub(crate) fn is_report_stale(cluster: &Cluster, at: &Situation<'_>) -> bool {
    let (volumes, gap) = (&cluster.volumes, longest_gap(&at.config.backups, false));
    let has_report = cluster.phase == Phase::Running && volumes.exist && volumes.last_run > 0;
    let is_from_future = volumes.last_run > at.now + LONGEST_GAP;
    has_report && gap.is_some_and(|it| is_from_future || after(volumes.last_run, it) < at.now)
}

fn deadline(volume: &VolumeBackup, config: &Backups) -> Millis {
    longest_gap(config, volume.is_frequent).map_or(Millis::MAX, |it| after(volume.since, it))
}

/// The time up to which every volume is backed up.
pub(crate) fn oldest(cluster: &Cluster) -> Option<Millis> {
    cluster.volumes.backups.iter().map(|it| it.since).min()
}

/// The rules of a cluster's next backup.
pub(crate) fn rules<'a>(
    cluster: &Cluster,
    fleet: impl Iterator<Item = &'a Cluster>,
    at: &Situation<'_>,
) -> BackupRules {
    let own_files = cluster.backup_file_bytes();
    let mut rules = BackupRules {
        quota_bytes: at.config.total_backup_quota_of(&cluster.tenant),
        used_elsewhere: own_files,
        needed_elsewhere: own_files,
        other_files: 0,
        // The operator may have paused it to restore an old backup.
        keeps_all: at.is_paused(cluster),
        is_only_snapshots: false,
    };
    for other in fleet.filter(|it| it.tenant == cluster.tenant && it.name != cluster.name) {
        let volumes = &other.volumes;
        let makes_room = other.phase == Phase::Running && !at.is_paused(other);
        let history = if makes_room {
            volumes.stored_bytes.saturating_sub(volumes.needed_bytes)
        } else {
            0
        };
        rules.other_files += other.backup_file_bytes();
        rules.used_elsewhere += other.backup_bytes();
        rules.needed_elsewhere += other.backup_bytes() - history;
    }
    rules
}

/// Records the claims that a check has found to need backups. There may be too many to list.
pub(crate) fn note_claims(cluster: &mut Cluster, claims: &BTreeSet<String>, now: Millis) {
    let volumes = &mut cluster.volumes;
    let hash = |claim: &String| {
        let hash = digest(&SHA256, claim.as_bytes());
        let first = hash.as_ref().first_chunk();
        u32::from_be_bytes(*first.expect("a SHA-256 has 32 bytes"))
    };
    let checksum = claims.iter().map(hash).fold(0, u32::wrapping_add);
    if volumes.claims_checksum != checksum {
        (volumes.claims_checksum, volumes.claims_changed) = (checksum, now);
    }
    volumes.exist = !claims.is_empty();
}

/// Records a backup that began at `at`.
pub(crate) fn record(
    cluster: &mut Cluster,
    report: &BackupReport,
    is_only_snapshots: bool,
    at: &Situation<'_>,
) {
    let volumes = &mut cluster.volumes;
    let mut backups = Vec::new();
    for result in &report.volumes {
        let claim = cut(&result.claim);
        let before = volumes.backups.iter().find(|it| it.claim == claim);
        let failure = result
            .failure
            .as_ref()
            .map(|it| it.each_ref().map(|it| cut(it)));
        // If the repository cannot be opened, the report knows nothing about the volume.
        if let Some(before) = before.filter(|_| report.bytes.is_none()) {
            let is_affected = before.is_frequent || !is_only_snapshots;
            backups.push(VolumeBackup {
                failure: if is_affected {
                    failure
                } else {
                    before.failure.clone()
                },
                ..before.clone()
            });
            continue;
        }
        let first_attempt = before.filter(|it| !it.exists).map_or(at.now, |it| it.since);
        backups.push(VolumeBackup {
            since: result.taken.unwrap_or(first_attempt),
            exists: result.taken.is_some(),
            is_frequent: result.is_frequent,
            failure: match result.is_skipped {
                true => before.and_then(|it| it.failure.clone()),
                false => failure,
            },
            claim,
        });
    }
    // The oldest stays, whatever its deadline.
    let oldest = backups.iter().map(|it| it.since).min();
    backups.sort_by_key(|it| {
        (
            it.failure.is_none(),
            Some(it.since) != oldest,
            deadline(it, &at.config.backups),
        )
    });
    backups.truncate(MAX_ITEMS);
    (volumes.backups, volumes.last_run) = (backups, at.now);
    if let Some([stored, needed]) = report.bytes {
        (volumes.stored_bytes, volumes.needed_bytes) = (stored, needed);
    }
    if report.was_repaired {
        volumes.repaired = Some(at.now);
    }
    for backup in &mut cluster.backups {
        backup.is_expired |= report.expired_files.contains(&backup.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::VolumeResult;
    use crate::fixtures::{self, HOUR, MINUTE, MONDAY};

    fn report(volumes: impl IntoIterator<Item = (Option<Millis>, bool)>) -> BackupReport {
        let result =
            |(number, (taken, has_failed)): (usize, (Option<Millis>, bool))| VolumeResult {
                claim: format!("shop/{number}"),
                taken,
                is_frequent: true,
                is_skipped: false,
                failure: has_failed.then(Default::default),
            };
        BackupReport {
            volumes: volumes.into_iter().enumerate().map(result).collect(),
            bytes: Some([0, 0]),
            ..BackupReport::default()
        }
    }

    fn claims_at_risk(cluster: &Cluster, now: Millis) -> Vec<&str> {
        Vec::from_iter(at_risk(cluster, &fixtures::at(now)).map(|it| it.claim.as_str()))
    }

    #[test]
    fn one_failed_volume_among_many_decides() {
        let mut cluster = fixtures::running();
        let volumes = (0..500).map(|it| {
            if it == 400 {
                (Some(MONDAY - HOUR), true)
            } else {
                (Some(MONDAY), false)
            }
        });
        record(&mut cluster, &report(volumes), true, &fixtures::at(MONDAY));
        assert_eq!(oldest(&cluster), Some(MONDAY - HOUR));
        assert_eq!(claims_at_risk(&cluster, MONDAY), ["shop/400"]);
        assert_eq!(cluster.volumes.backups.len(), MAX_ITEMS);
    }

    #[test]
    fn a_backup_ages_without_any_report_and_so_does_a_missing_one() {
        let mut cluster = fixtures::running();
        record(
            &mut cluster,
            &report([(Some(MONDAY), false)]),
            true,
            &fixtures::at(MONDAY),
        );
        assert_eq!(claims_at_risk(&cluster, MONDAY + 59 * MINUTE), [""; 0]);
        assert_eq!(claims_at_risk(&cluster, MONDAY + 61 * MINUTE), ["shop/0"]);
        for now in [MONDAY + HOUR, MONDAY + 9 * HOUR] {
            record(
                &mut cluster,
                &report([(Some(now), false), (None, true)]),
                true,
                &fixtures::at(now),
            );
        }
        assert_eq!(oldest(&cluster), Some(MONDAY + HOUR));
    }

    #[test]
    fn a_cluster_with_volumes_needs_a_recent_report_from_this_clock() {
        let mut cluster = fixtures::running();
        record(&mut cluster, &report([]), true, &fixtures::at(MONDAY));
        let times = [
            MONDAY - HOUR,
            MONDAY - MINUTE,
            MONDAY + HOUR,
            MONDAY + 100 * HOUR,
        ];
        for (exist, expected) in [(false, [false; 4]), (true, [true, false, false, true])] {
            cluster.volumes.exist = exist;
            let stale = times.map(|now| is_report_stale(&cluster, &fixtures::at(now)));
            assert_eq!(stale, expected);
        }
    }

    #[test]
    fn a_loss_is_measured_up_to_the_failure_against_the_tenants_limit() {
        let mut cluster = fixtures::running();
        fixtures::down(&mut cluster, &["worker-4"], 0);
        let failed = cluster.down_since("worker-4").unwrap();
        let mut is_refused = |limit: Option<&str>, age, waited| {
            cluster.shape.parameters.max_data_loss = limit.map(str::to_owned);
            is_too_old(
                &cluster,
                "worker-4",
                failed - age,
                &fixtures::at(failed + waited),
            )
        };
        assert!(is_refused(None, 0, 48 * HOUR));
        assert!(!is_refused(Some("1h"), 59 * MINUTE, 48 * HOUR));
        assert!(is_refused(Some("1h"), 61 * MINUTE, 0));
        assert!(!is_refused(Some("1d"), 23 * HOUR, 0));
        assert!(is_refused(Some("0"), 0, 0));
    }

    #[test]
    fn another_clusters_history_gives_way_unless_it_is_deleted() {
        let (cluster, mut other) = (fixtures::running(), fixtures::running());
        other.name = "k2".to_owned();
        (
            other.volumes.exist,
            other.volumes.stored_bytes,
            other.volumes.needed_bytes,
        ) = (true, 90, 20);
        let elsewhere = |other: &Cluster| {
            let rules = rules(&cluster, [other].into_iter(), &fixtures::at(MONDAY));
            (rules.used_elsewhere, rules.needed_elsewhere)
        };
        assert_eq!(elsewhere(&other), (90, 20));
        other.phase = Phase::Deleted;
        assert_eq!(elsewhere(&other), (90, 90));
    }
}
