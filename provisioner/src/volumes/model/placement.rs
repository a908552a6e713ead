//! Chooses workers for volumes that are moved or restored. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::storage::volume::{Image, Inventory, MAX_PER_WORKER, Volume};
use indicatif::HumanBytes;

use super::catalog::{Entry, Source, VolumeBackup};
use crate::model::error::Error;
use crate::model::kube::Pod;
use crate::model::plan::{ClusterPart, Seen, View};
use crate::model::state::ClusterState;
use crate::model::target::Target;

/// A volume that gets another copy.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub volume: Volume,
    pub from: Origin,
    /// The worker; empty until it is placed.
    pub to: String,
}

/// Where the data comes from.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// The volume's current worker.
    Worker,
    Backup(Arc<VolumeBackup>, Box<Entry>),
}

/// The result of placing some transfers.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// Each group goes to one worker, because a pod may need all its volumes.
    pub groups: Vec<Vec<Transfer>>,
    pub without_room: Vec<Transfer>,
    /// The pods that will not start, because no worker with room for their volumes suits them.
    pub unsuited: Vec<String>,
    /// As [`Placer::only`].
    only: Option<String>,
}

/// The workers that can take volumes, as they will be after the transfers so far.
#[derive(Clone)]
pub(crate) struct Placer<'a> {
    workers: BTreeMap<String, Inventory>,
    /// The worker of each claim.
    claims: BTreeMap<String, String>,
    pods: &'a [Pod],
    cluster: Option<&'a ClusterState>,
    /// The pods that follow their volumes, with their new workers.
    arrivals: Vec<(String, &'a Pod)>,
    only: Option<String>,
    can_enlarge_disks: bool,
}

impl Transfer {
    pub(crate) fn new(volume: &Volume, from: Origin) -> Self {
        Self {
            volume: volume.clone(),
            from,
            to: String::new(),
        }
    }

    /// `None` if the backup does not have the volume.
    pub(crate) fn from_backup(volume: &Volume, backup: Option<&Arc<VolumeBackup>>) -> Option<Self> {
        let entry = backup
            .filter(|_| volume.is_backed_up())?
            .catalog
            .entry(&Source::of(volume))?;
        Some(Self::new(
            volume,
            Origin::Backup(Arc::clone(backup?), Box::new(entry.clone())),
        ))
    }

    /// For a volume whose worker is down. Data that can be read is moved, and only other data is restored.
    pub(crate) fn rescue(
        volume: &Volume,
        inventory: Option<&Inventory>,
        backup: Option<&Arc<VolumeBackup>>,
    ) -> Option<Self> {
        match inventory.is_some_and(|it| it.has(&volume.location)) {
            true => Some(Self::new(volume, Origin::Worker)),
            false => Self::from_backup(volume, backup),
        }
    }

    /// If it goes back in time: its claim, and the time of its backup.
    pub(crate) fn rollback(&self) -> Option<(String, String)> {
        match &self.from {
            Origin::Backup(_, entry) => Some((self.volume.claim(), entry.taken.clone())),
            _ => None,
        }
    }

    /// The room that it needs on a worker. Beside the copy that it replaces, an image needs only that of its data.
    fn size_on(&self, inventory: &Inventory) -> u64 {
        let is_thin = inventory.image(&self.volume.location).is_some();
        self.used()
            .filter(|_| is_thin)
            .map_or(self.size(), |it| it.min(self.size()))
    }

    fn used(&self) -> Option<u64> {
        match &self.from {
            Origin::Backup(_, entry) => Some(entry.bytes),
            _ => self.volume.used(),
        }
    }

    /// The space that it takes on the target.
    pub(crate) fn size(&self) -> u64 {
        match &self.from {
            Origin::Worker => Source::of(&self.volume).image_size(0),
            Origin::Backup(_, entry) => entry.source.image_size(entry.bytes),
        }
    }

    /// The bytes to copy, for a plan.
    pub(crate) fn amount(&self) -> String {
        let (claim, size) = (self.volume.claim(), HumanBytes(self.size()));
        match self.used() {
            Some(used) => format!(
                "{claim} has {} of data, in a volume of {size}",
                HumanBytes(used)
            ),
            None => format!("{claim} has a volume of {size}"),
        }
    }
}

impl Placement {
    /// The claims that have a place.
    pub(crate) fn claims(&self) -> Vec<String> {
        self.groups
            .iter()
            .flatten()
            .map(|it| it.volume.claim())
            .collect()
    }

