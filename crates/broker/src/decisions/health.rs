//! Records the result of a health check, and judges its age. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use config::roles::Role;

use crate::decisions::slots::Review;
use crate::decisions::{applications, control_plane, handover, volumes};
use crate::driver::{NodeFacts, Report};
use crate::model::bounds::{MAX_ITEMS, bounded, bounded_to, claims_per_node, cut};
use crate::model::clock::{Millis, after};
use crate::model::record::{
    Chore, Cluster, Consent, DiskLoss, DiskStage, Domain, Drift, Health, LONGEST_GAP, Loss,
    Patches, ReplaceRequest, Settings, Slot, SlotState, Stage, WaitingVolumes,
};
use crate::model::situation::Situation;

/// The longest interval between checks of an unhealthy cluster.
const UNHEALTHY_EVERY: Duration = Duration::from_secs(60);
/// The age from which reading an instance starts a check.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// However short the interval, a check may take this long.
const SHORTEST_VALIDITY: Duration = Duration::from_secs(20);
const MAX_LOSSES: usize = 10;

pub(crate) fn record(cluster: &mut Cluster, report: &Report, at: &Situation<'_>) {
    let (now, every) = (at.now, at.config.maintenance.check_every);
    let before = cluster.health.take().unwrap_or_default();
    let since = |before: Option<Millis>| before.map_or(now, |it| it.min(now));
    let mut health = Health {
        checked: now,
        problems: bounded(&report.problems),
        tenant_problems: bounded(&report.tenant_problems),
        codes: report.codes.iter().take(MAX_ITEMS).cloned().collect(),
        domain_problems: bounded(&report.domain_problems),
        // A tenant still needs the DNS records of a pending domain while its masters cannot be asked.
        domains: match report.workers_down.is_none() && report.domains.is_empty() {
            true => before.domains,
            false => Vec::from_iter(report.domains.iter().map(|it| Domain {
                problem: it.problem.as_deref().map(cut),
                ..it.clone()
            })),
        },
        volume_notices: match report.claims {
            Some(_) => bounded(&report.volume_notices),
            None => before.volume_notices,
        },
        certificate_days: report.certificate_days,
        systems: report.systems.clone(),
        applications: applications::latest(
            report.applications.as_ref(),
            before.applications,
            before.checked,
        ),
        usage: applications::usage(&report.usage, &before.usage),
        // A token needs it also while no master can be reached over SSH.
        api_ca: report
            .api_ca
            .clone()
            .filter(|ca| ca.len() <= crate::model::bounds::MAX_CLUSTER_CA_BYTES)
            .or(before.api_ca),
        // A check that could not run reports none.
        components: match report.components.is_empty() {
            true => before.components,
            false => report.components.clone(),
        },
        unknown_since: report
            .workers_down
            .is_none()
            .then(|| since(before.unknown_since)),
        unreachable: report.unreachable.clone(),
        ..Health::default()
    };
    if report.claims.is_none() {
        (health.claims, health.at_risk) = (before.claims, before.at_risk);
        health.off_disk = before.off_disk;
    }
    // A spare brings room for volumes.
    let workers = cluster
        .members(Role::Worker)
        .filter(|it| it.stage == Stage::Joined)
        .count();
    let expects_spare = workers <= cluster.shape.workers
        && workers < cluster.host_limit(&cluster.shape, Role::Worker);
    let listed_claims = claims_per_node(workers);
    for slot in cluster
        .slots
        .iter_mut()
        .filter(|it| it.stage != Stage::Unused)
    {
        let facts = report.facts(&slot.name);
        let known = before.failed.get(&slot.name).copied();
        if facts.is_up.map_or(known.is_some(), |it| !it) {
            health
                .failed
                .insert(slot.name.clone(), since(known.or(before.unknown_since)));
        }
        match facts.is_up {
            Some(true) if slot.is_member() || slot.is_departing() => {
                slot.stage = Stage::Joined;
                // The loss that was accepted has not happened.
                let is_withdrawn = slot
                    .request
                    .take_if(|it| *it == ReplaceRequest::WhileDown)
                    .is_some();
                slot.consent
                    .take_if(|it| is_withdrawn || (known.is_some() && *it != Consent::Operator));
            }
            Some(false) => {
                health.down.insert(
                    slot.name.clone(),
                    since(before.down.get(&slot.name).copied()),
                );
            }
            // Without the API nothing is known of the nodes, and their time starts again.
            _ => {}
        }
        if facts.is_up == Some(true) || (slot.is_member() && report.responds(&slot.name)) {
            slot.withdraw_host_loss(|_| true);
        }
        if let Some(claims) = report.superseded.get(&slot.name) {
            // An early restore point backs them up.
            if !claims.is_empty() && (known.is_some() || slot.rolled_back.is_empty()) {
                cluster.volumes.claims_changed = now;
            }
            slot.rolled_back = bounded(claims);
            // A worker that is up lists the volumes that the objects lack.
            slot.is_unread &= facts.is_up != Some(true);
        }
        if slot.request.is_none() && !cluster.operation.is_in_progress() {
            slot.consent = None;
        }
        if let Some(claims) = report.claims_on(&slot.name).filter(|it| !it.is_empty()) {
            let mut fixed = claims.clone();
            fixed.retain(|it| !report.is_portable(&slot.name, it));
            let disk = slot.disk.as_ref().filter(|it| it.stage > DiskStage::Blank);
            let off_disk = disk.and_then(|_| report.off_disk(&slot.name));
            if let Some(claims) = off_disk.as_ref().filter(|it| !it.is_empty()) {
                let claims = bounded_to(claims, listed_claims);
                health.off_disk.insert(slot.name.clone(), claims);
            }
            if off_disk.is_some_and(|it| it.is_empty()) && !slot.has_pending_disk() {
                health.at_risk.insert(slot.name.clone(), Vec::new());
            } else if expects_spare || !report.without_room.contains(&slot.name) {
                let at_risk =
                    Vec::from_iter(fixed.iter().filter(|_| slot.disk_loss.is_none()).cloned());
                health.at_risk.extend(
                    (at_risk != claims)
                        .then(|| (slot.name.clone(), bounded_to(&at_risk, listed_claims))),
                );
            }
            if facts.is_up == Some(false) {
                let pods = report.waiting_pods.get(&slot.name);
                let waiting = WaitingVolumes {
                    pods: bounded_to(pods.map_or(&[], Vec::as_slice), listed_claims),
                    backed_up: facts.rollbacks.values().min().copied(),
                    without_backup: bounded_to(&fixed, listed_claims),
                };
                health.waiting.insert(slot.name.clone(), waiting);
            }
            health
                .claims
                .insert(slot.name.clone(), bounded_to(&claims, listed_claims));
        }
    }
    // A host that was set aside while the clock was ahead would stay until that date.
    for kept in &mut cluster.kept_hosts {
        kept.since = since(Some(kept.since));
    }
    let is_newly_silent = |slot: &Slot| {
        slot.disk.is_some()
            && report.unreachable.contains(&slot.name)
            && !before.unreachable.contains(&slot.name)
    };
    cluster.check_at = match health.problems.is_empty() {
        true => after(now, every),
        false if cluster.slots.iter().any(is_newly_silent) => {
            after(now, every.min(handover::SECOND_LOOK))
        }
        false => after(now, every.min(UNHEALTHY_EVERY)),
    };
    // A record of format 1 does not say what its hosts have. Settings that created it or keep it healthy are worth rolling back to.
    if cluster.settings.is_none()
        && (health.problems.is_empty() || *at.policy.shared(cluster) == cluster.initial_settings)
    {
        let (build, shared) = ("unknown".to_owned(), at.policy.shared(cluster).clone());
        cluster.settings = Some(Settings { build, shared });
    }
    cluster.patches.get_or_insert_with(|| Patches {
        is_retrofitted: true,
        ..Patches::new(now)
    });
    // The backoff of a repair that is no longer needed must not delay the next one.
    if cluster.is_settled && report.drift == Drift::None && health.problems.is_empty() {
        cluster
            .attempts
            .retain(|chore, it| *chore != Chore::Repair || it.failures == 0);
    }
    (cluster.drift, cluster.health) = (report.drift, Some(health));
    record_volumes(cluster, report, at);
    let review = Review {
        shape: &cluster.shape,
        previous: None,
        report,
        in_outage: Vec::new(),
        at: *at,
    };
    let has_work = review.has_work(cluster)
        || review.has_handover_work(cluster)
        || !review.rescues(cluster).is_empty()
        || control_plane::recovery(cluster, at).is_some();
    if let Some(health) = &mut cluster.health {
        health.needs_replacement = has_work;
        if !has_work && health.problems.is_empty() {
            cluster.attempts.remove(&Chore::Replace);
        }
    }
}

