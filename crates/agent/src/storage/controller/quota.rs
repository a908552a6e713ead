//! Which requests for space the cluster's backup quota cannot cover. Pure.
//!
//! A volume may fill up, so its whole size counts. Every worker grants the open requests in the order of their claims' creation, so
//! workers that decide at the same time on the same objects do not grant the same room twice.

use std::collections::BTreeMap;

use super::api::Objects;
use super::objects::VolumeClaim;
use crate::storage::volume::{CLASS_WITHOUT_BACKUP, to_quantity};

/// The cause of each refusal, by the claim's UID.
pub(super) type Refusals<'a> = BTreeMap<&'a str, String>;

/// Refuses new claims and growth. Volumes that exist stay, even if they exceed the quota.
pub(super) fn refusals(quota: u64, objects: &Objects) -> Refusals<'_> {
    let all = objects.cluster_volumes.iter().flat_map(|list| &list.items);
    let volumes = Vec::from_iter(all.filter_map(|it| it.volume.as_ref()));
    let protected = volumes
        .iter()
        .filter(|it| it.is_wanted() && it.is_backed_up());
    let mut taken = protected.map(|it| it.capacity).fold(0, u64::saturating_add);
    let by_claim = BTreeMap::from_iter(volumes.iter().map(|it| (it.claim_field("uid"), *it)));
    let additional = |claim: &VolumeClaim| match by_claim.get(claim.metadata.uid.as_str()) {
        Some(volume) if volume.is_backed_up() && volume.copy().is_some() => claim
            .requested()?
            .checked_sub(volume.capacity)
            .filter(|it| *it > 0),
        Some(_) => None,
        None => {
            let class = claim.pending_class(&objects.classes)?;
            claim
                .requested()
                .filter(|_| class.has_backups() && !claim.selected_node().is_empty())
        }
    };
    let mut claims = Vec::from_iter(&objects.claims);
    claims.sort_by_key(|claim| (&claim.metadata.creation_timestamp, &claim.metadata.uid));
    let mut refusals = Refusals::new();
    for claim in claims {
        let Some(bytes) = additional(claim) else {
            continue;
        };
        if taken.saturating_add(bytes) <= quota {
            taken += bytes;
            continue;
        }
        let [bytes, left, quota] = [bytes, quota.saturating_sub(taken), quota].map(to_quantity);
        let cause = format!(
            "the claim needs {bytes} more, but only {left} of the cluster's backup quota of {quota} are left: request less, delete \
             claims or Released volumes, use the storage class {CLASS_WITHOUT_BACKUP}, or have the operator raise volume_backups.quota"
        );
        refusals.insert(&claim.metadata.uid, cause);
    }
    refusals
}