    /// What does not fit, if anything.
    pub(crate) fn shortage(&self) -> Option<String> {
        let describe = |it: &Transfer| format!("{} ({})", it.volume.claim(), HumanBytes(it.size()));
        let listed = Vec::from_iter(self.without_room.iter().map(describe)).join(", ");
        (!listed.is_empty()).then(|| match &self.only {
            Some(worker) => format!("{worker} is not ready, or has no room for a copy of {listed}"),
            None => format!("no ready worker has room for the volumes of {listed}"),
        })
    }

    /// Fails with a message for the tenant unless everything fits.
    pub(crate) fn ensure_fits(&self) -> Result<(), Error> {
        let advice = match self.only {
            Some(_) => "check that worker, or free some space on it",
            None => "add a worker, or free some space",
        };
        self.shortage()
            .map_or(Ok(()), |it| Err(Error::Invalid(format!("{it}: {advice}"))))
    }
}

/// The volumes whose data must be kept.
pub(crate) fn volumes<'a>(view: &'a View<'_>) -> impl Iterator<Item = &'a Volume> {
    view.cluster
        .provided
        .iter()
        .flatten()
        .filter(|it| view.stack.has_storage() && it.is_wanted())
}

/// Where the volumes of each leaving host go, by host. Those of an abandoned host that cannot be read are restored, as far as the backup has them.
pub(crate) fn departures(view: &View<'_>, cluster: &ClusterPart) -> BTreeMap<String, Placement> {
    let mut placer = Placer::new(view);
    let mut place = |host: &String| {
        let transfers = volumes(view)
            .filter(|it| it.node == *host)
            .filter_map(|it| match view.abandoned.contains(host) {
                // A tenant accepts only the loss of what can be neither moved nor restored.
                true if cluster.accepted_losses.contains(&it.claim())
                    && !matches!(view.target, Target::Ordered(_)) =>
                {
                    None
                }
                true => Transfer::rescue(it, cluster.readable.get(host), cluster.backup.as_ref()),
                false => (!cluster.is_given_up(it)).then(|| Transfer::new(it, Origin::Worker)),
            });
        let mut placement = placer.place(transfers.collect());
        placement
            .without_room
            .retain(|it| !cluster.is_given_up(&it.volume));
        placement
    };
    view.leaving_by_host()
        .map(|records| (records[0].name.clone(), place(&records[0].name)))
        .collect()
}

impl<'a> Placer<'a> {
    pub(crate) fn new(view: &'a View<'_>) -> Self {
        // A worker without a Node joins earlier in the same plan.
        let takes_pods = |name: &str| {
            view.cluster
                .node(name)
                .is_none_or(|it| it.is_up && (it.vacated || !it.cordoned))
        };
        let workers = view.workers().filter(|it| takes_pods(&it.host.name));
        let with_inventory = |it: &Seen<'_>| Some((it.host.name.clone(), it.inventory()?));
        Self {
            workers: workers.filter_map(with_inventory).collect(),
            claims: volumes(view)
                .map(|it| (it.claim(), it.node.clone()))
                .collect(),
            pods: view.cluster.pods.as_deref().unwrap_or_default(),
            cluster: Some(&view.cluster),
            only: None,
            arrivals: Vec::new(),
            can_enlarge_disks: view.part.cluster().is_some_and(|it| it.can_enlarge_disks),
        }
    }

    /// The same, if this worker left.
    pub(crate) fn without(mut self, worker: &str) -> Self {
        self.workers.remove(worker);
        self
    }

    /// The same, if only this worker could take volumes.
    pub(crate) fn only(mut self, worker: &str) -> Self {
        self.workers.retain(|name, _| name == worker);
        self.only = Some(worker.to_owned());
        self
    }

    /// Transfers that have a target keep it.
    pub(crate) fn place(&mut self, transfers: Vec<Transfer>) -> Placement {
        let (placed, open): (Vec<_>, Vec<_>) =
            transfers.into_iter().partition(|it| !it.to.is_empty());
        self.claims
            .extend(placed.iter().map(|it| (it.volume.claim(), it.to.clone())));
        let mut placement = Placement {
            groups: placed.into_iter().map(|it| vec![it]).collect(),
            only: self.only.clone(),
            ..Placement::default()
        };
        let mut groups = self.group(open);
        groups.sort_by_key(|it| Reverse(total(it)));
        for mut group in groups {
            let Some(worker) = self.choose(&group) else {
                placement.without_room.extend(group);
                continue;
            };
            placement
                .unsuited
                .extend(self.unsuited(&worker, &group).map(Pod::full_name));
            let arrivals = Vec::from_iter(self.users(&group).map(|it| (worker.clone(), it)));
            self.arrivals.extend(arrivals);
            let inventory = self
                .workers
                .get_mut(&worker)
                .expect("it was chosen among them");
            inventory.room = room_for(inventory, &group).saturating_sub(needed(inventory, &group));
            for transfer in &mut group {
                inventory.images.push(Image::default());
                self.claims.insert(transfer.volume.claim(), worker.clone());
                transfer.to.clone_from(&worker);
            }
            placement.groups.push(group);
        }
        placement
    }

