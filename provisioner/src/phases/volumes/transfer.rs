//! Moves and restores volumes.
//!
//! A new copy is staged and verified first. One change of the PersistentVolume then makes it the current one, and the old copy is
//! deleted only after the new one is mounted. An interruption therefore leaves one copy that counts.

use std::time::{Duration, SystemTime};

use agent::storage::jobs::Job;
use agent::storage::stream;
use agent::storage::volume::{
    self, COPY, HELD, Location, NODE, RESTORED, RESTORED_FROM, Store, Volume,
};
use anyhow::{Context as _, Result, bail, ensure};
use config::cluster::Blocked;
use config::roles::Role;
use daemon::timestamp::{rfc3339_seconds, unix_millis};
use serde_json::{Map, Value, json};

use crate::backup::restic::Restic;
use crate::host::site::{Refusal, Site};
use crate::host::wait::{listed, unless};
use crate::model::catalog::{Entry, Source, VolumeBackup};
use crate::model::error::Error;
use crate::model::kube::{self, Pod};
use crate::model::plan::placement::{Origin, Transfer};
use crate::phases::{nodes, removal};

/// How long pods may take to stop once they are deleted, and a worker to mount a volume.
const TIMEOUT: Duration = Duration::from_secs(180);

/// A verified copy on the target.
struct Staged<'a> {
    transfer: &'a Transfer,
    copy: u64,
    capacity: u64,
}

/// Moves volumes off a running worker. After a failure, their pods start there again.
pub(super) fn move_from(site: &Site<'_>, host: &str, group: &[Transfer]) -> Result<()> {
    let has_node = nodes::cordon(site, host)?;
    let attempt = || {
        stop_pods(site, group, true)?;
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
            &stage_all(site, &Vec::from_iter(group.iter().filter_map(refresh)))?,
        )
    };
    let Err(error) = attempt() else { return Ok(()) };
    resume(site, group).with_context(|| format!("{error:#}"))?;
    if has_node {
        nodes::take_back(site, host).with_context(|| format!("{error:#}"))?;
    }
    if site.spec.eviction.blocked == Blocked::Skip
        && matches!(error.downcast_ref(), Some(Error::Blocked(_)))
    {
        site.skip(host, &format!("{error:#}"));
        return Ok(());
    }
    Err(error)
}

/// Restores a dead worker's volumes on others. The caller's gate decides last, because the worker may recover meanwhile.
pub(super) fn rescue(site: &Site<'_>, host: &str, transfers: &[Transfer]) -> Result<()> {
    let staged = stage_all(site, transfers)?;
    removal::confirm_except(
        site,
        Role::Worker,
        host,
        &Vec::from_iter(transfers.iter().map(|it| it.volume.claim())),
    )?;
    stop_pods(site, transfers, false)?;
    commit(site, &staged)
}

/// Replaces the data of volumes, and restarts their pods.
pub(crate) fn restore(site: &Site<'_>, group: &[Transfer]) -> Result<()> {
    let staged = stage_all(site, group)?;
    let result = stop_pods(site, group, false).and_then(|()| commit(site, &staged));
    result.or_else(|error| {
        resume(site, group)
            .with_context(|| format!("{error:#}"))
            .and(Err(error))
    })
}

/// Replaces the files of a static volume on its own worker, and restarts its pods.
pub(crate) fn restore_directory(
    site: &Site<'_>,
    volume: &Volume,
    backup: &VolumeBackup,
    entry: &Entry,
) -> Result<()> {
    import(
        site,
        &volume.node,
        &Job::Import {
            location: volume.location.clone(),
            current: None,
            convert: None,
        },
        backup,
        entry,
    )?;
    delete_pods(site, volume)?;
    let terminating = || {
        Ok(users(site, volume)?
            .iter()
            .filter(|it| it.is_terminating)
            .map(Pod::full_name)
            .collect())
    };
    site.poll(&volume.node, "the pods to stop", TIMEOUT)
        .require(terminating)?;
    site.storage::<()>(&volume.node, &Job::KeepOnly(volume.location.clone()))?;
    patch(
        site,
        volume.name(),
        &json!({"metadata": {"annotations": restored(entry)}}),
    )?;
    announce(site, volume, entry);
    Ok(())
}

/// Sends a snapshot to an import job, which verifies it.
pub(crate) fn import(
    site: &Site<'_>,
    host: &str,
    job: &Job,
    backup: &VolumeBackup,
    entry: &Entry,
) -> Result<()> {
    let restic = Restic::new(backup, site.spec, site.bundle, &site.environment.cancel)?;
    let what = format!("restoring {}", entry.source.claim);
    let progress = site.progress(host, &what, entry.bytes);
    site.import(host, job, |output| {
        stream::send(output, Some(&entry.digest), |output| {
            restic.read(entry, |it| stream::copy(it, output, progress).map(drop))
        })
    })
}

fn stage_all<'a>(site: &Site<'_>, transfers: &'a [Transfer]) -> Result<Vec<Staged<'a>>> {
    transfers
        .iter()
        .map(|it| stage(site, it).with_context(|| format!("cannot copy {}", it.volume.claim())))
        .collect()
}

