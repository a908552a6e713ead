//! Gives a running cluster its record back, from the sealed order on its masters. Pure.
//!
//! No host is believed about its owner or its cluster. An order counts only if a broker of this platform has sealed it, and only
//! if it comes from a host that it lists as a master. The broker seals an order before it releases any host that the order omits,
//! so of two orders that list the same host, the newer one is right.
//!
//! A retired key may be in other hands, so an order that only such a key proves changes no record until the operator confirms its ID.

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::broker::{Release, Template};
use serde::{Deserialize, Serialize};

use crate::driver::in_file;
use crate::model::clock::Millis;
use crate::model::record::{Cluster, Disk, Drift, Phase, Settings, Shape, Slot, Stage, Volumes};
use crate::storage::key::Key;
use crate::storage::sealed_order::{self, OpenedOrder};

/// What one host has stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PresentedOrder {
    /// The address of that host.
    pub address: IpAddr,
    /// The text of its file.
    pub sealed: String,
}

/// The result of an adoption.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AdoptionReport {
    /// A line for each cluster that was adopted.
    pub adopted: Vec<String>,
    /// A line for each order that was not used, with the reason.
    pub refused: Vec<String>,
    /// The pool's hosts that the broker may not be able to log in to yet.
    pub hosts: Vec<String>,
    /// The orders that need the operator's confirmation.
    #[serde(default)]
    pub unproven: Vec<UnprovenOrder>,
}

/// An order that only a retired key proves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnprovenOrder {
    /// What the operator names to confirm it.
    pub id: String,
    /// Its cluster, owner and hosts.
    pub summary: String,
}

/// The highest serial of the platform's secrets under which one of these orders was sealed.
#[must_use]
pub fn secrets_serial(key: &Key, presented: &[PresentedOrder]) -> u64 {
    let opened = presented
        .iter()
        .filter_map(|order| sealed_order::open(key, &order.sealed));
    opened.map(|order| order.secrets_serial).max().unwrap_or(0)
}

/// The record that a cluster has once its hosts match `shape` and `release`, without its history and its backups.
pub(crate) fn order_of(cluster: &Cluster, shape: &Shape, release: &Release) -> Cluster {
    let joined = |slot: &Slot| Slot {
        host: slot.host.clone(),
        stage: Stage::Joined,
        disk: slot.disk.clone().map(Disk::at_rest),
        machine: slot.machine.clone(),
        ..Slot::new(slot.name.clone(), slot.role, slot.initial_size)
    };
    let mut operation = cluster.operation.clone();
    operation.succeed();
    Cluster {
        phase: Phase::Running,
        shape: shape.clone(),
        release: release.clone(),
        slots: in_file(cluster, shape).map(joined).collect(),
        operation,
        is_installed: true,
        is_settled: true,
        is_rolling_back: false,
        former_instance_id: None,
        restore_from: None,
        previous_shape: None,
        target_release: None,
        settings: None,
        kept_hosts: Vec::new(),
        disks: Default::default(),
        losses: Vec::new(),
        history: Vec::new(),
        progress: None,
        health: None,
        check_at: 0,
        drift: Drift::None,
        backups: Vec::new(),
        volumes: Volumes::default(),
        attempts: BTreeMap::new(),
        upgrade: None,
        reconfiguration: None,
        maintenance: None,
        patches: None,
        sweep_at: None,
        purge_at: None,
        has_broker_login: cluster.wants_broker_login(release),
        token_keys: None,
        ..cluster.clone()
    }
}

/// An order as it was opened, with the address that it came from and its ID.
pub(super) type Candidate = (IpAddr, String, Option<OpenedOrder>);

/// The newest order of each cluster that was sealed at `since` or later, oldest first. `trusted` has the IDs that the operator has
/// confirmed.
pub(super) fn select(
    candidates: Vec<Candidate>,
    since: Millis,
    records: &[Cluster],
    trusted: &[String],
    report: &mut AdoptionReport,
) -> Vec<Cluster> {
    let refused = &mut report.refused;
    let mut newest = BTreeMap::<String, OpenedOrder>::new();
    let mut unproven = BTreeMap::new();
    for (address, id, order) in candidates {
        let Some(mut order) = order else {
            refused.push(format!(
                "{address}: its order is damaged, or was sealed by another platform or a newer version"
            ));
            continue;
        };
        let mut masters = order
            .cluster
            .slots
            .iter()
            .filter(|slot| slot.role.is_master());
        if !masters.any(|slot| {
            slot.host
                .as_ref()
                .is_some_and(|host| host.address == address)
        }) {
            refused.push(format!(
                "{address}: it has the order of {}, but is not one of its masters",
                order.cluster.name
            ));
            continue;
        }
        if order.sealed_at < since {
            continue;
        }
        if !order.is_proven && !trusted.contains(&id) {
            let Some(record) = records.iter().find(|it| is_unchanged(it, &order.cluster)) else {
                unproven.insert(id, order);
                continue;
            };
            // Nothing of the order is believed, not even its time.
            order.cluster = order_of(record, &record.shape, &record.release);
            order.sealed_at = since;
        }
        let known = newest.get(&order.cluster.name);
        if known.is_none_or(|other| other.sealed_at < order.sealed_at) {
            newest.insert(order.cluster.name.clone(), order);
        }
    }
    for (id, order) in unproven {
        let known = newest.get(&order.cluster.name);
        if known.is_none_or(|other| other.sealed_at < order.sealed_at) {
            let summary = summary(&order.cluster);
            report.unproven.push(UnprovenOrder { id, summary });
        }
    }
    let mut orders = Vec::from_iter(newest.into_values());
    orders.sort_by_key(|order| order.sealed_at);
    orders.into_iter().map(|order| order.cluster).collect()
}