    fn choose(&self, group: &[Transfer]) -> Option<String> {
        let own = BTreeSet::from_iter(group.iter().map(|it| it.volume.claim()));
        // As after an interrupted move, a pod's other volume may have its place already.
        let others = own
            .iter()
            .flat_map(|it| self.companions(it))
            .filter(|it| !own.contains(it));
        let required = others
            .filter_map(|it| self.claims.get(&it))
            .find(|it| self.workers.contains_key(*it));
        let fits = |(name, it): &(&String, &Inventory)| {
            required.is_none_or(|it| it == *name)
                && (missing_room(it, group) == 0 || self.can_enlarge_disks && it.demand.is_some())
                && it.images.len() + group.len() <= MAX_PER_WORKER
        };
        // Replicas often must not share a worker.
        let replicas = |worker: &str| {
            self.claims
                .iter()
                .filter(|(claim, at)| *at == worker && own.iter().any(|it| stem(it) == stem(claim)))
                .count()
        };
        let best = self.workers.iter().filter(fits).max_by_key(|(name, it)| {
            (
                group[0].volume.node == **name,
                self.unsuited(name, group).next().is_none(),
                // An interrupted transfer resumes.
                staged(it, group).next().is_some(),
                Reverse(replicas(name)),
                it.room,
            )
        });
        best.map(|it| it.0.clone())
    }

    /// The pods that use a group's volumes.
    pub(crate) fn users(&self, group: &[Transfer]) -> impl Iterator<Item = &'a Pod> + use<'a> {
        let claims = BTreeSet::from_iter(group.iter().map(|it| it.volume.claim()));
        self.pods
            .iter()
            .filter(move |pod| !pod.is_finished && pod.full_claims().any(|it| claims.contains(&it)))
    }

    /// The group's pods that could not run on a worker.
    fn unsuited(&self, worker: &str, group: &[Transfer]) -> impl Iterator<Item = &'a Pod> {
        let arrivals = Vec::from_iter(
            self.arrivals
                .iter()
                .filter(|it| it.0 == worker)
                .map(|it| it.1),
        );
        self.users(group).filter(move |pod| {
            self.cluster
                .is_some_and(|it| !it.suits(worker, pod, &arrivals))
        })
    }

    /// The claims of the pods that use this one.
    pub(crate) fn companions(&self, claim: &str) -> BTreeSet<String> {
        Self::companions_in(self.pods, claim)
    }

    /// The same among these pods.
    pub(crate) fn companions_in(pods: &[Pod], claim: &str) -> BTreeSet<String> {
        let users = pods
            .iter()
            .filter(|it| it.full_claims().any(|it| it == claim));
        users.flat_map(Pod::full_claims).collect()
    }

    /// The transfers that must go together, because their volumes share a pod.
    pub(crate) fn group(&self, transfers: Vec<Transfer>) -> Vec<Vec<Transfer>> {
        let mut groups: Vec<Vec<Transfer>> = Vec::new();
        for transfer in transfers {
            let (volume, companions) =
                (&transfer.volume, self.companions(&transfer.volume.claim()));
            // Without a pod to tell, claims that shared a namespace and a worker may belong together.
            let belongs = |other: &Volume| match companions.is_empty() {
                true => {
                    (&other.node, other.claim_field("namespace"))
                        == (&volume.node, volume.claim_field("namespace"))
                        && self.companions(&other.claim()).is_empty()
                }
                false => companions.contains(&other.claim()),
            };
            let mut group = Vec::from_iter(
                groups
                    .extract_if(.., |it| it.iter().any(|it| belongs(&it.volume)))
                    .flatten(),
            );
            group.push(transfer);
            groups.push(group);
        }
        groups
    }
}

/// The bytes that a worker lacks for these transfers.
pub(crate) fn missing_room(inventory: &Inventory, group: &[Transfer]) -> u64 {
    needed(inventory, group).saturating_sub(room_for(inventory, group))
}

fn total(group: &[Transfer]) -> u64 {
    group
        .iter()
        .map(Transfer::size)
        .fold(0, u64::saturating_add)
}

fn needed(inventory: &Inventory, group: &[Transfer]) -> u64 {
    group
        .iter()
        .map(|it| it.size_on(inventory))
        .fold(0, u64::saturating_add)
}

/// A transfer continues or deletes what an interrupted one has staged.
fn room_for(inventory: &Inventory, group: &[Transfer]) -> u64 {
    staged(inventory, group)
        .map(|it| it.bytes)
        .fold(inventory.room, u64::saturating_add)
}

