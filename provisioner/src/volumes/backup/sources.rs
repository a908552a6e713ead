//! Finds the volumes to back up, with or without the API.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use agent::storage::volume::{self, ClaimRecord, Inventory, Location, MAX_PER_WORKER, Store};
use serde_json::Value;

use crate::host::site::Site;
use crate::model::kube;
use crate::volumes::model::catalog::{Catalog, ClaimDefinition, Entry, Source};

/// The volumes to back up, if the API responds. A tenant can create any number of objects, so the list is cut at what the hosts can hold.
pub(crate) fn list(site: &Site<'_>) -> Option<Vec<Source>> {
    let (master, volumes) = site
        .masters()
        .find_map(|it| Some((it, site.kube().on(it).volumes().ok()?)))?;
    // Without them, each volume keeps the definition of its last backup.
    let claims: Vec<Value> = site
        .kube()
        .on(master)
        .list(&kube::objects("persistentvolumeclaims"))
        .unwrap_or_default();
    let claims = BTreeMap::from_iter(
        claims
            .iter()
            .filter_map(|claim| Some((claim["metadata"]["uid"].as_str()?, claim))),
    );
    let source = |volume: &volume::Volume| Source {
        definition: claims
            .get(volume.claim_field("uid"))
            .and_then(|claim| ClaimDefinition::of(claim, volume)),
        ..Source::of(volume)
    };
    let wanted = volumes
        .iter()
        .filter(|it| it.is_wanted() && it.is_backed_up());
    Some(
        wanted
            .take(2 * MAX_PER_WORKER * site.spec.hosts().count())
            .map(source)
            .collect(),
    )
}

/// Stands in for the API's list, with what the workers that respond have.
///
/// `includes_unprotected`: whether to add the volumes of a class without backups, because their disks are about to be erased.
pub(super) fn on_workers(site: &Site<'_>, includes_unprotected: bool) -> Vec<Source> {
    let workers = site.spec.hosts().filter(|it| it.0.is_worker());
    let inventories = workers
        .filter_map(|(_, host)| Some((host.name.as_str(), site.inventory(&host.name).ok()?)));
    in_inventories(inventories, includes_unprotected)
}

/// The newest copy of each volume. Unless a pod uses it, it has its own name in place of a claim's, which another volume may have
/// taken over. Pure.
fn in_inventories<'a>(
    inventories: impl Iterator<Item = (&'a str, Inventory)>,
    includes_unprotected: bool,
) -> Vec<Source> {
    let mut sources = Vec::new();
    for (node, inventory) in inventories {
        let unnamed = |volume: String, store, capacity| Source {
            claim: volume.clone(),
            claim_uid: String::new(),
            location: Location { volume, store },
            node: node.to_owned(),
            capacity,
            definition: None,
        };
        let is_wanted = |it: &&volume::Image| {
            let is_protected = it.claim.as_ref().is_none_or(|claim| claim.is_backed_up);
            !it.is_staged && volume::is_name(&it.volume) && (is_protected || includes_unprotected)
        };
        let images = inventory.images.iter().filter(is_wanted).map(|it| {
            let mut source = unnamed(it.volume.clone(), Store::Image(it.copy), it.bytes);
            if let Some(ClaimRecord {
                namespace,
                name,
                uid,
                ..
            }) = it.claim.as_deref()
                && inventory.in_use.contains(&it.volume)
                && [namespace, name, uid].iter().all(|it| volume::is_name(it))
            {
                (source.claim, source.claim_uid) = (format!("{namespace}/{name}"), uid.clone());
            }
            source
        });
        let directories = inventory
            .directories
            .iter()
            .map(|number| unnamed(format!("{node}-{number}"), Store::Directory(*number), 0));
        sources.extend(images.chain(directories).take(2 * MAX_PER_WORKER));
    }
    sources.sort_by_key(|it| (it.location.volume.clone(), Reverse(copy(it))));
    sources.dedup_by(|a, b| a.location.volume == b.location.volume);
    sources
}

/// Adds what the previous backup knows: the names of the other claims, and the volumes of unreachable workers. Pure.
///
/// Its volumes come first, because the others may be of a class without backups, and must not use up the quota.
pub(super) fn complete(sources: &mut Vec<Source>, previous: Catalog) {
    let in_use = BTreeSet::from_iter(sources.iter().map(|it| it.claim.clone()));
    let mut all = Vec::new();
    for mut known in previous.volumes.into_iter().map(|it| it.source) {
        let is_same = |it: &Source| it.location.volume == known.location.volume;
        let found = sources.iter().position(is_same);
        let found = found.map(|position| sources.remove(position));
        match found.as_ref().filter(|it| !it.claim_uid.is_empty()) {
            Some(named) => {
                known.claim.clone_from(&named.claim);
                known.claim_uid.clone_from(&named.claim_uid);
            }
            // The claim was deleted and created again.
            None if in_use.contains(&known.claim) => known.claim = known.location.volume.clone(),
            None => {}
        }
        // An older copy is one that a move or a restore has left behind.
        if let Some(newer) = found.filter(|it| copy(it) > copy(&known)) {
            (known.location, known.node) = (newer.location, newer.node);
            known.capacity = newer.capacity;
        }
        all.push(known);
    }
    all.append(sources);
    *sources = all;
}

/// A later copy has a higher number, and a static volume's directory is its first.
fn copy(source: &Source) -> Option<u64> {
    match source.location.store {
        Store::Image(copy) => Some(copy),
        Store::Directory(_) => None,
    }
}

