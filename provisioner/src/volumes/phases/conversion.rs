//! Takes the volumes that 0.3.0 has created out of their Btrfs containers, once the cluster has a current bundle.
//!
//! A conversion is a move to the volume's own worker, so an interruption leaves one copy that counts, and the next plan resumes it.
//! A failure must not hold up an upgrade, or restart the pods in every maintenance window. It is therefore recorded on the volume,
//! which stays in service until its owner converts it.

use std::cell::LazyCell;

use agent::storage::volume::{CONVERSION_ERROR, HELD, Volume};
use anyhow::Result;
use serde_json::json;

use super::transfer;
use crate::host::site::Site;
use crate::model::plan::action::VolumeChange;
use crate::model::plan::{Action, Phase, Plan, Step, View};
use crate::model::untrusted;
use crate::volumes::model::placement::{self, Origin, Placer, Transfer};

/// One step for each pod's volumes. Pure.
pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    // The volumes of a host that leaves need the room.
    if !view.stack.release.is_current() || view.leaving_by_host().next().is_some() {
        return;
    }
    for seen in view.workers() {
        let (host, inventory) = (
            &seen.host.name,
            LazyCell::new(|| seen.inventory().unwrap_or_default()),
        );
        let is_due = |it: &&Volume| {
            it.node == *host
                && it.annotation(CONVERSION_ERROR).is_none()
                && !it.awaits_switch()
                && inventory.is_in_container(&it.location)
        };
        let due = placement::volumes(view).filter(is_due);
        let transfers = Vec::from_iter(due.map(|it| Transfer::new(it, Origin::Worker)));
        if transfers.is_empty() {
            continue;
        }
        let placer = Placer::new(view).only(host);
        // Nothing would replace a pod without a controller.
        let may_restart = |group: &Vec<Transfer>| {
            placer
                .users(group)
                .all(|pod| !pod.controller_kind.is_empty())
        };
        for group in placer.group(transfers).into_iter().filter(may_restart) {
            // Each conversion frees its container before the next begins.
            for group in placer.clone().place(group).groups {
                let claims = Vec::from_iter(group.iter().map(|it| it.volume.claim())).join(", ");
                let reasons = group.iter().map(Transfer::amount).collect();
                let action = Action::Volume(VolumeChange::Convert(group));
                let step = Step::new(phase, host, format!("convert {claims}"), "", action);
                let step = Step {
                    reasons,
                    ..step.alone()
                };
                plan.steps
                    .push(step.interrupting("the pods that use it, which restart"));
            }
        }
    }
}

pub(super) fn run(site: &Site<'_>, host: &str, group: &[Transfer]) -> Result<()> {
    let Err(error) = transfer::move_group(site, host, group, false) else {
        return Ok(());
    };
    site.environment.cancel.check()?;
    let (cause, inventory) = (
        untrusted::line(&format!("{error:#}")),
        site.inventory(host)?,
    );
    let current = site.kube().volumes()?;
    for Transfer { volume, .. } in group {
        let is_in_service =
            |it: &Volume| it.location == volume.location && it.annotation(HELD).is_none();
        if !current.iter().any(is_in_service) || !inventory.is_mounted(&volume.location) {
            return Err(error);
        }
        let patch = json!({"metadata": {"annotations": {CONVERSION_ERROR: cause}}});
        site.kube()
            .patch("persistentvolumes", None, volume.name(), &patch)?;
        site.environment.notice(&format!(
            "warning: {} stays in its Btrfs container ({cause}): `status` says how to convert it",
            volume.claim()
        ));
    }
    Ok(())
}