/// Adds the claims whose backups are too old to those at risk, and forgets the backups of deleted claims.
fn record_volumes(cluster: &mut Cluster, report: &Report, at: &Situation<'_>) {
    if report.claims.is_some() {
        let protected = BTreeSet::from_iter(report.protected.iter().map(|it| cut(it)));
        volumes::note_claims(cluster, &protected, at.now);
        cluster
            .volumes
            .backups
            .retain(|it| protected.contains(&it.claim));
    }
    for (node, rollbacks) in &report.rollbacks {
        let too_old = rollbacks
            .iter()
            .filter(|it| volumes::is_too_old(cluster, node, *it.1, at));
        let too_old = Vec::from_iter(too_old.map(|it| it.0.clone()));
        // Without an entry, all its claims are at risk already.
        let is_on_disk = cluster.slot(node).is_some_and(|it| {
            it.disk.is_some() && !it.has_pending_disk() && report.off_disk(node) == Some(Vec::new())
        });
        let at_risk = cluster
            .health
            .as_mut()
            .and_then(|it| it.at_risk.get_mut(node))
            .filter(|_| !is_on_disk);
        if let Some(claims) = at_risk.filter(|_| !too_old.is_empty()) {
            claims.extend(too_old);
            *claims = bounded(claims);
        }
    }
}