fn staged<'a>(inventory: &'a Inventory, group: &[Transfer]) -> impl Iterator<Item = &'a Image> {
    inventory.images.iter().filter(|image| {
        image.is_staged
            && group
                .iter()
                .any(|it| it.volume.name() == image.volume && it.volume.copy() != Some(image.copy))
    })
}

/// A claim's name without a StatefulSet's ordinal.
fn stem(claim: &str) -> &str {
    claim.trim_end_matches(|it: char| it.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn transfer(claim: &str, size: u64) -> Transfer {
        let spec = json!({"claimRef": {"namespace": "shop", "name": claim, "uid": "1"}});
        Transfer::new(&Volume::new(claim, "old", 0, size, spec), Origin::Worker)
    }

    fn pod(claims: Vec<String>) -> Pod {
        Pod {
            namespace: "shop".to_owned(),
            claims,
            ..Pod::default()
        }
    }

    fn placer<'a>(rooms: &[u64], pods: &'a [Pod]) -> Placer<'a> {
        let worker = |(index, &room)| {
            (
                format!("w{index}"),
                Inventory {
                    room,
                    ..Inventory::default()
                },
            )
        };
        Placer {
            workers: rooms.iter().enumerate().map(worker).collect(),
            claims: BTreeMap::new(),
            pods,
            cluster: None,
            only: None,
            arrivals: Vec::new(),
            can_enlarge_disks: false,
        }
    }

    #[test]
    fn a_full_worker_takes_a_volume_only_if_its_data_disk_can_grow() {
        for (has_disk, can_enlarge_disks) in [(true, true), (true, false), (false, true)] {
            let mut placer = placer(&[1], &[]);
            placer.can_enlarge_disks = can_enlarge_disks;
            placer.workers.get_mut("w0").unwrap().demand = has_disk.then(Vec::new);
            let shortage = placer.place(vec![transfer("data", 100)]).shortage();
            assert_eq!(shortage.is_none(), has_disk && can_enlarge_disks);
        }
    }

    proptest! {
        #[test]
        fn no_worker_is_overfilled_and_no_pod_is_split(sizes in vec(1..20_u64, 6), rooms in vec(0..60_u64, 0..4), pods in vec(vec("[0-5]", 1..3), 0..6)) {
            let pods = Vec::from_iter(pods.into_iter().map(pod));
            let transfers = sizes.iter().enumerate().map(|(index, size)| transfer(&index.to_string(), *size));
            let placement = placer(&rooms, &pods).place(transfers.collect());
            let all = [placement.groups.concat(), placement.without_room.clone()].concat();
            prop_assert_eq!(all.len(), sizes.len());
            for (index, room) in rooms.iter().enumerate() {
                let own = all.iter().filter(|it| it.to == format!("w{index}"));
                prop_assert!(own.map(Transfer::size).sum::<u64>() <= *room);
                prop_assert!(*room < total(&all) || placement.shortage().is_none());
            }
            for pod in &pods {
                let own = all.iter().filter(|it| pod.claims.iter().any(|claim| claim == it.volume.name()));
                prop_assert_eq!(BTreeSet::from_iter(own.map(|it| &it.to)).len(), 1);
            }
        }
    }

    #[test]
    fn a_volume_follows_its_pod_and_avoids_other_replicas() {
        let pods = [pod(vec!["data-0".to_owned(), "wal-0".to_owned()])];
        for (other, at) in [("shop/wal-0", "w0"), ("shop/data-1", "w1")] {
            let mut placer = placer(&[10, 99], &pods);
            placer.claims.insert(other.to_owned(), at.to_owned());
            assert_eq!(
                placer.place(vec![transfer("data-0", 5)]).groups[0][0].to,
                "w0"
            );
        }
    }

    #[test]
    fn a_shortage_names_the_only_worker_that_was_allowed() {
        let error = |mut placer: Placer<'_>| {
            let placement = placer.place(vec![transfer("data", 100)]);
            placement.ensure_fits().unwrap_err().to_string()
        };
        assert!(
            error(placer(&[0, 999], &[]).only("w0")).starts_with("w0 is not ready, or has no room")
        );
        assert!(error(placer(&[0, 9], &[])).ends_with("add a worker, or free some space"));
    }

    #[test]
    fn an_interrupted_move_resumes_on_its_target() {
        let mut placer = placer(&[0, 99], &[]);
        let staged = Image {
            volume: "data".to_owned(),
            copy: 9,
            bytes: 5,
            is_staged: true,
            ..Image::default()
        };
        placer.workers.get_mut("w0").unwrap().images.push(staged);
        assert_eq!(
            placer.place(vec![transfer("data", 5)]).groups[0][0].to,
            "w0"
        );
    }
}
