//! Moves and restores volumes.
//!
//! A new copy is staged and verified first. One change of the PersistentVolume then makes it the current one, and the old copy is
//! deleted only after the new one is mounted. An interruption therefore leaves one copy that counts.

mod copy;
pub(crate) mod pods;
pub(crate) mod replace;
mod rounds;

use std::time::SystemTime;

use agent::storage::jobs::Job;
use agent::storage::volume::{self, COPY, HELD, MOVED, NODE, RESTORED, RESTORED_FROM, Volume};
use anyhow::{Context as _, Result, ensure};
use config::cluster::{Blocked, Host};
use config::roles::Role;
use daemon::timestamp::{rfc3339_seconds, unix_seconds};
use deletion::{CopyLocation, Reason};
use serde_json::{Map, Value, json};

pub(crate) use self::copy::import_directory;
use self::copy::{Staged, location, precopy, stage_all};
pub(super) use self::pods::hold;
use self::pods::{Stop, TIMEOUT, delete_pods, patch, resume, stop_pods};
use crate::host::site::Site;
use crate::host::wait::unless;
use crate::model::error::Error;
use crate::phases::{nodes, removal};
use crate::volumes::backup::restores;
use crate::volumes::model::catalog::{Entry, VolumeBackup};
use crate::volumes::model::placement::{Origin, Transfer};

/// Moves volumes off a running worker that leaves. After a failure, their pods start there again.
pub(super) fn move_from(site: &Site<'_>, host: &str, group: &[Transfer]) -> Result<()> {
    match move_group(site, host, group, true) {
        Err(error)
            if site.spec.eviction.blocked == Blocked::Skip
                && matches!(error.downcast_ref(), Some(Error::Blocked(_))) =>
        {
            site.skip(host, &format!("{error:#}"));
            Ok(())
        }
        result => result,
    }
}

/// Moves volumes from a running worker to any, and restarts their pods. `is_leaving`: the worker stays cordoned.
pub(crate) fn move_group(
    site: &Site<'_>,
    host: &str,
    group: &[Transfer],
    is_leaving: bool,
) -> Result<()> {
    let copied = precopy(site, group)?;
    // Only a cordon keeps pods away from a static volume.
    let is_cordoned = (is_leaving || group.iter().any(|it| it.volume.copy().is_none()))
        && nodes::cordon(site, host)?;
    let attempt = || {
        stop_pods(site, group, Stop::Evict)?;
        // Their sizes may have changed since the plan, and an ephemeral claim goes with its pod.
        let current = site.kube().volumes()?;
        let refresh = |old: &Transfer| {
            let volume = current
                .iter()
                .find(|it| it.location == old.volume.location && it.is_wanted())?;
            Some(Transfer {
                volume: volume.clone(),
                ..old.clone()
            })
        };
        commit(
            site,
            &stage_all(
                site,
                &Vec::from_iter(group.iter().filter_map(refresh)),
                &copied,
            )?,
            None,
        )
    };
    let replicated = group
        .iter()
        .filter(|it| copied.iter().any(|copy| copy.is_of(it)));
    let hosts = Vec::from_iter(replicated.flat_map(|it| [host, &it.to]));
    let result = site.with_standby(&hosts, attempt);
    let cause = result.as_ref().map_or_else(
        |it| format!("{it:#}"),
        |()| "the volumes have moved".to_owned(),
    );
    if result.is_err() {
        resume(site, group).context(cause.clone())?;
    }
    if is_cordoned && (result.is_err() || !is_leaving) {
        nodes::take_back(site, host).context(cause)?;
    }
    result
}

/// Takes the volumes of a worker that is down to others. The caller's gate decides last, because the worker may recover meanwhile.
pub(crate) fn rescue(
    site: &Site<'_>,
    host: &str,
    source: Option<&Host>,
    transfers: &[Transfer],
) -> Result<()> {
    let (moved, restored): (Vec<_>, Vec<_>) = transfers
        .iter()
        .cloned()
        .partition(|it| matches!(it.from, Origin::Worker));
    let copied = precopy(site, &moved)?;
    let mut staged = stage_all(site, &restored, &copied)?;
    if let Some(source) = source.filter(|_| !restored.is_empty())
        && let Some(inventory) = site.peek(source)?
    {
        ensure!(
            !restored.iter().any(|it| inventory.has(&it.volume.location)),
            "it responds again, so its volumes can be moved without a loss: {}",
            site.advise(crate::model::target::Remedy::Retry)
        );
    }
    removal::confirm_except(site, Role::Worker, host, transfers)?;
    if !moved.is_empty() {
        // Its kubelet or its runtime cannot stop them.
        let copy = site
            .storage::<()>(host, &Job::StopPods)
            .and_then(|()| stage_all(site, &moved, &copied));
        // If this fails too, the next `apply` starts kubelet.
        staged.extend(copy.inspect_err(|_| drop(site.storage::<()>(host, &Job::StartPods)))?);
    }
    stop_pods(site, transfers, Stop::Forget)?;
    commit(site, &staged, None)
}

