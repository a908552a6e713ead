//! Finds the volumes to back up, with or without the API.

use agent::storage::volume::{self, Location, MAX_PER_WORKER, Store};

use crate::host::site::Site;
use crate::model::catalog::{Catalog, Source};

/// The volumes to back up, if the API responds. A tenant can create any number of objects, so the list is cut at what the hosts can hold.
pub(crate) fn list(site: &Site<'_>) -> Option<Vec<Source>> {
    let volumes = site
        .masters()
        .find_map(|it| site.kube().on(it).volumes().ok())?;
    let wanted = volumes.iter().filter(|it| it.is_wanted());
    Some(
        wanted
            .take(2 * MAX_PER_WORKER * site.spec.hosts().count())
            .map(Source::of)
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