/// Records that a node is about to go, and what is lost or goes back in time with it.
pub(crate) fn record_removal(cluster: &mut Cluster, node: &str, facts: &NodeFacts, now: Millis) {
    let lost = facts.claims.as_deref().unwrap_or_default();
    if let Some(slot) = cluster.slot_mut(node) {
        // If it stays after all, it has to join again.
        slot.stage = Stage::Joining;
        if slot.state == SlotState::Leaving {
            // Its reset leaves nothing to keep it for.
            (slot.rolled_back, slot.is_unread) = (Vec::new(), false);
        }
        if slot.disk_loss == Some(DiskLoss::Operator) {
            record_superseded(cluster, node, lost);
        }
    }
    record_loss(cluster, node, lost, now);
    record_superseded(cluster, node, facts.rollbacks.keys());
}

/// Records that a node's disk has newer data of the claims that are about to be restored, unless its provider knows better.
pub(crate) fn record_superseded<'a>(
    cluster: &mut Cluster,
    node: &str,
    claims: impl IntoIterator<Item = &'a String>,
) {
    let slot = cluster.slot_mut(node);
    if let Some(slot) = slot.filter(|it| it.disk_loss != Some(DiskLoss::Provider)) {
        let mut all = BTreeSet::from_iter(claims.into_iter().cloned());
        if !all.is_empty() {
            all.extend(slot.rolled_back.drain(..));
            slot.rolled_back = bounded(&Vec::from_iter(all));
        }
    }
}

