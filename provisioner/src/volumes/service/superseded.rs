//! The copies of volumes that are out of service, and may have writes that no other copy has.

use std::collections::BTreeMap;

use agent::storage::jobs::Job;
use agent::storage::volume::{self, HELD, Image, Inventory, Location, RESTORED, Store, Volume};
use broker::driver::{Context, SupersededBackup, Target};
use broker::model::failure::Failure;
use config::cluster::ClusterSpec;
use config::roles::Role;
use deletion::{CopyLocation, Reason};

use super::shared_quota;
use crate::host::site::Site;
use crate::model::kube::Pod;
use crate::model::plan::{Seen, View};
use crate::model::render::masters;
use crate::operations::{Environment, Error};
use crate::service::session::Session;
use crate::service::{Provisioner, wanted};
use crate::volumes::backup::{Retention, Run, VolumeOptions, VolumesOutcome, names};
use crate::volumes::model::catalog::{Source, VolumeBackup};

impl Provisioner {
    pub(crate) fn save_superseded(
        &self,
        target: &Target,
        request: &SupersededBackup<'_>,
        context: &dyn Context,
    ) -> Result<Vec<String>, Failure> {
        let (wanted, node) = (wanted(target)?, request.node);
        let password = || VolumeBackup::unused(self.key.volume_password(&target.name));
        let options = VolumeOptions {
            directory: Some((self.volume_directory(&target.name), Retention::Point)),
            previous: Some(self.backed_up_volumes(target).unwrap_or_else(password)),
            shared_quota: Some(shared_quota(&request.rules)),
            keeps_all: true,
            ..VolumeOptions::default()
        };
        // After an undelete, the masters have another cluster ID than a host that was kept.
        let mut only_node = wanted.spec.clone();
        only_node.masters.retain(|it| it.name == node);
        let save = |environment: &Environment<'_>| {
            let site = Site::connect(&only_node, Some(&wanted.bundle), environment)?;
            let volumes = Site::reach_masters(&wanted.spec, environment)?
                .kube()
                .volumes();
            let volumes = volumes.map_err(|error| Error::Unreachable(format!("{error:#}")))?;
            let inventory = site.inventory(node)?;
            let sources = copies(node, &inventory, &volumes, request.has_left);
            if request.has_left {
                // Its kubelet cannot learn that its pods were deleted.
                site.storage::<()>(node, &Job::StopPods)?;
            } else if sources.iter().any(|it| is_in_use(&inventory, &it.location)) {
                let message = format!("{node} has not stopped the pods of its superseded volumes");
                return Err(Error::Unreachable(message));
            }
            let run = Run::new(&site, None, options, false);
            for (number, sources) in (1..).zip(one_copy_each(&sources)) {
                let suffix = if number > 1 {
                    format!("-{number}")
                } else {
                    String::new()
                };
                let point = format!("{}{suffix}", request.point);
                let directory = self.volume_directory(&target.name);
                names::is_missing(&directory, &point, u64::MAX)?;
                run.undo_writer()?.finish_as(&point, &sources).map_err(|failure| {
                    tracing::warn!(cluster = target.name, node, error = %failure, "cannot back up superseded data");
                    Error::Invalid(failure.for_tenant())
                })?;
                // A host that has left is reinstalled.
                for Source { location, .. } in sources.iter().filter(|_| !request.has_left) {
                    let job = match location.store {
                        Store::Image(_) => Job::DeleteCopy(
                            location.clone(),
                            Reason::VerifiedCopy(CopyLocation::UndoPoint),
                        ),
                        Store::Directory(number) => Job::SetAside(vec![number]),
                    };
                    site.storage::<()>(node, &job)?;
                }
            }
            Ok(sources.into_iter().map(|it| it.claim).collect())
        };
        Session::open(self, target, context)?.run_for_tenant(save)
    }
}

