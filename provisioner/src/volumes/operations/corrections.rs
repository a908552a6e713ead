//! Decides how restored objects must change to describe the volumes as they are now. Pure.
//!
//! The objects may be older than the workers' disks and than the restore points. A volume is identified by its name, which
//! contains its first claim's UID, and a claim's name goes to the volume that had it last. No correction deletes or replaces data.
//! The corrections follow from the current objects alone, so an interrupted run is completed by planning again.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use agent::storage::volume::{self, ClaimRecord, Image, Inventory, MAX_PER_WORKER, Store, Volume};
use serde_json::Value;

use crate::volumes::model::catalog::{ClaimDefinition, Entry, parse_time};

/// The restored objects, and everything that may be newer.
#[derive(Default)]
pub(crate) struct Evidence<'a> {
    /// When the objects were saved, in seconds since 1970.
    pub saved: u64,
    pub volumes: &'a [Volume],
    /// The PersistentVolumeClaims.
    pub claims: &'a [Value],
    pub terminating_namespaces: BTreeSet<String>,
    /// What the workers that respond have.
    pub inventories: BTreeMap<String, Inventory>,
    /// The workers that do not respond.
    pub unavailable: BTreeSet<String>,
    /// The newest restore point of each volume.
    pub newest: &'a [Entry],
    /// The restore points from which missing volumes get their data.
    pub restorable: &'a [Entry],
    /// Whether the workers have kept their disks, so that a volume which its worker lacks was deleted by its owner.
    pub are_disks_intact: bool,
    /// Whether the owner has asked for the backup's data, so that restored claims keep their volumes.
    pub keeps_restored_claims: bool,
}

/// One change of the objects.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a restore has few of them")]
pub(crate) enum Correction {
    /// The volume's reclaim policy becomes `Retain`, because the objects would have its data deleted.
    Retain(Volume),
    /// The volume has moved or grown.
    Relocate(Volume, Place),
    /// A volume gets a new PersistentVolume, which is bound to its owner if it has one, and Released otherwise.
    Register(Registration),
}

/// A volume that the objects lack, or give to another claim.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Registration {
    pub name: String,
    /// The PersistentVolume that is replaced.
    pub existing: Option<Volume>,
    /// `None` for a static volume.
    pub place: Option<Place>,
    pub owner: Option<Owner>,
    /// What its worker remembers about its claim.
    pub record: Option<ClaimRecord>,
}

/// One copy of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub node: String,
    pub copy: u64,
    pub capacity: u64,
}

/// The claim that had a volume last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub namespace: String,
    pub name: String,
    pub definition: Option<ClaimDefinition>,
    /// When it was last known to have the volume, in seconds since 1970.
    seen: u64,
}

impl Owner {
    /// `NAMESPACE/NAME`
    pub(crate) fn claim(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    fn new(claim: &str, definition: Option<ClaimDefinition>, seen: u64) -> Option<Self> {
        let (namespace, name) = claim.split_once('/')?;
        (volume::is_name(namespace) && volume::is_name(name)).then(|| Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            definition,
            seen,
        })
    }
}

/// The corrections, in the order in which they must be made.
pub(crate) fn plan(evidence: &Evidence<'_>) -> Vec<Correction> {
    let names = evidence.volume_names();
    let candidates = Vec::from_iter(names.iter().filter_map(|name| evidence.candidate(name)));
    let registrations = Vec::from_iter(
        candidates
            .iter()
            .filter_map(|candidate| evidence.settle(candidate, &candidates)),
    );
    let owners = registrations.iter().filter_map(|it| it.owner.as_ref());
    let taken = BTreeSet::from_iter(owners.map(Owner::claim));
    let mut corrections = Vec::new();
    for volume in evidence.volumes {
        let place = evidence.place(volume.name());
        if evidence.would_be_deleted(volume, &taken)
            && place
                .as_ref()
                .is_some_and(|it| evidence.may_be_on_disk(volume.name(), it))
        {
            corrections.push(Correction::Retain(volume.clone()));
        }
        let differs = |place: &Place| {
            (&place.node, Some(place.copy)) != (&volume.node, volume.copy())
                || place.capacity > volume.capacity
        };
        if let Some(place) = place.filter(differs)
            && registrations.iter().all(|it| it.name != volume.name())
        {
            corrections.push(Correction::Relocate(volume.clone(), place));
        }
    }
    corrections.extend(registrations.into_iter().map(Correction::Register));
    corrections
}

