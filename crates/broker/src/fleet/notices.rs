//! What a tenant must know or fix. The operator sees the same texts, but they raise no alert.

use config::roles::Role;
use tenant_api::VolumeUsage;

use crate::decisions::{gate, patches, volumes};
use crate::model::clock::{DAY, Millis, rfc3339, rfc3339_seconds};
use crate::model::record::{Chore, Cluster, Phase, Slot, SlotState, VolumeBackup, WaitingVolumes};
use crate::model::situation::Situation;

/// How long a loss is shown.
const LOSS_MILLIS: Millis = 30 * DAY;
/// It leaves a tenant time to act before writes fail.
const FULL_PERCENT: u64 = 85;

pub(crate) fn all(cluster: &Cluster, at: &Situation<'_>) -> Vec<String> {
    let mut notices = of_data(cluster, at);
    if cluster.phase != Phase::Running {
        return notices;
    }
    notices.extend(
        cluster
            .health
            .iter()
            .flat_map(|it| it.tenant_problems.clone()),
    );
    notices.extend(of_full_volumes(cluster));
    let disk_failure = cluster.health.iter().flat_map(|it| &it.disk_failure);
    notices.extend(disk_failure.map(|(node, failure)| {
        format!("claims on {node} wait for room: {}", failure.for_tenant())
    }));
    notices.extend(of_patches(cluster, at));
    let (shape, shared) = (
        &cluster.shape,
        cluster
            .settings
            .as_ref()
            .map_or(&cluster.initial_settings, |it| &it.shared),
    );
    notices.extend(
        shape
            .parameters
            .settings
            .excess(shared, &shape.settings)
            .map(|it| it.to_string()),
    );
    let attempts = [Chore::Replace, Chore::Repair].map(|it| cluster.attempts.get(&it));
    let mut failures = attempts.into_iter().filter_map(|it| it?.failure.as_ref());
    let blocked = failures.find(|it| it.is_tenants() && !cluster.is_settled);
    notices.extend(blocked.map(|it| format!("maintenance is blocked: {}", it.for_tenant())));
    if cluster.is_healthy() && !cluster.operation.is_in_progress() {
        for extra in cluster.members(Role::Worker).skip(cluster.shape.workers) {
            let (name, claims) = (&extra.name, cluster.claims_at_risk(&extra.name).join(", "));
            notices.extend((!claims.is_empty()).then(|| {
                format!("{name} exceeds the ordered workers, and is kept for the volumes of {claims}: delete the claims, or raise workers")
            }));
        }
    }
    notices
}

/// Announces the first security updates of a cluster that had none, and reports those that the tenant's objects have blocked.
fn of_patches(cluster: &Cluster, at: &Situation<'_>) -> Option<String> {
    let next = rfc3339_seconds(patches::next(cluster, &at.config.maintenance, at.now)?);
    let state = cluster.patches.as_ref()?;
    if let Some(failure) = state.failure.as_ref().filter(|it| it.is_tenants()) {
        return Some(format!(
            "security updates are blocked, and are tried again from {next}: {}",
            failure.for_tenant()
        ));
    }
    (state.is_retrofitted && state.finished.is_none()).then(|| {
        format!("from {next} on, the hosts get security updates every week, and reboot one at a time if those need it: to choose the time, set the parameter `maintenance_window`, or set it to `never`")
    })
}

fn of_full_volumes(cluster: &Cluster) -> impl Iterator<Item = String> {
    let applications = cluster.health.iter().flat_map(|it| &it.applications);
    let volumes = applications.flat_map(|it| &it.volumes);
    volumes.filter_map(of_full_volume)
}

fn of_full_volume(volume: &VolumeUsage) -> Option<String> {
    let inodes_percent = u64::from(volume.inodes_percent.unwrap_or(0));
    let (state, growth) = if volume.percent() >= FULL_PERCENT {
        (format!("is {} % full", volume.percent()), "")
    } else if inodes_percent >= FULL_PERCENT {
        let state = format!(
            "has used {inodes_percent} % of its inodes, which limit the number of its files"
        );
        // ext4 gets inodes only with a new block group.
        (state, " by at least 128Mi")
    } else {
        return None;
    };
    Some(format!(
        "the volume of {} {state}: delete files, or raise the claim's `spec.resources.requests.storage`{growth} and follow its events",
        volume.claim
    ))
}

