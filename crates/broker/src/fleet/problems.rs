//! What needs the operator's attention. A tenant's own mistakes are [`notices`].

use super::{Problem, Reporter, notices, verb};
use crate::decisions::health;
use crate::decisions::patches::Schedule;
use crate::decisions::schedule::{self, Task};
use crate::decisions::{control_plane, disks, gate, limits, volumes};
use crate::model::clock::{DAY, Millis, after};
use crate::model::record::{
    Chore, Cluster, Device, OperationKind, OperationState, Phase, RolloutState, Slot, Stage,
    UpgradeState,
};

/// A failed update is rolled back, so it needs attention only for this long.
const FAILED_UPDATE_MILLIS: Millis = DAY;
/// An operator's own command holds the hosts' locks for a while: about 20 minutes with the default backoff.
const LOCKED_ATTEMPTS: u32 = 7;

impl Reporter<'_> {
    /// The problems that belong to no single cluster.
    pub(super) fn own_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(
            self.problems
                .iter()
                .map(|(source, text)| problem(source, 0, text)),
        );
        if let Some(RolloutState::Stopped { cluster, .. }) =
            self.reconfiguration.as_ref().map(|it| &it.state)
        {
            let text = format!(
                "the new shared settings failed on {cluster}: correct the plans file and restart the broker, or run `provisioner fleet reconfigure`"
            );
            problems.push(problem("reconfigure", 0, &text));
        }
        if let Some(RolloutState::Stopped { cluster, .. }) =
            self.maintenance.as_ref().map(|it| &it.state)
        {
            let text = format!(
                "the maintenance of hosts failed on {cluster}: fix the cause, and run `provisioner fleet maintain`"
            );
            problems.push(problem("maintain", 0, &text));
        }
        problems
    }

    pub(super) fn problems(&self, cluster: &Cluster, is_claimed: bool) -> Vec<Problem> {
        let (mut problems, operation) = (Vec::new(), &cluster.operation);
        let is_past = operation.kind == OperationKind::Update
            && operation.state == OperationState::Failed
            && self.at.now.saturating_sub(operation.started) > FAILED_UPDATE_MILLIS;
        if let Some(failure) = operation
            .failure
            .as_ref()
            .filter(|it| !is_past && !it.is_tenants())
        {
            problems.push(problem(
                verb(operation.kind),
                operation.failures,
                &failure.message,
            ));
        }
        if cluster.phase == Phase::Running {
            if let Some(UpgradeState::Failed(error)) = cluster.upgrade.as_ref().map(|it| &it.state)
            {
                problems.push(problem("upgrade", 1, error));
            }
            if let Some(patches) = &cluster.patches
                && let Some(failure) = patches.failure.as_ref().filter(|it| !it.is_tenants())
                && Schedule::of(cluster, &self.at.config.maintenance).is_some()
            {
                let text = format!("its security updates have failed: {failure}");
                problems.push(problem("maintain", patches.failures, &text));
            }
            // No check runs beside an operation, which has a timeout of its own.
            if health::is_overdue(cluster, &self.at) && !(is_claimed && cluster.progress.is_some())
            {
                problems.push(problem("health", 0, "its health check is overdue: see the broker's log, or raise `operations.checks`"));
            }
            if let Some(health) = &cluster.health {
                for (index, message) in health.problems.iter().enumerate() {
                    problems.push(Problem {
                        code: health.codes.get(index).cloned(),
                        ..problem("health", 0, message)
                    });
                }
            }
            problems.extend(
                self.of_lost_hosts(cluster)
                    .iter()
                    .map(|it| problem("replace", 0, it)),
            );
        }
        if cluster.phase == Phase::Failed && cluster.slots.is_empty() && !cluster.backups.is_empty()
        {
            let text = format!(
                "its restore has failed, and its backups are intact: fix the cause, and run `provisioner fleet undelete {}`",
                cluster.name
            );
            problems.push(problem("create", 0, &text));
        }
        let disk_failure = cluster.health.iter().flat_map(|it| &it.disk_failure);
        for (node, failure) in disk_failure.filter(|it| !it.1.is_tenants()) {
            let text =
                format!("claims wait, because the data disk of {node} cannot grow: {failure}");
            problems.push(problem("health", 0, &text));
        }
        if !cluster.disks.unowned.is_empty() {
            let text = format!(
                "the provider lists the data disks {}, which no node owns: they may hold the tenant's data, so delete them yourself once you know that they do not",
                cluster.disks.unowned.join(", ")
            );
            problems.push(problem("release", 0, &text));
        }
        for (index, kept) in cluster.kept_hosts.iter().enumerate() {
            if cluster.phase != Phase::Deleted
                && gate::release_at(cluster, index, &self.at).is_none()
            {
                let when = if kept.is_backed_up {
                    ""
                } else {
                    " once it responds"
                };
                let replace = format!("provisioner fleet replace {} {}", cluster.name, kept.node);
                let way_out = match kept.disk.as_ref().and_then(|it| it.device.as_ref()) {
                    Some(Device { id, .. }) => format!(
                        "if its machine is gone, read its data disk {id} on another, and to give its data up, add --accept-data-loss to `{replace}`"
                    ),
                    None => format!(
                        "if its disk is gone, run `{replace} --disk-lost`, and to give its data up, use --accept-data-loss instead"
                    ),
                };
                let text = format!(
                    "{} is kept for data that the backups may lack: its volumes are backed up{when}, and host paths must be copied by hand; {way_out}",
                    kept.node
                );
                problems.push(problem("replace", 0, &text));
            }
        }
        let failure = cluster.volumes.superseded_failure.as_ref();
        if let Some(failure) =
            failure.filter(|it| cluster.phase == Phase::Running && !it.is_tenants())
        {
            problems.push(problem(
                "backup",
                0,
                &format!("superseded data is not backed up: {failure}"),
            ));
        }
        for volume in volumes::at_risk(cluster, &self.at) {
            let text = notices::without_backup(volume, volume.failure.as_ref().map(|it| &*it[0]));
            problems.push(problem("backup", 0, &text));
        }
        if volumes::is_report_stale(cluster, &self.at) {
            let text =
                "no recent backup of its volumes is recorded: check the broker's clock and log";
            problems.push(problem("backup", 0, text));
        }
        if cluster
            .volumes
            .repaired
            .is_some_and(|it| self.at.now < it + DAY)
        {
            let text = "its volumes' repository was damaged, so a new one has taken its place, and older restore points may be unreadable: check the backups' storage";
            problems.push(problem("backup", 0, text));
        }
        if cluster
            .backups
            .iter()
            .any(|it| self.at.policy.lacks_key(it))
        {
            problems.push(problem(
                "backup",
                0,
                "`backups.key` lacks the key of a backup: add the earlier key to that file",
            ));
        }
        // A failure of a chore that is no longer needed is history.
        for (_, chore) in schedule::chores(cluster, &self.at) {
            if let Some(attempt) = cluster.attempts.get(&chore)
                && let Some(failure) = attempt.failure.as_ref().filter(|it| !it.is_tenants())
                && (!failure.is_interruption() || attempt.failures > LOCKED_ATTEMPTS)
            {
                problems.push(problem(
                    Task::Chore(chore).name(),
                    attempt.failures,
                    &failure.message,
                ));
            }
        }
        problems
    }

    /// Why a running cluster's hosts are not replaced. No advice here erases data that a responding host has.
    fn of_lost_hosts(&self, cluster: &Cluster) -> Vec<String> {
        let (name, mut texts) = (&cluster.name, Vec::new());
        let if_lost = |slot: &Slot| {
            format!(
                "revive it; if its disk is gone, run `provisioner fleet replace {name} {} --disk-lost`",
                slot.name
            )
        };
        let is_awaited =
            |slot: &&Slot| cluster.is_unreachable(&slot.name) && slot.host_loss().is_none();
        let replace_after = self.at.config.maintenance.replace_after;
        let is_overdue = |since| after(since, replace_after) <= self.at.now;
        if cluster.without_api_since().is_some_and(is_overdue) {
            let masters = cluster.members(cluster.shape.master_role());
            for slot in masters
                .filter(|it| it.stage != Stage::Unused)
                .filter(is_awaited)
            {
                if disks::of_node(cluster, slot).is_some() {
                    texts.push(format!(
                        "{} is unreachable, and no API server responds without it: revive it; if its machine is gone, run `provisioner fleet replace {name} {0} --disk-lost`, which gives its data disk to a new host",
                        slot.name
                    ));
                    continue;
                }
                texts.push(format!(
                    "{} is unreachable, and no API server responds without it: {}, which restores the control plane on a new host and leaves the workers running",
                    slot.name,
                    if_lost(slot)
                ));
            }
            let has_failed = cluster
                .attempts
                .get(&Chore::Replace)
                .is_some_and(|it| it.failures > 0);
            if has_failed || control_plane::recovery(cluster, &self.at).is_none() {
                texts.push(format!(
                    "no API server responds, so the broker replaces no worker: if the cluster cannot be recovered on its hosts, run `provisioner fleet delete {name} --skip-backup`, which first backs up the volumes that it can reach, and then `provisioner fleet undelete {name}`"
                ));
            }
        }
        if cluster.is_restoring_control_plane() && cluster.without_api_since().is_none() {
            let masters = cluster.members(cluster.shape.master_role());
            texts.extend(masters.filter(is_awaited).map(|slot| {
                format!("{} is unreachable, and the restore of the control plane cannot finish without it: {}", slot.name, if_lost(slot))
            }));
        }
        if limits::are_most_workers_down(cluster, &cluster.shape) {
            texts.push("most workers are down, so none is replaced: revive them, or use `provisioner fleet replace`".to_owned());
        }
        // A claim may also have appeared since a working host's replacement was requested.
        let waits = |it: &&Slot| {
            it.request.is_some()
                && cluster.without_api_since().is_none()
                && cluster.down_since(&it.name).is_none()
                && notices::has_needed_volumes(cluster, it)
        };
        for slot in notices::held(cluster).chain(cluster.slots.iter().filter(waits)) {
            let remedy = match slot.host_loss() {
                None if cluster.is_unreachable(&slot.name) => if_lost(slot),
                None if cluster.down_since(&slot.name).is_none() => format!(
                    "ask the tenant to delete the claims, or run `provisioner fleet replace {name} {} --cancel`",
                    slot.name
                ),
                _ => "repair it, or ask the tenant to accept their loss".to_owned(),
            };
            texts.push(format!("{} is held for its volumes: {remedy}", slot.name));
        }
        texts
    }
}

fn problem(source: &str, failures: u32, message: &str) -> Problem {
    Problem {
        code: None,
        source: source.to_owned(),
        failures,
        message: message.to_owned(),
    }
}
