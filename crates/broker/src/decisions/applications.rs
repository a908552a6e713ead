//! Bounds what a health check has found in a cluster, all of which the tenant controls. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tenant_api::{PublicPort, UnreadyWorkload, VolumeUsage};

use crate::model::bounds::{MAX_ITEMS, cut};
use crate::model::record::{Applications, NodeUsage};

const MAX_EVENTS: usize = 3;
/// The workloads whose events are kept. Those take most of the space.
const MAX_WORKLOADS_WITH_EVENTS: usize = 5;

pub(crate) fn bounded(found: &Applications) -> Applications {
    let workload = |(index, it): (usize, &UnreadyWorkload)| {
        let events = if index < MAX_WORKLOADS_WITH_EVENTS {
            MAX_EVENTS
        } else {
            0
        };
        UnreadyWorkload {
            kind: cut(&it.kind),
            namespace: cut(&it.namespace),
            name: cut(&it.name),
            pod: it.pod.as_deref().map(cut),
            reason: it.reason.as_deref().map(cut),
            events: it.events.iter().take(events).map(|it| cut(it)).collect(),
            ready: it.ready,
            wanted: it.wanted,
        }
    };
    let port = |it: &PublicPort| PublicPort {
        service: cut(&it.service),
        address: cut(&it.address),
    };
    let volume = |it: &VolumeUsage| VolumeUsage {
        claim: cut(&it.claim),
        ..*it
    };
    let mut volumes = Vec::from_iter(&found.volumes);
    volumes.sort_by_key(|it| Reverse(it.percent()));
    let lengths = [
        found.urls.len(),
        found.ports.len(),
        found.unready.len(),
        volumes.len(),
    ];
    Applications {
        urls: found
            .urls
            .iter()
            .take(MAX_ITEMS)
            .map(|it| cut(it))
            .collect(),
        ports: found.ports.iter().take(MAX_ITEMS).map(port).collect(),
        unready: found
            .unready
            .iter()
            .take(MAX_ITEMS)
            .enumerate()
            .map(workload)
            .collect(),
        volumes: volumes.into_iter().take(MAX_ITEMS).map(volume).collect(),
        truncated: lengths.iter().any(|it| *it > MAX_ITEMS),
    }
}

/// Adds each node's CPU use since the check before or, after a reboot, since it booted.
pub(crate) fn usage(
    found: &BTreeMap<String, NodeUsage>,
    before: &BTreeMap<String, NodeUsage>,
) -> BTreeMap<String, NodeUsage> {
    let mut all = found.clone();
    for (node, usage) in &mut all {
        let earlier = before
            .get(node)
            .filter(|it| it.total_ticks < usage.total_ticks && it.busy_ticks <= usage.busy_ticks);
        let earlier = earlier.copied().unwrap_or_default();
        let busy = u128::from(usage.busy_ticks - earlier.busy_ticks);
        let total = u128::from(usage.total_ticks - earlier.total_ticks).max(1);
        usage.resources.cpu_percent = (100 * busy / total).min(100) as u8;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_cannot_inflate_its_record_or_hide_a_full_volume() {
        let long = "x".repeat(10_000);
        let workload = UnreadyWorkload {
            name: long.clone(),
            reason: Some(long.clone()),
            events: vec![long.clone(); 50],
            ..UnreadyWorkload::default()
        };
        let volume = |used_bytes| VolumeUsage {
            claim: long.clone(),
            used_bytes,
            capacity_bytes: 100,
        };
        let kept = bounded(&Applications {
            urls: vec![long.clone(); 100],
            unready: vec![workload; 100],
            volumes: (0..100).map(volume).collect(),
            ..Applications::default()
        });
        assert!(serde_json::to_string(&kept).unwrap().len() < 40_000);
        assert!(kept.truncated);
        assert_eq!(kept.volumes[0].percent(), 99);
    }

    #[test]
    fn cpu_use_is_that_since_the_last_check_or_since_a_reboot() {
        let reading = |(busy_ticks, total_ticks)| {
            let usage = NodeUsage {
                busy_ticks,
                total_ticks,
                ..NodeUsage::default()
            };
            BTreeMap::from([("worker-1".to_owned(), usage)])
        };
        for (now, expected) in [
            ((190, 1100), 90),
            ((5, 20), 25),
            ((0, 0), 0),
            ((u64::MAX, 1001), 100),
        ] {
            let found = usage(&reading(now), &reading((100, 1000)));
            assert_eq!(found["worker-1"].resources.cpu_percent, expected);
        }
    }
}