/// The volumes that are lost, unavailable, restored or not backed up.
pub(crate) fn of_data(cluster: &Cluster, at: &Situation<'_>) -> Vec<String> {
    let recent = cluster
        .losses
        .iter()
        .filter(|it| at.now < it.at + LOSS_MILLIS);
    let lost = recent.map(|it| {
        let (claims, date) = (it.claims.join(", "), &rfc3339(it.at)[..10]);
        if it.is_disk_lost {
            return format!(
                "the volumes of {claims} had no backup, and were lost with the disk of {} on {date}: delete their claims",
                it.node
            );
        }
        format!(
            "the volumes of {claims} were given up with {} on {date}, as the {} had accepted",
            it.node,
            if it.by_operator { "operator" } else { "tenant" }
        )
    });
    let held = held(cluster).map(|it| of_held(cluster, it));
    let stranded = stranded(cluster).chain(given_up(cluster)).map(|it| {
        format!(
            "{} is down, and the volumes of {} are unavailable until they are on another worker",
            it.name,
            cluster.claims_on(&it.name).join(", ")
        )
    });
    let on_disks = cluster.members(Role::Worker).filter(|it| {
        it.disk.is_some()
            && cluster.down_since(&it.name).is_some()
            && !cluster.claims_on(&it.name).is_empty()
            && cluster.claims_at_risk(&it.name).is_empty()
    });
    let on_disks = on_disks.map(|it| {
        format!(
            "{} is down, and the volumes of {} wait on its data disk until it has a working host",
            it.name,
            cluster.claims_on(&it.name).join(", ")
        )
    });
    let restored = cluster
        .health
        .iter()
        .flat_map(|it| it.volume_notices.clone());
    let control_plane = cluster.control_plane_restored.filter(|it| at.now < it + LOSS_MILLIS).map(|it| {
        format!("the control plane was lost, and runs again since {}: its Kubernetes objects are those of the last restore point before the loss, so apply your last changes from before the loss again", rfc3339_seconds(it))
    });
    let unprotected = volumes::at_risk(cluster, at)
        .map(|it| without_backup(it, it.failure.as_ref().map(|it| &*it[1])));
    let damaged = cluster.volumes.repaired.filter(|since| at.now < since + DAY).map(|since| {
        format!("the storage of the backups was damaged, so restore points from before {} may be unreadable: check their list", rfc3339_seconds(since))
    });
    lost.chain(held)
        .chain(stranded)
        .chain(on_disks)
        .chain(restored)
        .chain(control_plane)
        .chain(of_superseded(cluster, at))
        .chain(unprotected)
        .chain(damaged)
        .collect()
}

/// Which pods wait for a worker, what a restore in its place would lose, and the command that accepts it.
fn of_held(cluster: &Cluster, slot: &Slot) -> String {
    let at_risk = cluster.claims_at_risk(&slot.name);
    let mut text = format!(
        "{} is down, and is held for the volumes of {}",
        slot.name,
        at_risk.join(", ")
    );
    let waiting = cluster
        .health
        .as_ref()
        .and_then(|it| it.waiting.get(&slot.name));
    let WaitingVolumes {
        pods,
        backed_up,
        without_backup,
    } = waiting.cloned().unwrap_or_default();
    if !pods.is_empty() {
        text += &format!("; the pods {} wait for it", pods.join(", "));
    }
    if let Some(time) = backed_up {
        text += &format!(
            "; a restore would lose the writes since {}",
            rfc3339_seconds(time)
        );
    }
    if !without_backup.is_empty() {
        text += &format!(
            "; {} would be lost without a backup",
            without_backup.join(", ")
        );
    }
    if let Some(claims) = cluster
        .health
        .as_ref()
        .and_then(|it| it.off_disk.get(&slot.name))
    {
        text += &format!(
            "; its data disk moves to a new host without a loss if you delete {}, which that disk does not hold",
            claims.join(", ")
        );
    }
    // The list may end with the number of further claims.
    let named = Vec::from_iter(at_risk.iter().filter(|it| is_plain(it)).map(String::as_str));
    text + &format!(
        ": wait until it returns, or accept that loss with `gatehouse update {} --set accept_data_loss={}`",
        name_in_command(cluster),
        named.join(",")
    )
}

/// The writes that are in no volume in service, and where they are.
fn of_superseded(cluster: &Cluster, at: &Situation<'_>) -> Vec<String> {
    let failure = cluster.volumes.superseded_failure.as_ref();
    let next = failure.map_or_else(
        || format!(
            "it is backed up with the next restore point for which that host and the cluster respond, or by `gatehouse volume backup {}`",
            name_in_command(cluster)
        ),
        |it| format!("its last backup failed, because {}", it.for_tenant()),
    );
    let on_disk = |node: &str, claims: &[String]| match claims {
        [] => format!("the disk of {node} may have data that no backup has"),
        _ => format!("the disk of {node} has newer data of {}", claims.join(", ")),
    };
    let members = cluster
        .slots
        .iter()
        .filter(|it| it.is_member() && !it.rolled_back.is_empty());
    let members = members.map(|it| format!("{}: {next}", on_disk(&it.name, &it.rolled_back)));
    let kept = cluster
        .kept_hosts
        .iter()
        .enumerate()
        .filter(|it| it.1.is_needed());
    let kept = kept.map(|(index, it)| {
        let until = gate::release_at(cluster, index, at);
        let until = until.map(|it| format!(" until {}", rfc3339_seconds(it.max(at.now))));
        let next = match it.is_backed_up {
            true if it.claims.is_empty() => "its volumes are backed up, but host paths are not, so ask the operator if you need those",
            true => "it cannot be backed up, so ask the operator if you need it",
            false => &next,
        };
        format!(
            "{}, and is kept{}: {next}",
            on_disk(&it.node, &it.claims),
            until.unwrap_or_default()
        )
    });
    let saved = cluster.volumes.superseded.iter().map(|it| {
        format!(
            "the data of {} that a restore had superseded on {} is in the restore point {point}, until you delete that: to read it, run `gatehouse volume restore {} {} --point {point} --as recovered`",
            it.claims.join(", "),
            it.node,
            name_in_command(cluster),
            it.claims.first().filter(|it| is_plain(it)).map_or("CLAIM", String::as_str),
            point = it.point,
        )
    });
    members.chain(kept).chain(saved).collect()
}

