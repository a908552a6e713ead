//! The operator's reports on the clusters. Pure.

pub(crate) mod notices;
mod problems;
mod progress;
mod report;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use config::broker::PlansFile;
use config::roles::Role;

pub use self::report::*;
use crate::decisions::limits::Breaker;
use crate::decisions::patches::Schedule;
use crate::decisions::rollout;
use crate::decisions::schedule;
use crate::decisions::{gate, health, volumes};
use crate::model::clock::{DAY, Millis};
use crate::model::infrastructure::Infrastructure;
use crate::model::record::{
    Chore, Cluster, Operation, OperationKind, Phase, Rollout, RolloutState, SlotState,
};
use crate::model::situation::Situation;
use crate::storage::backups;
use crate::storage::view::Snapshot;

/// What reports depend on, besides the clusters.
pub(crate) struct Reporter<'a> {
    pub(crate) at: Situation<'a>,
    pub(crate) plans: &'a PlansFile,
    pub(crate) upgrade: Option<Rollout>,
    pub(crate) reconfiguration: Option<Rollout>,
    pub(crate) maintenance: Option<Rollout>,
    pub(crate) store_connected: bool,
    pub(crate) infrastructure: Infrastructure,
    /// The broker's own, by their source.
    pub(crate) problems: BTreeMap<&'static str, String>,
}

impl Reporter<'_> {
    pub(crate) fn fleet(&self, snapshot: &Snapshot) -> Fleet {
        let clusters = snapshot.clusters.iter();
        let clusters: Vec<Summary> = clusters.map(|it| self.summary(&it.0, it.1)).collect();
        let records = || snapshot.clusters.iter().map(|it| &*it.0);
        let (controls, breaker) = (self.at.controls, Breaker::new(records(), self.at));
        let mut waiting = records().filter(|it| it.health.iter().any(|it| it.needs_replacement));
        let has_gap = controls.before_gap > 0 && self.at.now < controls.steady_since + DAY;
        Fleet {
            now: seconds(self.at.now),
            store_connected: self.store_connected,
            latest_release: self.plans.latest().version,
            paused: controls.is_paused,
            outage: waiting.any(|it| !breaker.holds(it).is_empty()),
            clock_gap: has_gap.then(|| [controls.before_gap, controls.steady_since].map(seconds)),
            problems: self.own_problems(),
            infrastructure: self.infrastructure.clone(),
            totals: Totals {
                outdated: records()
                    .filter(|it| {
                        it.phase == Phase::Running && rollout::lacks(it, self.plans.latest())
                    })
                    .count(),
                ..totals(&clusters)
            },
            maintenance: self
                .maintenance
                .as_ref()
                .map(|it| self.progress(it, snapshot)),
            upgrade: self.upgrade.as_ref().map(|it| self.progress(it, snapshot)),
            reconfiguration: self
                .reconfiguration
                .as_ref()
                .map(|it| self.progress(it, snapshot)),
            clusters,
        }
    }

    pub(crate) fn details(&self, cluster: &Cluster, is_claimed: bool) -> Details {
        let health = cluster.health.as_ref();
        let nodes = cluster.slots.iter().map(|slot| Node {
            name: slot.name.clone(),
            role: slot.role,
            state: slot.state,
            id: slot.host.as_ref().map(|it| it.id.clone()),
            address: slot.host.as_ref().map(|it| it.address),
            down_since: health.and_then(|it| it.down.get(&slot.name).copied().map(seconds)),
            claims: cluster.claims_on(&slot.name).to_vec(),
            replace_requested: slot.request.is_some(),
            is_kept: false,
            kept_until: None,
        });
        let kept = cluster
            .kept_hosts
            .iter()
            .enumerate()
            .map(|(index, it)| Node {
                name: it.node.clone(),
                role: Role::Worker,
                state: SlotState::Releasing,
                id: Some(it.host.id.clone()),
                address: Some(it.host.address),
                down_since: None,
                claims: it.claims.clone(),
                replace_requested: false,
                is_kept: true,
                kept_until: gate::release_at(cluster, index, &self.at)
                    .map(|it| seconds(it.max(self.at.now))),
            });
        let backups = cluster.backups.iter().map(|it| BackupFile {
            taken: seconds(it.taken),
            kubernetes: it.release.kubernetes,
            path: backups::path(&self.at.config.backups, &cluster.name, &it.file)
                .display()
                .to_string(),
        });
        let operations = [&cluster.operation].into_iter().chain(&cluster.history);
        let config = &self.at.config.maintenance;
        Details {
            summary: self.summary(cluster, is_claimed),
            now: seconds(self.at.now),
            store_connected: self.store_connected,
            checked: health.map(|it| seconds(it.checked)),
            maintenance_window: cluster.window(config),
            patch_window: Schedule::of(cluster, config).map(|it| it.window),
            nodes: nodes.chain(kept).collect(),
            operations: operations.map(operation).collect(),
            backups: backups.collect(),
            restoring: cluster
                .restore_from
                .clone()
                .filter(|_| cluster.phase == Phase::Creating),
        }
    }

    pub(crate) fn summary(&self, cluster: &Cluster, is_claimed: bool) -> Summary {
        let plan = self.plans.plan(&cluster.shape.plan_id);
        let health = cluster.health.as_ref();
        let oldest_volume = volumes::oldest(cluster);
        Summary {
            name: cluster.name.clone(),
            account: cluster.account.clone(),
            instance_id: cluster.instance_id.clone(),
            tenant: cluster.tenant.clone(),
            plan: plan.map_or(&cluster.shape.plan_id, |it| &it.name).clone(),
            release: cluster.release.version,
            kubernetes: cluster.release.kubernetes,
            phase: cluster.phase,
            health: (cluster.phase == Phase::Running).then(|| condition(cluster, &self.at)),
            hosts: cluster.slots.iter().filter(|it| it.host.is_some()).count(),
            activity: activity(cluster, is_claimed),
            problems: self.problems(cluster, is_claimed),
            notices: notices::all(cluster, &self.at),
            paused: self.at.is_paused(cluster),
            last_loss: cluster.losses.first().map(|it| seconds(it.at)),
            due: self.due(cluster),
            last_backup: cluster
                .backups
                .first()
                .map(|it| seconds(it.taken.min(oldest_volume.unwrap_or(it.taken)))),
            last_volume_backup: oldest_volume.map(seconds),
            backup_bytes: cluster.backup_file_bytes() + cluster.volumes.stored_bytes,
            charged_backup_bytes: cluster.backup_bytes(),
            certificate_days: health.and_then(|it| it.certificate_days),
            systems: health.map(|it| it.systems.clone()).unwrap_or_default(),
            components: health
                .filter(|_| cluster.phase == Phase::Running)
                .map(|it| it.components.clone())
                .unwrap_or_default(),
        }
    }

    fn due(&self, cluster: &Cluster) -> Vec<Due> {
        let mut chores = schedule::chores(cluster, &self.at);
        let awaits_upgrade = self.upgrade.as_ref().is_some_and(|it| {
            it.state == RolloutState::Running
                && rollout::is_behind(it, cluster)
                && !it.skip.contains(&cluster.name)
        });
        if awaits_upgrade && chores.iter().all(|it| it.1 != Chore::Upgrade) {
            let opens = cluster.window_opens(&self.at.config.maintenance, self.at.now);
            chores.push((opens, Chore::Upgrade));
        }
        chores.sort_by_key(|(at, chore)| (self.at.now.max(*at), *chore));
        let due = |(at, task): (Millis, Chore)| Due {
            task,
            at: seconds(self.at.now.max(at)),
        };
        chores.into_iter().map(due).collect()
    }
}

