//! Whether each volume is available and backed up, and would outlive its worker. Pure.

use std::collections::BTreeMap;

use agent::storage::volume::{
    BACKED_UP, BACKUP_ERROR, CONVERSION_ERROR, HELD, Inventory, MAX_PER_WORKER, RESTORED,
    RESTORED_FROM, Volume,
};
use config::roles::Role;
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};
use indicatif::HumanBytes;
use serde::Serialize;

use crate::checks::health::backups::span;
use crate::model::pki::DAY;
use crate::model::plan::{ClusterPart, View};
use crate::model::problem::{Code, Owner, Problem, messages};
use crate::model::target::{Remedy, Target};
use crate::model::untrusted;
use crate::volumes::model::placement::{self, Origin, Placer, Transfer};

/// A failed backup becomes a problem when the last good one is this old. Until then, the next may succeed.
const STALE_SECONDS: i64 = 2 * DAY;
/// However short the interval of backups, one may take this long.
const MIN_GAP_SECONDS: i64 = 3600;
/// How long a restore is shown.
const RESTORE_SECONDS: i64 = 30 * DAY;
const CLOCK_SKEW_SECONDS: i64 = 10;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub items: Vec<Item>,
    #[serde(serialize_with = "messages")]
    pub problems: Vec<Problem>,
    /// Recent restores and failed backups.
    #[serde(skip)]
    pub notices: Vec<String>,
    /// By worker: the claims that can be moved off it or, if it is down, restored.
    #[serde(skip)]
    pub portable: BTreeMap<String, Vec<String>>,
    /// By worker that is down: those of its portable claims that would be restored, with the times of their backups.
    #[serde(skip)]
    pub rollbacks: BTreeMap<String, Vec<(String, String)>>,
    /// By worker that is down: the groups of portable claims that have room elsewhere, and whose pods need none of its other volumes.
    #[serde(skip)]
    pub separable: BTreeMap<String, Vec<Vec<String>>>,
    /// The claims that should have backups.
    #[serde(skip)]
    pub protected: Vec<String>,
    /// The workers for whose portable volumes the others have no room.
    #[serde(skip)]
    pub without_room: Vec<String>,
    /// By worker: the images that no PersistentVolume lists, as `VOLUME.COPY`.
    #[serde(skip)]
    pub unlisted: BTreeMap<String, Vec<String>>,
    /// By worker: the room that its data disk lacks for the first waiting claim, the first two, and so on.
    #[serde(skip)]
    pub shortfalls: BTreeMap<String, Vec<u64>>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Item {
    claim: String,
    volume: String,
    node: String,
    capacity_bytes: u64,
    used_bytes: Option<u64>,
    space_percent: Option<u8>,
    inodes_percent: Option<u8>,
    backup_age_seconds: Option<u64>,
    /// Whether its class has backups.
    backup: bool,
    snapshots: bool,
}

