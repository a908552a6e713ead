//! Keeps pods away from volumes whose data is being replaced.

use std::time::Duration;

use agent::storage::volume::{self, HELD, Volume};
use anyhow::{Result, bail};
use config::cluster::Blocked;
use serde_json::{Value, json};

use crate::host::site::{Refusal, Site};
use crate::host::wait::listed;
use crate::model::error::Error;
use crate::model::kube::{self, Pod};
use crate::volumes::model::placement::Transfer;

/// How long pods may take to stop once they are deleted, and a worker to mount a volume.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);

/// How pods are stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// As their disruption budgets allow.
    Evict,
    Delete,
    /// Their worker cannot confirm it.
    Forget,
}

/// Keeps the scheduler from placing a volume's pods on its current Node, if that exists.
pub(crate) fn remove_node_label(site: &Site<'_>, volume: &Volume) -> Result<()> {
    let kube = site.kube();
    if kube
        .get(&kube::names("nodes").name(&volume.node))?
        .is_none()
    {
        return Ok(());
    }
    let patch = json!({"metadata": {"labels": {volume::node_label(volume.name()): null}}});
    kube.patch("nodes", None, &volume.node, &patch)
}

/// Keeps new pods away from the volumes, and stops those that use them.
pub(super) fn stop_pods(site: &Site<'_>, group: &[Transfer], how: Stop) -> Result<()> {
    let is_planned = how == Stop::Evict;
    let volumes = || group.iter().map(|it| &it.volume);
    for volume in volumes().filter(|it| it.copy().is_some() && !it.awaits_switch()) {
        hold(site, volume.name(), true)?;
        remove_node_label(site, volume)?;
    }
    for volume in volumes() {
        let (host, what) = (
            &volume.node,
            format!("the pods of {} to stop", volume.claim()),
        );
        if how == Stop::Forget || site.host(host).is_err() {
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
                .urgent()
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
pub(super) fn users(site: &Site<'_>, volume: &Volume) -> Result<Vec<Pod>> {
    let mut pods = site.kube().list(&kube::pods().on_node(&volume.node))?;
    pods.retain(|pod| !pod.is_finished && pod.full_claims().any(|it| it == volume.claim()));
    Ok(pods)
}

pub(super) fn delete_pods(site: &Site<'_>, volume: &Volume) -> Result<()> {
    users(site, volume)?
        .iter()
        .try_for_each(|it| delete(site, it))
}

fn delete(site: &Site<'_>, pod: &Pod) -> Result<()> {
    site.kube()
        .delete(&kube::pods().namespace(&pod.namespace).name(&pod.name))
        .map(drop)
}

pub(crate) fn hold(site: &Site<'_>, volume: &str, is_held: bool) -> Result<()> {
    match patch(
        site,
        volume,
        &json!({"metadata": {"annotations": {HELD: is_held.then_some("yes")}}}),
    ) {
        Err(error) if Refusal::status(&error) == Some(404) => Ok(()),
        result => result,
    }
}

pub(super) fn resume(site: &Site<'_>, group: &[Transfer]) -> Result<()> {
    group
        .iter()
        .filter(|it| !it.volume.awaits_switch())
        .try_for_each(|it| hold(site, it.volume.name(), false))
}

pub(super) fn patch(site: &Site<'_>, volume: &str, patch: &Value) -> Result<()> {
    site.kube().patch("persistentvolumes", None, volume, patch)
}