/// For each worker whose disk was read: the claims of its superseded copies.
pub(crate) fn by_worker(view: &View<'_>) -> BTreeMap<String, Vec<String>> {
    let claims = |node: &String, inventory: Inventory| {
        let copies = copies(node, &inventory, view.cluster.provided.as_ref()?, false);
        Some((
            node.clone(),
            copies.into_iter().map(|it| it.claim).collect(),
        ))
    };
    view.workers()
        .filter_map(|it| claims(&it.host.name, it.inventory()?))
        .collect()
}

/// The workers that respond, and have no volume that has been in service.
pub(crate) fn without_volumes(view: &View<'_>) -> Vec<String> {
    let is_empty = |worker: &&Seen<'_>| match worker.inventory() {
        Some(it) => used_images(&it).next().is_none() && it.directories.is_empty(),
        None => !worker.facts.has_own(masters::UNIT),
    };
    let workers = view.workers().filter(is_empty);
    workers.map(|it| it.host.name.clone()).collect()
}

/// For each worker that is down: the pods that use its claims.
pub(crate) fn waiting_pods(view: &View<'_>) -> BTreeMap<String, Vec<String>> {
    let cluster = &view.cluster;
    let waiting = |node: &String| {
        let claims = cluster.bound_claims(Role::Worker, node)?;
        let pods = cluster.pods.iter().flatten();
        let users =
            pods.filter(|pod| !pod.is_finished && pod.full_claims().any(|it| claims.contains(&it)));
        Some((node.clone(), users.map(Pod::full_name).collect()))
    };
    let workers = view.spec.workers.iter().map(|it| &it.name);
    workers
        .filter(|node| cluster.is_up(Role::Worker, node) == Some(false))
        .filter_map(waiting)
        .collect()
}

/// The workers that cannot be read, or that have an image which a final restore point lacks, with the claims of those images.
pub(crate) fn lacking_from(
    point: &VolumesOutcome,
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let (site, _) = Site::reach(spec, None, environment)?;
    let lacking = |image: &Image| match point.volumes.iter().find(|it| it.volume == image.volume) {
        Some(outcome) if matches!(outcome.result, Some(Ok(()))) => None,
        Some(outcome) => Some(outcome.claim.clone()),
        None => Some(claim_of(image)),
    };
    let unsaved = |node: &String| match site.inventory(node) {
        Ok(inventory) => {
            let claims = Vec::from_iter(used_images(&inventory).filter_map(lacking));
            (!claims.is_empty()).then(|| (node.clone(), claims))
        }
        Err(_) => Some((node.clone(), Vec::new())),
    };
    let workers = spec.hosts().filter(|(role, _)| role.is_worker());
    Ok(workers
        .filter_map(|(_, host)| unsaved(&host.name))
        .collect())
}

/// The superseded copies on a worker, oldest first. On one that has left, no copy is in service. Pure.
fn copies(node: &str, inventory: &Inventory, volumes: &[Volume], has_left: bool) -> Vec<Source> {
    let mut images = Vec::from_iter(used_images(inventory));
    images.sort_by_key(|it| it.copy);
    let of_image = |image: &Image| {
        let volume = volumes.iter().find(|it| it.name() == image.volume);
        // A volume is held while a move or a restore decides which copy counts.
        let is_replaced =
            |it: &Volume| it.copy() > Some(image.copy) && it.annotation(HELD).is_none();
        let is_superseded = (has_left || volume.is_some_and(is_replaced))
            && !volume.is_some_and(|it| it.was_moved_from(image));
        is_superseded.then(|| Source {
            location: Location {
                volume: image.volume.clone(),
                store: Store::Image(image.copy),
            },
            node: node.to_owned(),
            claim: volume.map_or_else(|| claim_of(image), Volume::claim),
            claim_uid: volume.map_or("", |it| it.claim_field("uid")).to_owned(),
            capacity: image.bytes,
            definition: None,
        })
    };
    // A static volume becomes an image when it is restored on another worker, and keeps its name.
    let of_directory = |number: &u32| {
        let name = format!("{node}-{number}");
        let volume = volumes.iter().find(|it| it.name() == name)?;
        let is_replaced = volume.copy().is_some() && volume.annotation(RESTORED).is_some();
        (is_replaced || (has_left && volume.copy().is_none())).then(|| Source {
            location: Location {
                volume: name,
                store: Store::Directory(*number),
            },
            node: node.to_owned(),
            ..Source::of(volume)
        })
    };
    let directories = inventory.directories.iter().filter_map(of_directory);
    directories
        .chain(images.into_iter().filter_map(of_image))
        .collect()
}