/// Sorts volumes into those that are captured at one instant, and that fall back to an older backup together. Pure.
///
/// Pods join them. A volume that no pod uses now stays with those of its last backup.
pub(super) fn groups<'a>(
    sources: &[Source],
    inventories: &BTreeMap<String, Inventory>,
    previous: impl Fn(&Source) -> Option<&'a Entry>,
) -> Vec<Vec<Source>> {
    let mut groups: Vec<(BTreeSet<String>, Vec<Source>)> = Vec::new();
    for source in sources {
        let (node, name) = (&source.node, &source.location.volume);
        let inventory = inventories.get(node);
        let pods = inventory
            .into_iter()
            .flat_map(|it| it.used_together.iter().enumerate());
        let mut ties = BTreeSet::from_iter(
            pods.filter(|it| it.1.contains(name))
                .map(|it| format!("{node} pod {}", it.0)),
        );
        if inventory.is_none_or(|it| !it.in_use.contains(name)) {
            ties.extend(
                previous(source)
                    .and_then(|it| Some(format!("{node} group {}", it.group.as_ref()?))),
            );
        }
        let mut members = Vec::new();
        for (other_ties, others) in
            Vec::from_iter(groups.extract_if(.., |it| !it.0.is_disjoint(&ties)))
        {
            ties.extend(other_ties);
            members.extend(others);
        }
        members.push(source.clone());
        groups.push((ties, members));
    }
    groups.into_iter().map(|it| it.1).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn source(name: &str) -> Source {
        Source::of(&volume::Volume::new(
            name,
            "w1",
            0,
            1 << 30,
            serde_json::json!({}),
        ))
    }

    fn names(groups: Vec<Vec<Source>>) -> Vec<BTreeSet<String>> {
        let names = |group: Vec<Source>| group.into_iter().map(|it| it.location.volume).collect();
        groups.into_iter().map(names).collect()
    }

    #[test]
    fn without_the_api_a_volume_keeps_its_claim_and_never_goes_back_to_an_older_copy() {
        let image = |volume: &str, copy, claim: &str| volume::Image {
            volume: volume.to_owned(),
            copy,
            claim: Some(Box::new(ClaimRecord {
                namespace: "shop".to_owned(),
                name: claim.to_owned(),
                uid: volume.to_owned(),
                is_backed_up: claim != "cache",
                ..ClaimRecord::default()
            })),
            ..volume::Image::default()
        };
        let inventory = Inventory {
            images: vec![
                image("added", 0, "recreated"),
                image("left", 0, "left"),
                image("moved", 2, "moved"),
                image("orphan", 0, "moved"),
                image("unprotected", 0, "cache"),
            ],
            in_use: ["added".to_owned()].into(),
            directories: [3].into(),
            ..Inventory::default()
        };
        let known = |name: &str| {
            let claim =
                serde_json::json!({"claimRef": {"namespace": "shop", "name": name, "uid": name}});
            let volume = volume::Volume::new(name, "w2", 1, 1 << 30, claim);
            Entry::empty(Source::of(&volume), "")
        };
        let previous = Catalog {
            volumes: ["left", "moved", "recreated", "unreachable"]
                .map(known)
                .into(),
            ..Catalog::default()
        };
        let find = |is_final| in_inventories([("w1", inventory.clone())].into_iter(), is_final);
        let mut sources = find(false);
        assert_eq!(find(true).len(), sources.len() + 1);
        complete(&mut sources, previous);
        assert_eq!(
            Vec::from_iter(sources.iter().map(|it| (&*it.claim, &*it.node, copy(it)))),
            [
                ("shop/left", "w2", Some(1)),
                ("shop/moved", "w1", Some(2)),
                ("recreated", "w2", Some(1)),
                ("shop/unreachable", "w2", Some(1)),
                ("shop/recreated", "w1", Some(0)),
                ("orphan", "w1", Some(0)),
                ("w1-3", "w1", None),
            ]
        );
    }

    proptest! {
        #[test]
        fn no_pod_is_split_and_other_volumes_stay_apart(pods in vec(btree_set("[a-f]", 2..4), 0..4)) {
            let sources = ["a", "b", "c", "d", "e", "f"].map(source);
            let inventory = Inventory { used_together: pods.iter().cloned().collect(), ..Inventory::default() };
            let groups = names(groups(&sources, &[("w1".to_owned(), inventory)].into(), |_| None));
            prop_assert_eq!(groups.iter().map(BTreeSet::len).sum::<usize>(), sources.len());
            prop_assert!(pods.iter().all(|pod| groups.iter().any(|it| it.is_superset(pod))));
            for group in groups.iter().filter(|it| it.len() > 1) {
                prop_assert!(group.iter().all(|name| pods.iter().any(|it| it.contains(name))));
            }
        }
    }

    #[test]
    fn a_stopped_pods_volumes_stay_together_and_are_lost_together() {
        let entry = |name: &str| Entry {
            snapshot: name.to_owned(),
            group: (name != "other").then(|| "data".to_owned()),
            ..Entry::empty(source(name), "")
        };
        let all = ["data", "other", "log"];
        let mut catalog = Catalog {
            volumes: all.map(entry).into(),
            ..Catalog::default()
        };
        let groups = names(groups(&all.map(source), &BTreeMap::new(), |it| {
            catalog.entry(it)
        }));
        assert_eq!(groups[1], ["data", "log"].map(str::to_owned).into());
        assert!(catalog.remove_lost(|it| it != "log"));
        assert_eq!(catalog.volumes, [entry("other")]);
    }
}