/// The health of a running cluster.
pub(crate) fn condition(cluster: &Cluster, at: &Situation<'_>) -> Condition {
    match cluster.health {
        Some(_)
            if !cluster.is_healthy()
                || notices::stranded(cluster).next().is_some()
                || volumes::at_risk(cluster, at).next().is_some()
                || volumes::is_report_stale(cluster, at) =>
        {
            Condition::Unhealthy
        }
        Some(_) if !health::is_overdue(cluster, at) => Condition::Healthy,
        _ => Condition::Unchecked,
    }
}

fn totals(clusters: &[Summary]) -> Totals {
    let (mut totals, mut tenants) = (Totals::default(), BTreeSet::new());
    for cluster in clusters {
        *totals.states.entry(cluster.state().to_owned()).or_default() += 1;
        totals.hosts += cluster.hosts;
        totals.need_reboot += cluster
            .systems
            .values()
            .filter(|it| it.needs_reboot)
            .count();
        totals.busy += usize::from(cluster.activity.is_some());
        totals.need_attention += usize::from(!cluster.problems.is_empty());
        if cluster.phase != Phase::Deleted {
            totals.clusters += 1;
            tenants.insert(&cluster.tenant);
        }
    }
    totals.tenants = tenants.len();
    totals.advisories = advisories(clusters);
    totals
}

fn advisories(clusters: &[Summary]) -> Vec<Advisory> {
    let mut all = std::collections::BTreeMap::new();
    for (name, component) in clusters.iter().flat_map(|it| &it.components) {
        if let Some(message) = &component.advisory {
            let first = || Advisory {
                component: name.clone(),
                version: component.version.clone(),
                message: message.clone(),
                clusters: 0,
            };
            all.entry((name, &component.version))
                .or_insert_with(first)
                .clusters += 1;
        }
    }
    all.into_values().collect()
}

fn activity(cluster: &Cluster, is_claimed: bool) -> Option<String> {
    // The progress of a broker that has died stays in the record.
    let progress = cluster
        .progress
        .clone()
        .or(cluster.volumes.progress.clone())
        .filter(|_| is_claimed);
    let operation = &cluster.operation;
    if !operation.is_in_progress() {
        return progress;
    }
    let verb = verb(operation.kind);
    if let (None, Some(lock)) = (&progress, &operation.lock_wait) {
        return Some(format!("Waiting to {verb}: {}", lock.message));
    }
    Some(
        progress.unwrap_or_else(|| match (is_claimed, operation.failures) {
            (true, _) => format!("Starting to {verb}"),
            (false, 0) => format!("Waiting to {verb}"),
            (false, _) => format!("Waiting to retry the {verb}"),
        }),
    )
}

fn operation(operation: &Operation) -> OperationReport {
    OperationReport {
        kind: operation.kind,
        state: operation.state,
        started: seconds(operation.started),
        failures: operation.failures,
        error: operation.failure.as_ref().map(|it| it.message.clone()),
        next_attempt: (operation.is_in_progress() && operation.failures > 0)
            .then(|| seconds(operation.not_before)),
    }
}

fn verb(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::Create => "create",
        OperationKind::Update => "update",
        OperationKind::Delete => "delete",
        OperationKind::Bind => "bind",
        OperationKind::Unbind => "unbind",
    }
}

fn seconds(moment: Millis) -> Seconds {
    moment / 1000
}
