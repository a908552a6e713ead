//! Takes volumes off the workers that leave, and repairs their objects.

pub(crate) mod conversion;
pub(crate) mod transfer;

use std::collections::BTreeMap;

use agent::storage::jobs::Job;
use agent::storage::volume::{HELD, Inventory, PROVISIONER, Store, Volume};
use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::host::site::Site;
use crate::model::kube;
use crate::model::plan::Phase;
use crate::model::plan::action::VolumeChange;
use crate::model::plan::{Action, ClusterPart, Plan, Step, View};
use crate::model::problem::{Code, Problem};
use crate::model::target::Remedy;
use crate::volumes::model::placement::{self, Placement, Transfer};

const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";

/// The steps before a worker's Node is deleted.
pub(crate) fn departure(
    phase: Phase,
    view: &View<'_>,
    cluster: &ClusterPart,
    host: &str,
    placement: &Placement,
) -> Vec<Step> {
    let step = |what: String, transfers: &[Transfer], change| Step {
        reasons: transfers.iter().map(Transfer::amount).collect(),
        ..Step::new(phase, host, what, "", Action::Volume(change)).alone()
    };
    if view.abandoned.contains(host) {
        let all = placement.groups.concat();
        let rollbacks = all.iter().filter_map(Transfer::rollback);
        let losses =
            Vec::from_iter(rollbacks.map(|(claim, taken)| format!("{claim} since {taken}")))
                .join(", ");
        let (what, interrupted) = match losses.is_empty() {
            true => ("move its volumes to other workers", "their pods".to_owned()),
            false => (
                "restore its volumes on other workers",
                format!("their pods. DATA LOSS: the changes to {losses}"),
            ),
        };
        let source = view
            .leaving_host(host)
            .filter(|_| !cluster.accepted_losses.contains(host));
        let change = VolumeChange::Rescue(all.clone(), source.map(Box::new));
        return Vec::from_iter(
            (!all.is_empty())
                .then(|| step(what.to_owned(), &all, change).interrupting(&interrupted)),
        );
    }
    let mut steps = Vec::from_iter(placement.groups.iter().map(|group| {
        let claims = Vec::from_iter(group.iter().map(|it| it.volume.claim())).join(", ");
        step(
            format!("move {claims} to {}", group[0].to),
            group,
            VolumeChange::Move(group.clone()),
        )
        .interrupting(match group.iter().all(|it| it.volume.has_snapshots()) {
            true => "the pods that use it, which restart",
            false => "the pods that use it, until it is copied",
        })
    }));
    if view.stack.has_storage() && !cluster.accepted_losses.contains(host) {
        let action = Action::Volume(VolumeChange::ConfirmEmpty(
            cluster.accepted_losses.iter().cloned().collect(),
        ));
        steps.push(
            Step::new(
                phase,
                host,
                "check that no volume is left",
                "a claim may be newer than this plan",
                action,
            )
            .alone(),
        );
    }
    steps
}

/// Volumes that cannot leave their workers.
pub(crate) fn problems(view: &View<'_>, cluster: &ClusterPart) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (host, placement) in placement::departures(view, cluster) {
        let mut report = |fatal, what| problems.push(Code::Volume.at(host.clone(), fatal, what));
        for pod in &placement.unsuited {
            report(false, unsuited(pod));
        }
        let saved = placement.claims();
        let left =
            placement::volumes(view).filter(|it| it.node == host && !cluster.is_given_up(it));
        let left =
            Vec::from_iter(left.map(Volume::claim).filter(|it| !saved.contains(it))).join(", ");
        if let Some(shortage) = placement.shortage() {
            report(
                true,
                format!(
                    "{shortage}: add a worker, delete the claims, or use --accept-data-loss {host}"
                ),
            );
        } else if !left.is_empty() && !cluster.deletes_unlisted {
            report(
                false,
                format!(
                    "the volumes of {left} stay behind: to restore them, use --restore-from with a backup that has them, or later `restore --claim`"
                ),
            );
        }
    }
    for volume in placement::volumes(view)
        .filter(|it| cluster.backup.is_some() && view.abandoned.contains(&it.node))
    {
        if view.peers.iter().all(|it| it.name != volume.node) {
            let restore = format!("restore --claim {}", volume.claim());
            let problem = Code::Volume.at(&volume.node, false, "it has left already");
            problems.push(problem.with_remedy(&view.target, Remedy::Run(&restore)));
        }
    }
    problems
}

/// The warning for a pod that cannot follow its volumes.
pub(crate) fn unsuited(pod: &str) -> String {
    format!(
        "the pod {pod} will stay Pending, because its volumes' new worker does not suit its node selector, affinity, tolerations or requests: change those or the worker"
    )
}

pub(crate) fn plan_repairs(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let Some(master) = view.masters().next() else {
        return;
    };
    for volume in view.cluster.provided.iter().flatten() {
        let (name, stays) = (
            volume.name().to_owned(),
            view.spec.hosts().any(|it| it.1.name == volume.node),
        );
        let (what, reason, change) =
            if stays && volume.annotation(HELD).is_some() && !volume.awaits_switch() {
                (
                    format!("resume {}", volume.claim()),
                    "its transfer was interrupted",
                    VolumeChange::Resume(name),
                )
            } else if !stays && volume.copy().is_some() && volume.is_obsolete() {
                (
                    format!("delete the volume {name}"),
                    "its claim and its worker are gone",
                    VolumeChange::Forget(name),
                )
            } else {
                continue;
            };
        plan.steps.push(
            Step::new(
                phase,
                &master.host.name,
                what,
                reason,
                Action::Volume(change),
            )
            .alone(),
        );
    }
}