/// Records that a node goes with the volumes of these claims.
fn record_loss(cluster: &mut Cluster, node: &str, claims: &[String], now: Millis) {
    let loss = Loss {
        at: now,
        node: node.to_owned(),
        claims: bounded(claims),
        is_disk_lost: cluster.slot(node).is_some_and(|it| it.disk_loss.is_some()),
        by_operator: cluster
            .slot(node)
            .is_some_and(|it| it.consent == Some(Consent::Operator)),
    };
    if !claims.is_empty() {
        cluster
            .losses
            .retain(|it| it.node != node || it.claims != loss.claims);
        cluster.losses.insert(0, loss);
        cluster.losses.truncate(MAX_LOSSES);
    }
}

/// The cluster with its next check due now, if its tenant is reading old notices. Polling costs at most one check in [`FRESH_FOR`].
pub(crate) fn check_for_reader(cluster: &Cluster, now: Millis) -> Option<Cluster> {
    (cluster.health.is_some() && is_old_for_reader(cluster, now) && cluster.check_at > now).then(
        || Cluster {
            check_at: now,
            ..cluster.clone()
        },
    )
}

/// The cluster with an earlier check, if the route registry has lost this node and a data disk can bring it back. A tenant that
/// withdraws its routes all the time gets no more checks than by reading.
pub(crate) fn check_for_absence(cluster: &Cluster, node: &str, now: Millis) -> Option<Cluster> {
    cluster
        .slot(node)
        .filter(|it| it.is_member() && it.disk.is_some())?;
    let check_at = after(cluster.health.as_ref()?.checked, FRESH_FOR).max(now);
    (check_at < cluster.check_at).then(|| Cluster {
        check_at,
        ..cluster.clone()
    })
}

/// Whether the cluster has had no check within [`FRESH_FOR`].
pub(crate) fn is_old_for_reader(cluster: &Cluster, now: Millis) -> bool {
    cluster
        .health
        .as_ref()
        .is_none_or(|it| now >= after(it.checked, FRESH_FOR))
}

/// Whether the last check is too old to say anything, or is from another clock.
pub(crate) fn is_overdue(cluster: &Cluster, at: &Situation<'_>) -> bool {
    let first_due = cluster.check_at.max(cluster.operation.started);
    let checked = cluster.health.as_ref().map_or(first_due, |it| it.checked);
    let validity = SHORTEST_VALIDITY.max(3 * at.config.maintenance.check_every);
    at.now > after(checked, validity) || checked > at.now + LONGEST_GAP
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_worker_is_down_since_the_first_of_consecutive_checks() {
        let mut cluster = fixtures::running();
        let mut check = |now, workers_down: Option<&[&str]>| {
            let report = Report {
                workers_down: workers_down.map(|it| it.iter().map(|it| (*it).to_owned()).collect()),
                ..Report::default()
            };
            record(&mut cluster, &report, &fixtures::at(now));
            cluster
                .health
                .as_ref()
                .unwrap()
                .down
                .get("worker-4")
                .copied()
        };
        assert_eq!(check(1, Some(&["worker-4"])), Some(1));
        assert_eq!(check(2, Some(&["worker-4"])), Some(1));
        assert_eq!(check(3, None), None);
        assert_eq!(check(4, Some(&["worker-4"])), Some(4));
        assert_eq!(check(5, Some(&[])), None);
    }

    #[test]
    fn a_reader_starts_one_check_when_the_last_is_half_a_minute_old() {
        let mut cluster = fixtures::running();
        record(&mut cluster, &Report::default(), &fixtures::at(1_000));
        cluster.check_at = 301_000;
        assert_eq!(check_for_reader(&cluster, 30_999), None);
        let due = check_for_reader(&cluster, 31_000).unwrap();
        assert_eq!(due.check_at, 31_000);
        assert_eq!(check_for_reader(&due, 32_000), None);
    }
}
