//! Bounds what a health check has found in a cluster, all of which the tenant controls. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tenant_api::{PublicPort, UnreadyWorkload, VolumeUsage};

use crate::model::bounds::{MAX_ITEMS, cut};
use crate::model::clock::{Millis, rfc3339_seconds};
use crate::model::record::{Applications, NodeUsage};

const MAX_URLS: usize = 100;
const MAX_EVENTS: usize = 3;
/// The workloads that keep more than their newest event. Events take most of the space.
const MAX_WORKLOADS_WITH_EVENTS: usize = 5;

fn bounded(found: &Applications) -> Applications {
    let workload = |(index, it): (usize, &UnreadyWorkload)| {
        let events = if index < MAX_WORKLOADS_WITH_EVENTS {
            MAX_EVENTS
        } else {
            1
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
            command: String::new(),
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
    volumes.sort_by_key(|it| Reverse(it.percent().max(it.inodes_percent.unwrap_or(0).into())));
    let lengths = [found.ports.len(), found.unready.len(), volumes.len()];
    Applications {
        urls: found.urls.iter().take(MAX_URLS).map(|it| cut(it)).collect(),
        ports: found.ports.iter().take(MAX_ITEMS).map(port).collect(),
        unready: found
            .unready
            .iter()
            .take(MAX_ITEMS)
            .enumerate()
            .map(workload)
            .collect(),
        volumes: volumes.into_iter().take(MAX_ITEMS).map(volume).collect(),
        as_of: None,
        truncated: found.urls.len() > MAX_URLS || lengths.iter().any(|it| *it > MAX_ITEMS),
    }
}

/// What a check has found or, if it could not read that, what the check at `earlier_check` had, with its age.
pub(crate) fn latest(
    found: Option<&Applications>,
    earlier: Option<Applications>,
    earlier_check: Millis,
) -> Option<Applications> {
    found.map(bounded).or_else(|| {
        let mut kept = earlier?;
        kept.as_of
            .get_or_insert_with(|| rfc3339_seconds(earlier_check));
        Some(kept)
    })
}

/// Adds each workload's command, which the record does not store.
pub(crate) fn with_commands(stored: &Applications) -> Applications {
    let mut applications = stored.clone();
    for workload in &mut applications.unready {
        workload.command = command(workload);
    }
    applications
}

/// Only a container that has started has a log.
fn command(workload: &UnreadyWorkload) -> String {
    let namespace = &workload.namespace;
    let Some(pod) = &workload.pod else {
        let kind = workload.kind.to_lowercase();
        return format!(
            "kubectl describe --namespace {namespace} {kind} {}",
            workload.name
        );
    };
    match workload.reason.as_deref() {
        None | Some("CrashLoopBackOff") => format!("kubectl logs --namespace {namespace} {pod}"),
        // An init container has not finished, and the others have no log yet.
        Some("PodInitializing") => {
            format!("kubectl logs --namespace {namespace} {pod} --all-containers --ignore-errors")
        }
        Some(_) => format!("kubectl describe --namespace {namespace} pod {pod}"),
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
            space_percent: None,
            inodes_percent: None,
        };
        let kept = bounded(&Applications {
            urls: vec![long.clone(); 100],
            unready: vec![workload; 100],
            volumes: (0..100).map(volume).collect(),
            ..Applications::default()
        });
        assert!(serde_json::to_string(&kept).unwrap().len() < 70_000);
        assert!(
            kept.unready
                .iter()
                .all(|workload| !workload.events.is_empty())
        );
        assert!(kept.truncated);
        assert_eq!(kept.volumes[0].percent(), 99);
    }

    #[test]
    fn the_log_is_advised_only_for_a_container_that_has_started() {
        for (pod, reason, expected) in [
            (None, None, "describe --namespace shop deployment web"),
            (Some("web-1"), None, "logs --namespace shop web-1"),
            (
                Some("web-1"),
                Some("CrashLoopBackOff"),
                "logs --namespace shop web-1",
            ),
            (
                Some("web-1"),
                Some("PodInitializing"),
                "logs --namespace shop web-1 --all-containers --ignore-errors",
            ),
            (
                Some("web-1"),
                Some("ErrImagePull"),
                "describe --namespace shop pod web-1",
            ),
        ] {
            let workload = UnreadyWorkload {
                kind: "Deployment".to_owned(),
                namespace: "shop".to_owned(),
                name: "web".to_owned(),
                pod: pod.map(str::to_owned),
                reason: reason.map(str::to_owned),
                ..UnreadyWorkload::default()
            };
            assert_eq!(command(&workload), format!("kubectl {expected}"));
        }
    }

    #[test]
    fn what_cannot_be_read_is_kept_with_the_time_of_its_last_reading() {
        let found = Applications {
            urls: vec!["https://shop.example/".to_owned()],
            ..Applications::default()
        };
        let stale = latest(None, latest(None, Some(found.clone()), 1000), 9000).unwrap();
        assert_eq!(stale.urls, found.urls);
        assert_eq!(stale.as_of.as_deref(), Some("1970-01-01T00:00:01Z"));
        assert_eq!(latest(Some(&found), Some(stale), 9000), Some(found));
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
