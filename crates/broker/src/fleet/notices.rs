//! What a tenant must know or fix. The operator sees the same texts, but they raise no alert.

use config::roles::Role;
use tenant_api::VolumeUsage;

use crate::decisions::{gate, volumes};
use crate::model::clock::{DAY, Millis, rfc3339, rfc3339_seconds};
use crate::model::record::{Chore, Cluster, Phase, Slot, SlotState, VolumeBackup};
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
        format!(
            "the volumes of {} were deleted with {} on {}, as the {} had accepted",
            it.claims.join(", "),
            it.node,
            &rfc3339(it.at)[..10],
            if it.by_operator { "operator" } else { "tenant" }
        )
    });
    let held = held(cluster).map(|it| {
        format!(
            "{} is down, and is held for the volumes of {}: to give them up, delete the claims or list them in the parameter accept_data_loss",
            it.name,
            cluster.claims_at_risk(&it.name).join(", ")
        )
    });
    let stranded = stranded(cluster).map(|it| {
        format!(
            "{} is down, and the volumes of {} are unavailable until they are on another worker",
            it.name,
            cluster.claims_on(&it.name).join(", ")
        )
    });
    let restored = cluster
        .health
        .iter()
        .flat_map(|it| it.volume_notices.clone());
    let kept = cluster.kept_hosts.iter().enumerate().map(|(index, it)| {
        format!(
            "the disk of {} has newer data of {}, and is kept until {}: ask the operator if you need it",
            it.node,
            it.claims.join(", "),
            rfc3339_seconds(gate::release_at(cluster, index, at).max(at.now))
        )
    });
    let unprotected = volumes::at_risk(cluster, at)
        .map(|it| without_backup(it, it.failure.as_ref().map(|it| &*it[1])));
    let damaged = cluster.volumes.repaired.filter(|since| at.now < since + DAY).map(|since| {
        format!("the storage of the backups was damaged, so restore points from before {} may be unreadable: check their list", rfc3339_seconds(since))
    });
    lost.chain(held)
        .chain(stranded)
        .chain(restored)
        .chain(kept)
        .chain(unprotected)
        .chain(damaged)
        .collect()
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