/// Divides copies among as few restore points as possible, each of which can have one copy of a volume. Pure.
fn one_copy_each(copies: &[Source]) -> Vec<Vec<Source>> {
    let (mut points, mut counts) = (Vec::<Vec<Source>>::new(), BTreeMap::new());
    for copy in copies {
        let count = counts.entry(&copy.location.volume).or_insert(0);
        points.resize_with(points.len().max(*count + 1), Vec::new);
        points[*count].push(copy.clone());
        *count += 1;
    }
    points
}

/// The images that have been in service. The tenant controls the list.
fn used_images(inventory: &Inventory) -> impl Iterator<Item = &Image> {
    let images = inventory.images.iter();
    images
        .filter(|it| !it.is_staged && volume::is_name(&it.volume))
        .take(2 * volume::MAX_PER_WORKER)
}

/// The claim that an image has last served, or else the name of its volume.
fn claim_of(image: &Image) -> String {
    let claim = image.claim.as_ref();
    match claim.filter(|it| volume::is_name(&it.namespace) && volume::is_name(&it.name)) {
        Some(claim) => format!("{}/{}", claim.namespace, claim.name),
        None => image.volume.clone(),
    }
}

/// Whether a pod may still write to this copy.
fn is_in_use(inventory: &Inventory, location: &Location) -> bool {
    inventory.in_use.contains(&location.volume)
        && (inventory.is_mounted(location) || matches!(location.store, Store::Directory(_)))
}

#[cfg(test)]
mod tests {
    use agent::storage::volume::{MOVED, move_record};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_copy_that_a_restore_has_replaced_is_superseded_until_its_worker_leaves() {
        let image = |(volume, copy): (&str, u64)| Image {
            volume: volume.to_owned(),
            copy,
            ..Image::default()
        };
        let copies_on_disk = [
            ("restored", 3),
            ("restored", 1),
            ("moved", 1),
            ("switching", 1),
            ("current", 5),
            ("newer", 9),
            ("deleted", 0),
        ];
        let inventory = Inventory {
            images: copies_on_disk.map(image).into(),
            ..Inventory::default()
        };
        let mut volumes = ["moved", "switching", "restored", "current", "newer"]
            .map(|name| Volume::new(name, "w2", 5, 1 << 30, json!({})));
        volumes[0].object["metadata"]["annotations"][MOVED] = move_record(1, 5).into();
        volumes[1].object["metadata"]["annotations"][HELD] = "yes".into();
        let found = |has_left| {
            let copies = copies("w1", &inventory, &volumes, has_left).into_iter();
            Vec::from_iter(copies.map(|it| format!("{} {:?}", it.claim, it.location.store)))
        };
        assert_eq!(found(false), ["restored Image(1)", "restored Image(3)"]);
        let points = one_copy_each(&copies("w1", &inventory, &volumes, true));
        assert_eq!(Vec::from_iter(points.iter().map(Vec::len)), [5, 1]);
        assert_eq!(
            found(true),
            [
                "deleted Image(0)",
                "restored Image(1)",
                "switching Image(1)",
                "restored Image(3)",
                "current Image(5)",
                "newer Image(9)"
            ]
        );
    }
}