impl Report {
    pub(crate) fn of(view: &View<'_>, cluster: &ClusterPart) -> Self {
        let inventories = BTreeMap::from_iter(
            view.workers()
                .filter_map(|it| Some((&it.host.name, it.inventory()?))),
        );
        let (mut report, mut portable) = (Self::default(), BTreeMap::<_, Vec<_>>::new());
        for volume in placement::volumes(view) {
            // Its worker may have reported just before it created the image.
            let is_new = volume
                .created()
                .is_some_and(|it| it + CLOCK_SKEW_SECONDS >= view.known.now);
            let inventory = inventories
                .get(&volume.node)
                .filter(|it| !is_new || it.is_mounted(&volume.location));
            report.add(view, volume, inventory);
            let transfer = match view.cluster.is_up(Role::Worker, &volume.node) {
                Some(true) => {
                    (!is_missing(volume, inventory)).then(|| Transfer::new(volume, Origin::Worker))
                }
                _ => {
                    let readable = inventories
                        .get(&volume.node)
                        .or(cluster.readable.get(&volume.node));
                    Transfer::rescue(volume, readable, cluster.backup.as_ref())
                }
            };
            if view.peers.iter().any(|it| it.name == volume.node) {
                portable.entry(&volume.node).or_default().extend(transfer);
            }
        }
        for (worker, transfers) in portable {
            report.portable.insert(
                worker.clone(),
                transfers.iter().map(|it| it.volume.claim()).collect(),
            );
            report.rollbacks.insert(
                worker.clone(),
                transfers.iter().filter_map(Transfer::rollback).collect(),
            );
            let placement = Placer::new(view).without(worker).place(transfers);
            if view.cluster.is_up(Role::Worker, worker) == Some(false) {
                report
                    .separable
                    .insert(worker.clone(), separable(view, worker, &placement.groups));
            }
            report
                .without_room
                .extend(placement.shortage().map(|_| worker.clone()));
        }
        for (node, inventory) in &inventories {
            let demand = inventory.demand.iter().flatten().take(MAX_PER_WORKER);
            let missing = demand.map(|bytes| bytes.saturating_sub(inventory.room));
            let missing = Vec::from_iter(missing.filter(|bytes| *bytes > 0));
            report
                .shortfalls
                .extend((!missing.is_empty()).then(|| ((*node).clone(), missing)));
            if inventory.is_crowded && !inventory.images.is_empty() {
                report.notices.push(format!(
                    "the disk with the volumes of {node} is too full for restore points: free some space on it, or move a volume"
                ));
            }
            for name in view
                .cluster
                .provided
                .iter()
                .flat_map(|it| inventory.unregistered(it))
            {
                let text = format!(
                    "a pod on {node} uses {name}, whose PersistentVolume was deleted: copy its files to a new claim"
                );
                report
                    .problems
                    .push(Code::Volume.problem(text).owned_by(Owner::Tenant));
            }
        }
        if let Some(volumes) = &view.cluster.provided {
            for (node, inventory) in inventories
                .iter()
                .map(|(node, it)| (*node, it))
                .chain(&cluster.readable)
            {
                report.add_unlisted(view, node, inventory, volumes);
            }
        }
        if view.cluster.nodes.is_some() && view.cluster.provided.is_none() {
            report
                .problems
                .push(Code::ApiUnavailable.problem("no API server lists them"));
        }
        report
    }

    /// By worker: the claims whose volumes are images, and the images without a claim.
    pub(crate) fn images(&self) -> BTreeMap<String, Vec<String>> {
        let mut images = self.unlisted.clone();
        for item in self.items.iter().filter(|it| it.snapshots) {
            let own = images.entry(item.node.clone()).or_default();
            own.push(item.claim.clone());
        }
        images
    }

    /// How full each volume is whose worker has responded.
    pub(crate) fn usage(&self) -> Vec<tenant_api::VolumeUsage> {
        let usage = |it: &Item| {
            Some(tenant_api::VolumeUsage {
                claim: it.claim.clone(),
                used_bytes: it.used_bytes?,
                capacity_bytes: it.capacity_bytes,
                space_percent: it.space_percent,
                inodes_percent: it.inodes_percent,
            })
        };
        self.items.iter().filter_map(usage).collect()
    }

    fn add_unlisted(
        &mut self,
        view: &View<'_>,
        node: &str,
        inventory: &Inventory,
        volumes: &[Volume],
    ) {
        let unlisted = inventory.unlisted(node, volumes).take(MAX_PER_WORKER);
        // A broker backs up the copies that a restore has superseded, and reports them itself.
        let is_ordered = matches!(view.target, Target::Ordered(_));
        let reported = unlisted.filter(|(image, volume)| {
            volume.is_none_or(|it| {
                it.copy() <= Some(image.copy) || !is_ordered && !it.was_moved_from(image)
            })
        });
        let names = Vec::from_iter(reported.map(|(image, _)| image.stem()));
        if !names.is_empty() && !self.unlisted.contains_key(node) {
            self.notices.push(format!(
                "{node} keeps data that no PersistentVolume lists, in {}: it is not backed up, and the worker is not removed unless its loss is accepted",
                names.join(", ")
            ));
            self.unlisted.insert(node.to_owned(), names);
        }
    }