pub(crate) fn run(site: &Site<'_>, host: &str, change: &VolumeChange) -> Result<()> {
    match change {
        VolumeChange::Move(group) => transfer::move_from(site, host, group),
        VolumeChange::Convert(group) => conversion::run(site, host, group),
        VolumeChange::Rescue(transfers, source) => {
            transfer::rescue(site, host, source.as_deref(), transfers)
        }
        VolumeChange::ConfirmEmpty(given_up) => confirm_empty(site, host, given_up),
        VolumeChange::Resume(name) => transfer::hold(site, name, false),
        VolumeChange::Forget(name) => site.kube().replace_volume(name, None),
    }
}

fn confirm_empty(site: &Site<'_>, host: &str, given_up: &[String]) -> Result<()> {
    let own = site.inventory(host)?;
    let all = site.kube().volumes()?;
    let unlisted = unlisted_data(host, &own, &all, given_up);
    if let [first, ..] = &unlisted[..] {
        bail!(
            "it has data that no PersistentVolume lists, in {}: see `journalctl --unit gatehouse-storage` there, or give each image up, as with --accept-data-loss {first}",
            unlisted.join(", ")
        );
    }
    for volume in all
        .iter()
        .filter(|it| it.is_wanted() && !given_up.contains(&it.claim()))
    {
        let (claim, node) = (volume.claim(), &volume.node);
        ensure!(
            node != host,
            "it now has the volume of {claim}: {}",
            site.advise(Remedy::Retry)
        );
        // An interrupted move has left its old copy here.
        if own.images.iter().any(|it| volume.was_moved_from(it)) {
            ensure!(
                site.inventory(node)
                    .is_ok_and(|it| it.is_mounted(&volume.location)),
                "it may have the only copy of {claim}, which {node} has not mounted: repair {node}, or use --accept-data-loss {claim}"
            );
        }
    }
    Ok(())
}

/// The images on a worker that may have the only copy of some writes, and that no move takes along. Pure.
fn unlisted_data(host: &str, own: &Inventory, all: &[Volume], given_up: &[String]) -> Vec<String> {
    let needed = own.unlisted(host, all).filter(|(image, volume)| {
        let name = volume.map_or_else(|| image.volume.clone(), Volume::claim);
        !volume.is_some_and(|it| it.was_moved_from(image))
            && !given_up.contains(&name)
            && !given_up.contains(&image.stem())
    });
    needed.map(|(image, _)| image.stem()).collect()
}

/// Adapts a manifest's storage objects to the cluster, just before they are applied.
pub(crate) fn prepare(site: &Site<'_>, objects: &mut Vec<Value>) -> Result<()> {
    if let Some(class) = objects
        .iter_mut()
        .find(|it| it["provisioner"] == PROVISIONER && it["parameters"].is_null())
    {
        // The tenant's own default stays the default.
        let others = kube::values(
            "storageclasses.storage.k8s.io",
            &["metadata", "annotations", IS_DEFAULT],
        )
        .label("app.kubernetes.io/managed-by!=gatehouse");
        if site
            .kube()
            .list(&others)?
            .iter()
            .any(|it| it.value == "true")
        {
            class["metadata"]["annotations"][IS_DEFAULT] = "false".into();
        }
    }
    let mut new = Vec::from_iter(objects.iter().filter_map(Volume::parse));
    if new.is_empty() {
        return Ok(());
    }
    let existing: Vec<Value> = site.kube().list(&kube::objects("persistentvolumes"))?;
    let find = |volume: &Volume| {
        existing
            .iter()
            .find(|it| it["metadata"]["name"] == volume.name())
    };
    // A volume that became an image has kept its name, and a skipped worker's directory cannot be emptied.
    let is_withheld = |volume: &Volume| {
        find(volume).map_or_else(
            || site.is_skipped(&volume.node),
            |it| it["spec"]["local"] != volume.object["spec"]["local"],
        )
    };
    objects.retain(|it| !Volume::parse(it).is_some_and(|it| is_withheld(&it)));
    new.retain(|it| find(it).is_none() && !is_withheld(it));
    empty(site, &new)
}

/// Sets aside the files of static volumes that have no claim.
pub(crate) fn empty<'a>(
    site: &Site<'_>,
    volumes: impl IntoIterator<Item = &'a Volume>,
) -> Result<()> {
    let mut numbers = BTreeMap::<&str, Vec<u32>>::new();
    for volume in volumes {
        if let Store::Directory(number) = volume.location.store {
            numbers.entry(&volume.node).or_default().push(number);
        }
    }
    numbers
        .into_iter()
        .try_for_each(|(host, numbers)| site.storage(host, &Job::SetAside(numbers)))
}

#[cfg(test)]
mod tests {
    use agent::storage::volume::{Image, MOVED};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_worker_with_an_unlisted_image_leaves_only_if_that_image_is_given_up() {
        let image = |volume: &str, copy| Image {
            volume: volume.to_owned(),
            copy,
            ..Image::default()
        };
        let images = vec![
            image("deleted", 0),
            image("superseded", 1),
            image("newer", 9),
            image("moved", 1),
            Image {
                is_staged: true,
                ..image("staged", 1)
            },
        ];
        let own = Inventory {
            images,
            ..Inventory::default()
        };
        let mut all = ["moved", "superseded", "newer"]
            .map(|name| Volume::new(name, "w2", 5, 1 << 30, json!({})));
        all[0].object["metadata"]["annotations"][MOVED] = "1 to 5".into();
        assert_eq!(
            unlisted_data("w1", &own, &all, &[]),
            ["deleted.0", "superseded.1", "newer.9"]
        );
        let given_up = ["deleted", "superseded.1", "newer.5"].map(str::to_owned);
        assert_eq!(unlisted_data("w1", &own, &all, &given_up), ["newer.9"]);
    }
}