/// A claim's `NAMESPACE/NAME`.
pub(crate) fn full_name(claim: &Value) -> String {
    let field = |name: &str| claim["metadata"][name].as_str().unwrap_or_default();
    format!("{}/{}", field("namespace"), field("name"))
}

/// The name of the volume that a claim has, or that a worker would create for it.
pub(crate) fn volume_of(claim: &Value) -> String {
    let uid = claim["metadata"]["uid"].as_str().unwrap_or_default();
    let name = claim["spec"]["volumeName"].as_str();
    name.map_or_else(|| format!("pvc-{uid}"), str::to_owned)
}

impl Evidence<'_> {
    fn volume_names(&self) -> BTreeSet<&str> {
        let images = self.inventories.values().flat_map(|inventory| {
            let in_service = inventory.images.iter().filter(|image| !image.is_staged);
            // A tenant can create any number of files on its workers.
            in_service.take(2 * MAX_PER_WORKER).map(|it| &*it.volume)
        });
        let entries = self.newest.iter().chain(self.restorable);
        images
            .chain(entries.map(|entry| &*entry.source.location.volume))
            .filter(|name| volume::is_name(name))
            .collect()
    }

    fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name() == name)
    }

    /// The claims that are not being deleted.
    fn lasting_claims(&self) -> impl Iterator<Item = &Value> {
        self.claims.iter().filter(|claim| {
            let metadata = &claim["metadata"];
            let namespace = metadata["namespace"].as_str().unwrap_or_default();
            metadata["deletionTimestamp"].is_null()
                && !self.terminating_namespaces.contains(namespace)
        })
    }

    fn bound_claim(&self, volume: &Volume) -> Option<&Value> {
        self.lasting_claims()
            .find(|claim| claim["metadata"]["uid"] == volume.claim_field("uid"))
    }

    /// The volume's latest entry among these, if it is newer than the objects.
    fn newer<'e>(&self, entries: &'e [Entry], name: &str) -> Option<&'e Entry> {
        let own = entries
            .iter()
            .filter(|entry| entry.source.location.volume == name);
        own.max_by_key(|entry| entry.taken_seconds())
            .filter(|entry| entry.taken_seconds() >= self.saved)
    }

    /// A volume's latest entry that describes data which it has or gets.
    fn latest(&self, name: &str) -> Option<&Entry> {
        let is_on_disk = |Entry { source, .. }: &&Entry| {
            let mut images = self.inventories.values().flat_map(|it| &it.images);
            let own = self.inventories.get(&source.node);
            self.unavailable.contains(&source.node)
                || own.is_some_and(|it| it.has(&source.location))
                || images.any(|image| image.volume == name)
        };
        let newest = self.newer(self.newest, name).filter(is_on_disk);
        newest.or_else(|| self.newer(self.restorable, name))
    }

    fn is_in_use(&self, name: &str) -> bool {
        self.inventories.values().any(|it| it.in_use.contains(name))
    }

    fn image(&self, name: &str, place: &Place) -> Option<&Image> {
        let mut images = self.inventories.get(&place.node)?.images.iter();
        images.find(|image| image.volume == name && image.copy == place.copy)
    }

    fn may_be_on_disk(&self, name: &str, place: &Place) -> bool {
        self.unavailable.contains(&place.node) || self.image(name, place).is_some()
    }

    /// The UID of a volume's last claim, and that claim unless it is known to be deleted. A worker's record is always current.
    fn last_claim<'r>(
        &'r self,
        name: &str,
        record: Option<&'r ClaimRecord>,
    ) -> Option<(&'r str, Option<Owner>)> {
        let entry = self.latest(name).filter(|entry| {
            let uid = &entry.source.claim_uid;
            !uid.is_empty() && record.is_none_or(|it| it.uid == *uid)
        });
        if let Some(entry @ Entry { source, .. }) = entry {
            let definition = source.definition.clone();
            let owner = Owner::new(&source.claim, definition, entry.taken_seconds());
            return Some((&source.claim_uid, owner));
        }
        let record = record?;
        let definition = ClaimDefinition {
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            access_modes: record.access_modes.clone(),
            class: record.class.clone(),
            request: String::new(),
            // Only a recorded policy may delete data.
            reclaim_policy: "Retain".to_owned(),
        };
        // It is later than every claim that a restore point has.
        let known = self
            .newest
            .iter()
            .filter(|it| !it.source.claim_uid.is_empty());
        let seen = known.map(Entry::taken_seconds).fold(self.saved, u64::max) + 1;
        let claim = format!("{}/{}", record.namespace, record.name);
        Some((&record.uid, Owner::new(&claim, Some(definition), seen)))
    }

    /// The newest copy of a volume's image: on a worker, or in a restore point from which it can be had.
    fn place(&self, name: &str) -> Option<Place> {
        let place = |node: &str, copy, capacity| Place {
            node: node.to_owned(),
            copy,
            capacity,
        };
        let named = self
            .volume(name)
            .and_then(|it| Some(place(&it.node, it.copy()?, it.capacity)));
        let waiting = self
            .latest(name)
            .filter(|entry| self.unavailable.contains(&entry.source.node));
        let restorable = self.newer(self.restorable, name).filter(|entry| {
            !self.are_disks_intact || !self.inventories.contains_key(&entry.source.node)
        });
        let recorded = waiting.or(restorable).and_then(|Entry { source, .. }| {
            let Store::Image(copy) = source.location.store else {
                return None;
            };
            Some(place(&source.node, copy, source.capacity))
        });
        let mut copies = Vec::new();
        for (node, inventory) in &self.inventories {
            for image in inventory.images.iter().filter(|it| it.volume == name) {
                let is_named = named
                    .as_ref()
                    .is_some_and(|it| (&it.node, it.copy) == (node, image.copy));
                if is_named || !image.is_staged {
                    let found = place(node, image.copy, image.bytes);
                    copies.push((found, (inventory.in_use.contains(name), is_named)));
                }
            }
        }
        copies.sort_by_key(|(_, preference)| *preference);
        // Of equal copies, the last one counts.
        let all = named.into_iter().chain(recorded);
        all.chain(copies.into_iter().map(|(found, _)| found))
            .max_by_key(|it| it.copy)
    }

    /// What a volume would get if no other one wanted its claim's name.
    fn candidate(&self, name: &str) -> Option<Registration> {
        let (existing, place) = (self.volume(name), self.place(name));
        let image = place.as_ref().and_then(|it| self.image(name, it));
        let record = image.and_then(|it| it.claim.as_deref());
        let (uid, recorded) = self.last_claim(name, record).unwrap_or_default();
        let bound = existing.and_then(|volume| self.bound_claim(volume));
        let owner = match (existing, bound) {
            (Some(_), Some(claim)) => Some(recorded.filter(|owner| {
                !self.keeps_restored_claims
                    && owner.claim() != full_name(claim)
                    && created(claim) <= owner.seen
            })?),
            (Some(volume), None) if created(&volume.object) <= self.saved => {
                // The objects know that this claim was deleted.
                let is_deleted = uid == volume.claim_field("uid");
                Some(recorded.filter(|_| !is_deleted)?)
            }
            // A worker lists an image that the objects lack as a Released volume.
            _ => self.waiting_claim(name).or(recorded),
        };
        let is_static = existing.is_some_and(|volume| volume.copy().is_none());
        (place.is_some() || is_static).then(|| Registration {
            name: name.to_owned(),
            existing: existing.cloned(),
            place,
            owner,
            record: record.cloned(),
        })
    }

    /// The claim that the objects have for a volume that they lack.
    fn waiting_claim(&self, name: &str) -> Option<Owner> {
        let claim = self.lasting_claims().find(|it| volume_of(it) == name)?;
        let latest = self.latest(name);
        let definition = latest.and_then(|entry| entry.source.definition.clone());
        let seen = latest.map_or(self.saved, Entry::taken_seconds);
        Owner::new(&full_name(claim), definition, seen.max(created(claim)))
    }

    /// Takes the owner from a candidate that is not the last to have had its claim's name.
    fn settle(&self, candidate: &Registration, all: &[Registration]) -> Option<Registration> {
        let Registration { name, owner, .. } = candidate;
        if owner.as_ref().is_some_and(|it| self.is_last(name, it, all)) {
            return Some(candidate.clone());
        }
        let definition = owner.as_ref().and_then(|it| it.definition.as_ref());
        let is_deleted = owner.is_some() && definition.is_none_or(|it| !is_retained(it));
        let is_kept = !is_deleted || self.may_be_on_disk(name, candidate.place.as_ref()?);
        (candidate.existing.is_none() && is_kept).then(|| Registration {
            owner: None,
            ..candidate.clone()
        })
    }

    /// A volume that a pod uses now is later than any other.
    fn is_last(&self, name: &str, owner: &Owner, all: &[Registration]) -> bool {
        let (claim, rank) = (owner.claim(), (self.is_in_use(name), owner.seen));
        let is_later = |other: &Registration| {
            other.owner.as_ref().is_some_and(|it| {
                it.claim() == claim
                    && ((self.is_in_use(&other.name), it.seen), &*other.name) > (rank, name)
            })
        };
        let keeps_its_volume = |restored: &Value| {
            let volume = volume_of(restored);
            // A restore point that was taken without a master repeats claims that were deleted, so only another UID is news.
            let entry = self.latest(&volume).filter(|Entry { source, .. }| {
                source.claim == claim && restored["metadata"]["uid"] != *source.claim_uid
            });
            let seen = created(restored).max(entry.map_or(0, Entry::taken_seconds));
            let has_another_owner = all.iter().any(|other| {
                other.name == volume && other.owner.as_ref().is_some_and(|it| it.claim() != claim)
            });
            volume != name
                && !has_another_owner
                && (self.keeps_restored_claims || (self.is_in_use(&volume), seen) > rank)
        };
        let mut restored = self.lasting_claims().filter(|it| full_name(it) == claim);
        !self.terminating_namespaces.contains(&owner.namespace)
            && !all.iter().any(is_later)
            && !restored.any(keeps_its_volume)
    }

    /// Whether the objects have a volume deleted with its claim, although its owner may have decided otherwise since.
    fn would_be_deleted(&self, volume: &Volume, taken: &BTreeSet<String>) -> bool {
        let latest = self.latest(volume.name());
        let definition = latest.and_then(|entry| entry.source.definition.as_ref());
        let loses_claim = self
            .bound_claim(volume)
            .is_none_or(|claim| taken.contains(&full_name(claim)));
        volume.object["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            && (loses_claim || definition.is_some_and(is_retained))
    }
}

fn is_retained(definition: &ClaimDefinition) -> bool {
    definition.reclaim_policy == "Retain"
}

fn created(object: &Value) -> u64 {
    let time = object["metadata"]["creationTimestamp"].as_str();
    time.and_then(parse_time).unwrap_or_default()
}
