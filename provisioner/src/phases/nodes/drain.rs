//! Moving a worker's pods elsewhere, and saying what prevents it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use config::cluster::{Blocked, Eviction};
use serde_json::json;

use super::replacements::{self, Workloads};
use super::{VACATED, WAS_CORDONED, announces, find, node, patch, take_back};
use crate::host::site::Site;
use crate::host::wait::listed;
use crate::model::error::Error;
use crate::model::kube::{self, Lease};
use crate::model::render::registrar;
use crate::model::untrusted;

/// How long deleted pods may take to stop, however short `eviction.timeout` is.
const FORCE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long another controller manager may take to lead: it gives the one before it 15 s.
const LEAD: Duration = Duration::from_secs(60);

/// How long a webhook may be unavailable before a drain, as one is whose own pod has just moved.
const WEBHOOK: Duration = Duration::from_secs(30);

/// Routers stop to lead here first, then its pods go, as their disruption budgets allow, and others replace them. If not, the
/// node takes pods again. Whether they have gone.
pub(super) fn vacate(site: &Site<'_>, host: &str) -> Result<bool> {
    if find(site, host)?.is_none() {
        return Ok(true);
    }
    controllers_lead(site, host)?;
    mark(site, host)?;
    let Err(error) = drain(site, host) else {
        return Ok(true);
    };
    let error = match take_back(site, host) {
        Ok(_) => error,
        Err(other) => error.context(format!("{other:#}")),
    };
    // Neither is the fault of the tenant's objects.
    if site.environment.cancel.is_cancelled()
        || matches!(error.downcast_ref(), Some(Error::Unreachable(_)))
    {
        return Err(error);
    }
    if site.spec.eviction.blocked == Blocked::Skip {
        site.skip(host, &format!("{error:#}"));
        return Ok(false);
    }
    Err(error.context(Error::Blocked(
        "the drain was aborted and the worker is still in service; fix the cause (disruption \
         budget, finalizer, webhook), or set `eviction: {blocked: force}`"
            .to_owned(),
    )))
}

/// Keeps new pods away until [`take_back`]. Returns whether the Node exists.
pub(crate) fn cordon(site: &Site<'_>, host: &str) -> Result<bool> {
    let exists = find(site, host)?.is_some();
    if exists {
        mark(site, host)?;
        patch(site, host, &json!({"spec": {"unschedulable": true}}))?;
    }
    Ok(exists)
}

/// A mark that an interrupted run has left knows better whose cordon it is.
fn mark(site: &Site<'_>, host: &str) -> Result<()> {
    let node = node(site, host)?;
    if node.metadata.annotations.contains_key(VACATED) {
        return Ok(());
    }
    let value = if node.spec.unschedulable {
        WAS_CORDONED
    } else {
        "yes"
    };
    patch(
        site,
        host,
        &json!({"metadata": {"annotations": {VACATED: value}}}),
    )
}

fn drain(site: &Site<'_>, host: &str) -> Result<()> {
    let Eviction {
        timeout, blocked, ..
    } = site.spec.eviction;
    let is_forced = blocked == Blocked::Force;
    let mut before = Workloads::default();
    if !is_forced {
        let obstacles = site
            .poll(host, "the API to accept new pods", WEBHOOK)
            .remaining(|| {
                before = workloads(site)?;
                let mut obstacles = before.cannot_create(host);
                obstacles.extend(dead_webhooks(site, &before, host)?);
                Ok(obstacles)
            })?;
        ensure!(
            obstacles.is_empty(),
            "replacements for its pods cannot be created{}",
            listed(&obstacles)
        );
    }
    if announces(site) {
        site.stop(host, registrar::UNIT)?;
    }
    let mut end = site.kube().drain(host, timeout, false);
    // A disruption budget lets the pods of a batch's workers go one after the other, so each of them gets the whole timeout.
    let mut repeats = 0;
    while end.is_err() && repeats < others_draining(site, host) {
        site.environment.cancel.check()?;
        repeats += 1;
        end = site.kube().drain(host, timeout, false);
    }
    if end.is_err() && is_forced {
        site.environment.cancel.check()?;
        site.say(host, "deleting the pods that could not be evicted");
        end = site.kube().drain(host, FORCE_TIMEOUT, true);
    }
    if let Err(error) = end {
        let held = workloads(site)
            .map(|it| it.finalizers(host))
            .unwrap_or_default();
        return Err(match held.is_empty() {
            true => error,
            false => error.context(untrusted::line(&held.join("; "))),
        });
    }
    if is_forced {
        return Ok(());
    }
    // `eviction.timeout` may be short in order to give up early on disruption budgets.
    let wait = site.poll(host, "its pods to be replaced", timeout.max(super::START));
    let missing = wait.remaining(|| Ok(workloads(site)?.not_replaced(&before, host)))?;
    ensure!(
        missing.is_empty(),
        "its pods were not replaced{}",
        listed(&missing)
    );
    Ok(())
}

/// How many other workers of the same batch are drained now. A tenant can set the mark too, so the batch's size bounds it.
fn others_draining(site: &Site<'_>, host: &str) -> usize {
    let most = site.spec.eviction.batch_size(site.spec.workers.len()) - 1;
    if most == 0 {
        return 0;
    }
    let nodes = site.kube().list(&kube::nodes()).unwrap_or_default();
    let others = nodes.iter().filter(|node| {
        node.metadata.name != host && node.metadata.annotations.contains_key(VACATED)
    });
    others.count().min(most)
}

fn workloads(site: &Site<'_>) -> Result<Workloads> {
    Ok(Workloads {
        pods: site.kube().list(&kube::pods())?,
        controllers: site.kube().list(&kube::objects(replacements::KINDS))?,
    })
}

/// Webhooks that reject every new pod because they cannot be called. A dry run shows them before any pod is evicted.
fn dead_webhooks(site: &Site<'_>, workloads: &Workloads, host: &str) -> Result<Vec<String>> {
    let samples = workloads.samples(host);
    if samples.is_empty() {
        return Ok(Vec::new());
    }
    let refusals = site.kube().dry_run(&samples)?;
    let failures = refusals
        .iter()
        .filter_map(|it| Some(&it[it.find("failed calling webhook")?..]));
    Ok(failures.take(1).map(str::to_owned).collect())
}

/// Until a controller manager leads, as none does for a while after a restart: nobody else tells Services that a pod has gone,
/// and people would still be led to it.
fn controllers_lead(site: &Site<'_>, host: &str) -> Result<()> {
    let lease = kube::objects::<Lease>("leases.coordination.k8s.io")
        .namespace("kube-system")
        .name("kube-controller-manager");
    let renewed = || site.kube().get(&lease).map(|it| it?.spec.renew_time);
    let first = renewed()?;
    if !site
        .poll(host, "kube-controller-manager to elect a leader", LEAD)
        .until(|| Ok(renewed()? != first))?
    {
        bail!(
            "kube-controller-manager has no leader, so a drain would leave stale Service \
             endpoints: check its journal on the masters"
        );
    }
    Ok(())
}