/// Creates the PersistentVolume of a new claim, with a backup's data.
pub(crate) fn create(site: &Site<'_>, transfer: &Transfer) -> Result<()> {
    let transfers = std::slice::from_ref(transfer);
    for Staged { copy, capacity, .. } in stage_all(site, transfers, &[])? {
        let Transfer { volume, to, from } = transfer;
        let mut object = Volume::new(
            volume.name(),
            to,
            copy,
            capacity,
            volume.object["spec"].clone(),
        )
        .object;
        if let (Origin::Backup(_, entry), Some(annotations)) =
            (from, object["metadata"]["annotations"].as_object_mut())
        {
            annotations.extend(restored(entry));
            // That backup is the original's.
            annotations.remove(volume::BACKED_UP);
        }
        site.kube().create(&[object])?;
        // A copy under another name leaves the original's restore points as they are.
        if let Origin::Backup(backup, entry) = from
            && entry.source.claim == volume.claim()
        {
            supersede(site, volume, backup, entry);
        }
        wait_for_mount(site, transfer, copy)?;
    }
    Ok(())
}

/// Puts staged copies into service. Without a reason in `replaced`, the data that a backup replaces stays on its worker.
fn commit(site: &Site<'_>, staged: &[Staged<'_>], replaced: Option<Reason>) -> Result<()> {
    for &Staged {
        transfer: Transfer { volume, to, from },
        copy,
        capacity,
    } in staged
    {
        let entry = if let Origin::Backup(_, entry) = from {
            Some(entry)
        } else {
            None
        };
        let mut annotations = entry.map(|it| restored(it)).unwrap_or_default();
        if let Some(old) = volume.copy() {
            if matches!(from, Origin::Worker) {
                annotations.insert(MOVED.to_owned(), json!(volume::move_record(old, copy)));
            }
            annotations.extend([
                (COPY.to_owned(), json!(copy.to_string())),
                (HELD.to_owned(), Value::Null),
            ]);
            // If the claim has grown since the backup, the worker grows the volume again.
            let spec = json!({"capacity": {"storage": volume::to_quantity(capacity)}});
            patch(
                site,
                volume.name(),
                &json!({"metadata": {"labels": {NODE: to}, "annotations": annotations}, "spec": spec}),
            )?;
        } else {
            // Its path and its node affinity are immutable.
            let mut image = Volume::new(
                volume.name(),
                to,
                copy,
                capacity,
                volume.object["spec"].clone(),
            )
            .object;
            image["metadata"]["annotations"]
                .as_object_mut()
                .expect("it has annotations")
                .extend(annotations);
            site.kube().replace_volume(volume.name(), Some(&image))?;
            if volume.node == *to || site.is_worker(&volume.node) {
                delete_pods(site, volume)?;
            }
        }
        if let Origin::Backup(backup, entry) = from {
            supersede(site, volume, backup, entry);
            announce(site, volume, entry);
        }
    }
    for &Staged { transfer, copy, .. } in staged {
        wait_for_mount(site, transfer, copy)?;
        let volume = &transfer.volume;
        let reason = match transfer.from {
            Origin::Worker => Some(Reason::VerifiedCopy(CopyLocation::MovedVolume)),
            Origin::Backup(..) => replaced,
        };
        if let Some(reason) = reason {
            // If this fails, the controller deletes the source of a move later, and keeps any other copy.
            let _ = site.storage::<()>(
                &volume.node,
                &Job::DeleteCopy(volume.location.clone(), reason),
            );
        }
    }
    Ok(())
}

fn wait_for_mount(
    site: &Site<'_>,
    Transfer { volume, to, .. }: &Transfer,
    copy: u64,
) -> Result<()> {
    let what = format!("gatehouse-storage.service to mount {}", volume.claim());
    site.poll(to, &what, TIMEOUT).require(|| {
        Ok(unless(
            site.inventory(to)?.is_mounted(&location(volume, copy)),
        ))
    })
}

fn restored(entry: &Entry) -> Map<String, Value> {
    let times = [
        (RESTORED, &rfc3339_seconds(SystemTime::now())),
        (RESTORED_FROM, &entry.taken),
        (volume::BACKED_UP, &entry.taken),
    ];
    times
        .into_iter()
        .map(|(key, time)| (key.to_owned(), json!(time)))
        .collect()
}

/// Notes that a volume's restore points since `entry` have data that is now replaced.
fn supersede(site: &Site<'_>, volume: &Volume, backup: &VolumeBackup, entry: &Entry) {
    let (claim, now) = (volume.claim(), unix_seconds(SystemTime::now()));
    // The directory may be a read-only copy.
    if let Err(error) = restores::add(&backup.directory, &claim, &volume.location, entry, now) {
        site.environment.notice(&format!(
            "warning: until its next restore point, a restore of {claim} needs --at to avoid the replaced data: {error:#}"
        ));
    }
}

/// Tells the operator and the tenant how old the data is.
fn announce(site: &Site<'_>, volume: &Volume, entry: &Entry) {
    let message = format!(
        "the volume of {} was restored with its data as of {}",
        volume.claim(),
        entry.taken
    );
    site.environment.notice(&message);
    // The annotations last longer than an event, so a failure here loses nothing.
    let _ = site.kube().create(&[volume::warning(
        &volume.object["spec"]["claimRef"],
        "VolumeRestored",
        &message,
        &rfc3339_seconds(SystemTime::now()),
    )]);
}