    fn add(&mut self, view: &View<'_>, volume: &Volume, inventory: Option<&Inventory>) {
        let (claim, node) = (volume.claim(), &volume.node);
        let age = |key| volume.time(key).map(|it| (view.known.now - it).max(0));
        let limit = longest_gap(view, volume);
        if is_missing(volume, inventory) || view.peers.iter().all(|it| it.name != *node) {
            let restore = match &view.target {
                Target::Ordered(_) => "the parameter restore_volumes".to_owned(),
                target => format!("`{}`", target.command("restore --claim")),
            };
            let what = match is_missing(volume, inventory) {
                true => format!(
                    "{claim} has lost its data on {node}: use {restore}, or delete the claim"
                ),
                false => format!(
                    "{claim} has no data, because {node} has left: use {restore} with the name or time of one of its restore points, or delete the claim"
                ),
            };
            self.problems
                .push(Code::Volume.problem(what).owned_by(Owner::Tenant));
            // Only the tenant can restore it, but a disk that loses files is the operator's concern.
            if is_missing(volume, inventory) && matches!(view.target, Target::Ordered(_)) {
                let what =
                    format!("the image of {claim} is missing on {node}: check that worker's disk");
                self.problems.push(Code::Volume.problem(what));
            }
        } else if volume.awaits_switch() {
            let what = format!(
                "{claim} is stopped, because a restore of its pod's claims was interrupted: repeat that restore, or restore its undo point"
            );
            self.problems
                .push(Code::Volume.problem(what).owned_by(Owner::Tenant));
        } else if volume.annotation(HELD).is_some() {
            let problem =
                Code::Volume.problem(format!("{claim} is stopped by an unfinished transfer"));
            self.problems
                .push(problem.with_remedy(&view.target, Remedy::Apply));
        } else if is_unmounted(volume, inventory) {
            let what = format!(
                "{claim} is not mounted: see `journalctl --unit gatehouse-storage` on {node}"
            );
            self.problems.push(Code::Volume.problem(what));
        } else if let Some(inventory) = inventory.filter(|it| it.is_read_only(&volume.location)) {
            let what = format!(
                "{claim} is read-only after an error: delete the pods that use it, so that {node} can check it"
            );
            let owner = Owner::tenant_if(inventory.in_use.contains(volume.name()));
            self.problems
                .push(Code::Volume.problem(what).owned_by(owner));
        } else if let Some(error) = volume.annotation(BACKUP_ERROR) {
            // A tenant can write this annotation, so a broker goes by its own records.
            let is_ordered = matches!(view.target, Target::Ordered(_));
            let owner =
                Owner::tenant_if(is_ordered || error.contains(config::phrases::BACKUP_QUOTA));
            let what = format!(
                "the last backup of {claim} failed: {}",
                untrusted::line(error)
            );
            match owner == Owner::Tenant
                || age(BACKED_UP).is_none_or(|it| it > limit.unwrap_or(STALE_SECONDS))
            {
                true => self
                    .problems
                    .push(Code::VolumeBackup.problem(what).owned_by(owner)),
                false => self.notices.push(format!(
                    "the last backup of {claim} failed, so its newest is older than the cluster's"
                )),
            }
        } else if let Some(age) = age(BACKED_UP).or(volume.created().map(|it| view.known.now - it))
            && limit.is_some_and(|it| age > it)
        {
            let what = format!(
                "{claim} has had no backup for {}: see `journalctl --unit 'gatehouse-*backup'` on the masters",
                span(age.unsigned_abs())
            );
            self.problems.push(Code::VolumeBackup.problem(what));
        }
        if !volume.is_bound() {
            self.notices.push(format!(
                "the volume {claim} is retained without a claim: bind a claim to it, or set its reclaim policy to Delete to delete its data"
            ));
        }
        if volume.is_backed_up() {
            self.protected.push(claim.clone());
        }
        self.notices
            .extend(inventory.and_then(|it| unconverted(view, volume, it)));
        if let (Some(..RESTORE_SECONDS), Some(from)) = (age(RESTORED), volume.time(RESTORED_FROM)) {
            self.notices.push(format!(
                "the volume of {claim} was restored with its data as of {}",
                rfc3339_seconds(from_unix_seconds(from.max(0)))
            ));
        }
        let image = inventory.and_then(|it| it.image(&volume.location));
        self.items.push(Item {
            claim,
            volume: volume.name().to_owned(),
            node: node.clone(),
            capacity_bytes: volume.capacity,
            used_bytes: image.and_then(|image| image.used),
            space_percent: image.and_then(|image| image.space_percent),
            inodes_percent: image.and_then(|image| image.inodes_percent),
            backup_age_seconds: age(BACKED_UP).map(i64::unsigned_abs),
            backup: volume.is_backed_up(),
            snapshots: volume.has_snapshots(),
        });
    }