/// The name by which the client knows a cluster. A platform's instance ID can be any text.
fn name_in_command(cluster: &Cluster) -> &str {
    Some(&*cluster.instance_id)
        .filter(|it| is_plain(it))
        .unwrap_or("CLUSTER")
}

/// Whether a shell and the client take a text as one argument, unchanged.
fn is_plain(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it))
}

pub(super) fn without_backup(volume: &VolumeBackup, cause: Option<&str>) -> String {
    let (claim, cause) = (&volume.claim, cause.unwrap_or("its backups are overdue"));
    match volume.exists {
        true => format!(
            "the newest backup of {claim} is from {}: {cause}",
            rfc3339_seconds(volume.since)
        ),
        false => format!("{claim} has no backup: {cause}"),
    }
}

/// The domains that are not ready.
pub(crate) fn of_domains(cluster: &Cluster) -> impl Iterator<Item = &String> {
    let health = cluster
        .health
        .iter()
        .filter(|_| cluster.phase == Phase::Running);
    health.flat_map(|it| &it.domain_problems)
}

/// The dead hosts that are being removed, and still have volumes.
pub(super) fn stranded(cluster: &Cluster) -> impl Iterator<Item = &Slot> {
    let dead = cluster
        .slots
        .iter()
        .filter(|it| it.state == SlotState::Dead);
    dead.filter(|it| !cluster.claims_on(&it.name).is_empty())
}

/// The workers that are down, and whose volumes no longer wait for them.
fn given_up(cluster: &Cluster) -> impl Iterator<Item = &Slot> {
    cluster.members(Role::Worker).filter(|it| {
        cluster.down_since(&it.name).is_some()
            && !cluster.claims_at_risk(&it.name).is_empty()
            && !has_needed_volumes(cluster, it)
    })
}

/// The hosts that are down and stay for their volumes.
pub(crate) fn held(cluster: &Cluster) -> impl Iterator<Item = &Slot> {
    let down = cluster
        .members(Role::Worker)
        .filter(|it| cluster.down_since(&it.name).is_some());
    down.filter(|it| has_needed_volumes(cluster, it))
}

/// Whether the last check found a claim on the host whose loss nobody has accepted.
pub(super) fn has_needed_volumes(cluster: &Cluster, slot: &Slot) -> bool {
    !cluster
        .claims_at_risk(&slot.name)
        .iter()
        .all(|it| slot.may_lose(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_whose_loss_is_accepted_has_a_notice_until_it_has_left() {
        let mut cluster = crate::fixtures::running();
        crate::fixtures::down(&mut cluster, &["worker-4"], 0);
        let claims = &mut cluster.health.as_mut().unwrap().claims;
        claims.insert("worker-4".to_owned(), vec!["shop/db".to_owned()]);
        let counts = |cluster: &Cluster| [held(cluster).count(), given_up(cluster).count()];
        assert_eq!(counts(&cluster), [1, 0]);
        cluster.slots[3].consent = Some(crate::model::record::Consent::Operator);
        assert_eq!(counts(&cluster), [0, 1]);
    }

    #[test]
    fn a_volume_is_full_when_its_file_system_has_no_blocks_or_no_inodes() {
        let notice = |space_percent, inodes_percent| {
            of_full_volume(&VolumeUsage {
                claim: "shop/data".to_owned(),
                used_bytes: 11 << 20,
                capacity_bytes: 16 << 20,
                space_percent,
                inodes_percent,
            })
        };
        assert_eq!(notice(None, None), None);
        assert_eq!(notice(Some(84), Some(84)), None);
        assert!(
            notice(Some(100), Some(1))
                .unwrap()
                .contains("is 100 % full")
        );
        assert!(
            notice(Some(2), Some(99))
                .unwrap()
                .contains("99 % of its inodes")
        );
    }
}
