//! Spreads a cluster's hosts over the provider's zones. Pure.
//!
//! Each role is spread by itself. If every host gets its first choice, the numbers of a new cluster's hosts in any two zones differ
//! by at most one.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use config::roles::Role;

use crate::model::record::{Cluster, Slot};

/// The number of these hosts in each zone.
pub(crate) fn count<'a>(slots: impl Iterator<Item = &'a Slot>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for zone in slots.filter_map(Slot::zone) {
        *counts.entry(zone).or_default() += 1;
    }
    counts
}

/// For each of `new_hosts` hosts of a role, the `available` zones in order of preference.
///
/// The hosts are acquired at the same time, so the zones to fall back to are ordered as if the others had their first choice.
pub(crate) fn preferences(
    cluster: &Cluster,
    role: Role,
    available: &[String],
    new_hosts: usize,
) -> Vec<Vec<String>> {
    // A host that is about to be replaced leaves a gap in its zone.
    let stays = |slot: &&Slot| slot.request.is_none() && cluster.down_since(&slot.name).is_none();
    let mut counts = count(cluster.members(role).filter(stays));
    // Equal zones are ordered differently for each cluster, so that small clusters do not all fill the first one.
    let mut zones = Vec::from_iter(available.iter().map(String::as_str));
    zones.sort_by_cached_key(|zone| {
        let hash = digest(&SHA256, format!("{} {zone}", cluster.name).as_bytes());
        hash.as_ref().to_vec()
    });
    zones.dedup();
    let mut first_choices = Vec::new();
    for _ in 0..new_hosts {
        let emptiest = zones.iter().copied().min_by_key(|zone| counts.get(zone));
        if let Some(zone) = emptiest {
            *counts.entry(zone).or_default() += 1;
        }
        first_choices.push(emptiest);
    }
    let ordered = |first_choice: Option<&str>| {
        let mut ordered = zones.clone();
        ordered.sort_by_key(|zone| (Some(*zone) != first_choice, counts.get(zone)));
        ordered.into_iter().map(str::to_owned).collect()
    };
    first_choices.into_iter().map(ordered).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures;
    use crate::model::record::ReplaceRequest;

    fn names(zones: &str) -> Vec<String> {
        zones.split(' ').map(str::to_owned).collect()
    }

    /// The fixture's three masters, in these zones.
    fn with_masters_in(zones: &str) -> Cluster {
        let mut cluster = fixtures::running();
        for (slot, zone) in cluster.slots.iter_mut().zip(names(zones)) {
            slot.host.as_mut().unwrap().zone = Some(zone);
        }
        cluster
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn first_choices_are_even_and_every_zone_is_offered(zones in 1..6_usize, hosts in 1..101_usize, name in "[a-z]{6}") {
            let available = Vec::from_iter((0..zones).map(|number| format!("zone-{number}")));
            let cluster = Cluster { name, ..fixtures::running() };
            let chosen = preferences(&cluster, Role::Worker, &available, hosts);
            prop_assert!(chosen.iter().all(|order| order.len() == zones));
            for zone in &available {
                let count = chosen.iter().filter(|order| order[0] == *zone).count();
                prop_assert!(count == hosts / zones || count == hosts.div_ceil(zones));
            }
        }
    }

    #[test]
    fn a_spare_goes_to_the_zone_of_the_host_that_it_replaces() {
        let mut cluster = with_masters_in("a b c");
        for (index, zone) in names("a b c").iter().enumerate() {
            cluster.slots[index].request = Some(ReplaceRequest::Always);
            let chosen = preferences(&cluster, Role::Master, &names("a b c"), 1);
            assert_eq!(&chosen[0][0], zone);
            cluster.slots[index].request = None;
        }
    }

    #[test]
    fn a_full_zone_is_followed_by_one_that_no_other_master_takes() {
        let cluster = with_masters_in("a a b");
        let chosen = preferences(&cluster, Role::Master, &names("a b c d e"), 2);
        let taken = ["a", "b", &chosen[0][0], &chosen[1][0]];
        assert!(
            chosen.iter().all(|order| !taken.contains(&&*order[1])),
            "{chosen:?}"
        );
    }

    #[test]
    fn without_zones_nothing_is_preferred() {
        let chosen = preferences(&fixtures::running(), Role::Worker, &[], 2);
        assert_eq!(chosen, [[""; 0]; 2]);
    }
}