    /// One line for each volume.
    pub(crate) fn lines(&self) -> Vec<String> {
        let line = |it: &Item| {
            let used = it
                .used_bytes
                .map(|it| format!("{} of ", HumanBytes(it)))
                .unwrap_or_default();
            let none = if it.backup {
                "no backup"
            } else {
                "no backups by its class"
            };
            let backup = it
                .backup_age_seconds
                .map_or(none.to_owned(), |it| format!("backed up {} ago", span(it)));
            format!(
                "{} on {}: {used}{}, {backup}",
                it.claim,
                it.node,
                HumanBytes(it.capacity_bytes)
            )
        };
        self.items.iter().map(line).collect()
    }
}

fn separable(view: &View<'_>, worker: &str, groups: &[Vec<Transfer>]) -> Vec<Vec<String>> {
    let (Some(pods), Some(bound)) = (
        &view.cluster.pods,
        view.cluster.bound_claims(Role::Worker, worker),
    ) else {
        return Vec::new();
    };
    let is_whole = |claims: &Vec<String>| {
        let mut companions = claims
            .iter()
            .flat_map(|claim| Placer::companions_in(pods, claim));
        companions.all(|other| claims.contains(&other) || !bound.contains(&other))
    };
    let claims = groups
        .iter()
        .map(|group| Vec::from_iter(group.iter().map(|it| it.volume.claim())));
    claims.filter(is_whole).collect()
}

/// The age, in seconds, at which a volume's scheduled backup is overdue.
fn longest_gap(view: &View<'_>, volume: &Volume) -> Option<i64> {
    let schedule = view
        .spec
        .backup
        .as_ref()
        .filter(|_| volume.is_backed_up())?;
    // A pod's volumes get restore points only if all of them have snapshots.
    let companions = Placer::companions_in(
        view.cluster.pods.as_deref().unwrap_or_default(),
        &volume.claim(),
    );
    let mut together =
        placement::volumes(view).filter(|it| it.is_backed_up() && companions.contains(&it.claim()));
    let gap = match !schedule.volumes_every.is_zero()
        && volume.has_snapshots()
        && together.all(Volume::has_snapshots)
    {
        true => 4 * schedule.volumes_every.min(schedule.every),
        false => 2 * schedule.every,
    };
    Some(gap.as_secs().cast_signed().max(MIN_GAP_SECONDS))
}

/// The notice for a volume that is not a plain image.
fn unconverted(view: &View<'_>, volume: &Volume, inventory: &Inventory) -> Option<String> {
    let condition = if inventory.is_in_container(&volume.location)
        && view.stack.release.is_current()
    {
        let cause = volume.annotation(CONVERSION_ERROR).map(untrusted::line);
        let cause = cause.map(|it| format!(", and its conversion has failed ({it})"));
        format!(
            "is in a Btrfs container, which slows its writes{}",
            cause.unwrap_or_default()
        )
    } else if !volume.has_snapshots() && volume.is_backed_up() {
        "has no snapshots, so it has no frequent restore points and each backup pauses its writes"
            .to_owned()
    } else {
        return None;
    };
    let remedy = match &view.target {
        Target::Ordered(_) => "the parameter convert_volume".to_owned(),
        target => format!("`{}`", target.command("volume convert")),
    };
    Some(format!(
        "{} {condition}: convert it with {remedy}",
        volume.claim()
    ))
}

fn is_missing(volume: &Volume, inventory: Option<&Inventory>) -> bool {
    volume.copy().is_some() && inventory.is_some_and(|it| !it.has(&volume.location))
}

fn is_unmounted(volume: &Volume, inventory: Option<&Inventory>) -> bool {
    volume.copy().is_some() && inventory.is_some_and(|it| !it.is_mounted(&volume.location))
}