/// Whether an order has the owner, the shape and the hosts that a running cluster's record has already.
fn is_unchanged(record: &Cluster, order: &Cluster) -> bool {
    record.name == order.name
        && record.phase == Phase::Running
        && (&record.account, &record.instance_id) == (&order.account, &order.instance_id)
        && (&record.shape, &record.release) == (&order.shape, &order.release)
        && in_file(record, &record.shape)
            .map(|slot| &slot.host)
            .eq(order.slots.iter().map(|slot| &slot.host))
}

fn summary(order: &Cluster) -> String {
    let hosts = order.slots.iter().filter_map(|slot| slot.host.as_ref());
    format!(
        "{}, which is {:?} of the account {} and the tenant {}, on {}",
        order.name,
        order.instance_id,
        order.account,
        order.tenant,
        Vec::from_iter(hosts.map(|host| host.address.to_string())).join(", ")
    )
}

/// The record for an order. It keeps the backups of an older record of the same cluster.
pub(super) fn record_for(order: Cluster, older: Option<&Cluster>, shared: &Template) -> Cluster {
    let mut cluster = Cluster {
        // No broker has this build, so the next rollout of settings applies them, and registers the cluster's routes again.
        settings: Some(Settings {
            build: "adopted".to_owned(),
            shared: shared.clone(),
        }),
        ..order
    };
    if let Some(older) = older {
        cluster.backups = older.backups.clone();
        cluster.volumes = older.volumes.clone();
        cluster.volumes.request = None;
        cluster.history = older.history.clone();
        cluster.losses = older.losses.clone();
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use crate::model::record::SlotState;

    fn order(name: &str, sealed_at: Millis) -> OpenedOrder {
        let running = fixtures::running();
        let mut cluster = order_of(&running, &running.shape, &running.release);
        cluster.name = name.to_owned();
        cluster.slots_created = sealed_at as u32;
        OpenedOrder {
            sealed_at,
            cluster,
            secrets_serial: 0,
            is_proven: true,
        }
    }

    /// From its master, with its time as its ID.
    fn candidate(order: OpenedOrder) -> Candidate {
        (
            address(&order, true),
            order.sealed_at.to_string(),
            Some(order),
        )
    }

    #[test]
    fn an_unproven_order_hides_no_proven_one_and_changes_no_record_unasked() {
        let record = fixtures::running();
        let unproven = |time| OpenedOrder {
            is_proven: false,
            ..order("k1", time)
        };
        let mut forged = unproven(30);
        forged.cluster.account = "mallory".to_owned();
        let run = |orders: &[&OpenedOrder], trusted: &[String]| {
            let mut report = AdoptionReport::default();
            let candidates = orders.iter().map(|it| candidate((*it).clone())).collect();
            let records = std::slice::from_ref(&record);
            let selected = select(candidates, 10, records, trusted, &mut report);
            (
                Vec::from_iter(selected.iter().map(|it| it.slots_created)),
                Vec::from_iter(report.unproven.into_iter().map(|it| it.id)).join(" "),
            )
        };
        let genuine = order("k1", 20);
        assert_eq!(run(&[&forged], &[]), (vec![], "30".to_owned()));
        assert_eq!(run(&[&forged, &genuine], &[]), (vec![20], "30".to_owned()));
        assert_eq!(
            run(&[&forged, &genuine], &["30".to_owned()]),
            (vec![30], String::new())
        );
        // One that repeats the record needs no confirmation, and the record takes its place.
        assert_eq!(
            run(&[&unproven(40)], &[]),
            (vec![record.slots_created], String::new())
        );
        assert_eq!(
            run(&[&unproven(40), &genuine], &[]),
            (vec![20], String::new())
        );
    }

    fn address(order: &OpenedOrder, is_master: bool) -> IpAddr {
        let mut slots = order.cluster.slots.iter();
        let slot = slots
            .find(|slot| slot.role.is_master() == is_master)
            .unwrap();
        slot.host.as_ref().unwrap().address
    }

    #[test]
    fn an_order_counts_only_from_one_of_its_masters() {
        let order = order("k1", 5);
        let untrusted_host = [203, 0, 113, 1].into();
        for (from, is_used) in [
            (address(&order, true), true),
            (address(&order, false), false),
            (untrusted_host, false),
        ] {
            let mut report = AdoptionReport::default();
            let candidates = vec![(from, String::new(), Some(order.clone()))];
            let selected = select(candidates, 0, &[], &[], &mut report);
            assert_eq!(
                (selected.len(), report.refused.len()),
                if is_used { (1, 0) } else { (0, 1) },
                "{from}"
            );
        }
    }

    #[test]
    fn the_newest_order_of_a_cluster_wins_and_none_from_before_the_backup() {
        let orders =
            [("k1", 30), ("k1", 20), ("k2", 25), ("k3", 9)].map(|(name, time)| order(name, time));
        let report = &mut AdoptionReport::default();
        let selected = select(orders.map(candidate).into(), 10, &[], &[], report);
        let selected = Vec::from_iter(
            selected
                .iter()
                .map(|it| (it.name.as_str(), it.slots_created)),
        );
        assert_eq!(selected, [("k2", 25), ("k1", 30)]);
    }

    #[test]
    fn an_order_lists_no_host_that_is_about_to_be_released() {
        let mut cluster = fixtures::running();
        let states = [SlotState::Leaving, SlotState::Dead, SlotState::Releasing];
        for (slot, state) in cluster.slots[1..].iter_mut().zip(states) {
            slot.state = state;
        }
        let order = order_of(&cluster, &cluster.shape, &cluster.release);
        let names = Vec::from_iter(order.slots.iter().map(|slot| slot.name.as_str()));
        assert_eq!(names, ["master-1", "worker-5"]);
    }
}