fn stage<'a>(site: &Site<'_>, transfer: &'a Transfer) -> Result<Staged<'a>> {
    let Transfer { volume, to, .. } = transfer;
    ensure!(!site.is_skipped(to), "{to} is skipped");
    let now = unix_millis(SystemTime::now()).unsigned_abs();
    let copy = now.max(volume.copy().unwrap_or_default().wrapping_add(1));
    let job = |source: &Source, used| Job::Import {
        location: location(volume, copy),
        current: volume.copy(),
        convert: source.is_static().then(|| source.image_size(used)),
    };
    let (copy, capacity) = match &transfer.from {
        Origin::Present(image) => (image.copy, image.bytes),
        Origin::Backup(backup, entry) => {
            import(site, to, &job(&entry.source, entry.bytes), backup, entry)?;
            (copy, transfer.size())
        }
        Origin::Worker => {
            let (source, what) = (
                Source::of(volume),
                format!("copying {} to {to}", volume.claim()),
            );
            let export = Job::Export {
                location: volume.location.clone(),
                is_stopped: true,
            };
            site.export(&volume.node, &export, |used, input| {
                site.import(to, &job(&source, used), |output| {
                    stream::copy(input, output, site.progress(&volume.node, &what, used)).map(drop)
                })?;
                site.say(
                    &volume.node,
                    &format!("verified the copy of {} on {to}", volume.claim()),
                );
                Ok((copy, source.image_size(used)))
            })?
        }
    };
    Ok(Staged {
        transfer,
        copy,
        capacity,
    })
}

fn commit(site: &Site<'_>, staged: &[Staged<'_>]) -> Result<()> {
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
        if volume.copy().is_some() {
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
        entry.inspect(|it| announce(site, volume, it));
    }
    for &Staged {
        transfer: Transfer { volume, to, .. },
        copy,
        ..
    } in staged
    {
        let (new, what) = (
            location(volume, copy),
            format!("gatehouse-storage.service to mount {}", volume.claim()),
        );
        site.poll(to, &what, TIMEOUT)
            .require(|| Ok(unless(site.inventory(to)?.is_mounted(&new))))?;
        // The controller deletes it later if this fails.
        let _ = site.storage::<()>(&volume.node, &Job::KeepOnly(new));
    }
    Ok(())
}

/// Keeps new pods away from the volumes, and stops those that use them. `is_planned`: disruption budgets count.
fn stop_pods(site: &Site<'_>, group: &[Transfer], is_planned: bool) -> Result<()> {
    let volumes = || group.iter().map(|it| &it.volume);
    for volume in volumes().filter(|it| it.copy().is_some()) {
        hold(site, volume.name(), true)?;
        if site
            .kube()
            .get(&kube::names("nodes").name(&volume.node))?
            .is_some()
        {
            site.kube().patch(
                "nodes",
                None,
                &volume.node,
                &json!({"metadata": {"labels": {volume::node_label(volume.name()): null}}}),
            )?;
        }
    }
    for volume in volumes() {
        let (host, what) = (
            &volume.node,
            format!("the pods of {} to stop", volume.claim()),
        );
        if site.host(host).is_err() {
            for pod in users(site, volume)? {
                site.kube().force_delete(
                    &kube::pods()
                        .namespace(&pod.namespace)
                        .name(&pod.name)
                        .on_node(host),
                )?;
            }
            continue;
        }
        let obstacles = |evicts: bool| {
            let mut obstacles = Vec::new();
            for pod in users(site, volume)?.iter().filter(|it| !it.is_terminating) {
                let stopped = if evicts {
                    site.kube().evict(pod)
                } else {
                    delete(site, pod)
                };
                obstacles.extend(
                    stopped
                        .err()
                        .map(|it| format!("{}: {it:#}", pod.full_name())),
                );
            }
            obstacles.extend(
                site.inventory(host)?
                    .in_use
                    .contains(volume.name())
                    .then(|| "it is still mounted".to_owned()),
            );
            Ok(obstacles)
        };
        if is_planned {
            match site
                .poll(host, &what, site.spec.eviction.timeout)
                .remaining(|| obstacles(true))?
            {
                left if left.is_empty() => continue,
                _ if site.spec.eviction.blocked == Blocked::Force => {}
                left => bail!(Error::Blocked(format!(
                    "the pods of {} do not stop{}. The worker is still in service; fix the cause, or set `eviction: {{blocked: force}}`",
                    volume.claim(),
                    listed(&left)
                ))),
            }
        }
        // Only a cordon keeps pods away from a static volume, so a restore replaces them after its commit.
        if is_planned || volume.copy().is_some() {
            site.poll(host, &what, TIMEOUT)
                .require(|| obstacles(false))?;
        }
    }
    Ok(())
}

/// The pods that use a volume on its worker.
fn users(site: &Site<'_>, volume: &Volume) -> Result<Vec<Pod>> {
    let mut pods = site.kube().list(&kube::pods().on_node(&volume.node))?;
    pods.retain(|pod| !pod.is_finished && pod.full_claims().any(|it| it == volume.claim()));
    Ok(pods)
}

fn delete_pods(site: &Site<'_>, volume: &Volume) -> Result<()> {
    users(site, volume)?
        .iter()
        .try_for_each(|it| delete(site, it))
}

fn delete(site: &Site<'_>, pod: &Pod) -> Result<()> {
    site.kube()
        .delete(&kube::pods().namespace(&pod.namespace).name(&pod.name))
        .map(drop)
}

pub(super) fn hold(site: &Site<'_>, volume: &str, is_held: bool) -> Result<()> {
    match patch(
        site,
        volume,
        &json!({"metadata": {"annotations": {HELD: is_held.then_some("yes")}}}),
    ) {
        Err(error) if Refusal::status(&error) == Some(404) => Ok(()),
        result => result,
    }
}

fn resume(site: &Site<'_>, group: &[Transfer]) -> Result<()> {
    group
        .iter()
        .try_for_each(|it| hold(site, it.volume.name(), false))
}

fn patch(site: &Site<'_>, volume: &str, patch: &Value) -> Result<()> {
    site.kube().patch("persistentvolumes", None, volume, patch)
}

fn location(volume: &Volume, copy: u64) -> Location {
    Location {
        volume: volume.name().to_owned(),
        store: Store::Image(copy),
    }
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
