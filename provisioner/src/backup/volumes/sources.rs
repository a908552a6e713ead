//! Finds the volumes to back up, with or without the API.

use std::collections::{BTreeMap, BTreeSet};

use agent::storage::volume::{self, Inventory, Location, MAX_PER_WORKER, Store};
use serde_json::Value;

use crate::host::site::Site;
use crate::model::catalog::{Catalog, ClaimDefinition, Entry, Source};
use crate::model::kube;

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

/// Stands in for the API's list: the newest copy of each volume.
pub(super) fn on_workers(site: &Site<'_>) -> Vec<Source> {
    let mut images = Vec::new();
    for (_, host) in site.spec.hosts().filter(|it| it.0.is_worker()) {
        let found = site
            .inventory(&host.name)
            .unwrap_or_default()
            .images
            .into_iter();
        images.extend(
            found
                .filter(|it| !it.is_staged && volume::is_name(&it.volume))
                .take(2 * MAX_PER_WORKER)
                .map(|it| (it, &host.name)),
        );
    }
    images.sort_by_key(|(it, _)| (it.volume.clone(), std::cmp::Reverse(it.copy)));
    images.dedup_by(|a, b| a.0.volume == b.0.volume);
    let source = |(it, node): (volume::Image, &String)| Source {
        claim: it.volume.clone(),
        claim_uid: String::new(),
        location: Location {
            volume: it.volume,
            store: Store::Image(it.copy),
        },
        node: node.clone(),
        capacity: it.bytes,
        definition: None,
    };
    images.into_iter().map(source).collect()
}

/// Adds what only the API knows from the previous backup: claims, static volumes, and the volumes of unreachable workers.
pub(super) fn complete(sources: &mut Vec<Source>, previous: &Catalog) {
    for known in previous.volumes.iter().map(|it| it.source.clone()) {
        match sources
            .iter_mut()
            .find(|it| it.location.volume == known.location.volume)
        {
            Some(found) => (found.claim, found.claim_uid) = (known.claim, known.claim_uid),
            None => sources.push(known),
        }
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
