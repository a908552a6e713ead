//! Decides from the hosts' records where the store and the broker are, and refuses changes that would lose their data.

use std::sync::Arc;

use agent::component::Shared;
use agent::{layout, sha256};
use anyhow::{Context as _, Result, bail, ensure};

use crate::model::plan::view::complete_keys;
use crate::model::plan::{Seen, View};
use crate::model::render::etcd;
use crate::phases::etcd::recovery;
use crate::platform::backup::Header;
use crate::platform::model::{
    BROKER_UNIT, Platform, ROUTER_UNIT, Record, Source, Store, private_networks,
};
use crate::platform::phases::BROKER_DATA;

/// The newest of the hosts' records. `None`: the platform is not installed.
pub(crate) fn recorded(view: &View<'_>) -> Result<Option<Record>> {
    let records = view.hosts.iter().filter_map(record_of);
    let record = records.max_by_key(|it| it.serial);
    ensure!(
        record.is_some()
            || !view.hosts.iter().any(
                |it| it.facts.files.contains_key(Record::PATH) || it.facts.has_own(ROUTER_UNIT)
            ),
        "{} is missing, damaged or from a newer version on every edge host: upgrade the provisioner, or restore a backup on new hosts",
        Record::PATH
    );
    Ok(record)
}

fn record_of(seen: &Seen<'_>) -> Option<Record> {
    serde_json::from_str(seen.facts.answer(Record::PATH)?).ok()
}

/// The platform that a record leads to.
pub(crate) fn platform(view: &View<'_>, source: &Arc<Source>, record: Record) -> Platform {
    let hosts = &view.spec.masters;
    let present = || {
        view.masters()
            .filter(|it| !record.absent.contains(&it.host.name))
    };
    let running = present().find(|it| it.facts.is_active(BROKER_UNIT));
    let started = running.or_else(|| present().find(|it| it.facts.has_own(BROKER_UNIT)));
    let broker = hosts
        .iter()
        .find(|it| Some(&it.name) == record.broker.as_ref())
        .or(started.or_else(|| present().next()).map(|it| it.host))
        .unwrap_or(&hosts[0]);
    // A router that leaves serves until it is drained.
    let serving = view
        .hosts_to_reset()
        .into_iter()
        .filter(|it| record.routers.contains(&it.address));
    Platform {
        source: Arc::clone(source),
        has_etcd: view.spec.hosts().count() > 1
            || record.store == Some(Store::Etcd)
            || view.hosts.iter().any(|it| it.facts.has_own(etcd::UNIT)),
        broker: broker.clone(),
        routers: source
            .spec
            .routers
            .iter()
            .cloned()
            .chain(serving)
            .map(|it| (it.name, it.address))
            .collect(),
        leaving_brokers: view
            .hosts_to_reset()
            .iter()
            .map(|it| it.address)
            .filter(|it| record.brokers.contains(it))
            .collect(),
        record,
    }
}

/// The record from which a run starts. With a backup, it marks what is lost as missing.
pub(crate) fn starting_record(
    view: &mut View<'_>,
    source: &Source,
    backup: Option<&Header>,
) -> Result<Record> {
    let zone = view.spec.dns.zone.to_string();
    let mut record = match (recorded(view)?, backup) {
        (Some(record), _) => record,
        (None, Some(it)) => Record {
            store: None,
            broker: None,
            has_shared_broker: false,
            absent: [].into(),
            routers: [].into(),
            is_restoring: true,
            generation: next_generation(view, &it.record),
            ..it.record.clone()
        },
        (None, None) => Record {
            zone: zone.clone(),
            has_private_registry: true,
            ..Record::default()
        },
    };
    ensure!(
        record.zone == zone,
        "`zone` is {zone}, but the platform was created with {}, and it cannot be changed",
        record.zone
    );
    check_hosts(view, source, &record)?;
    // Clusters that reach the routers at private addresses have private ones themselves.
    let is_private = |address| private_networks().iter().any(|it| it.contains(address));
    if source.spec.routers.iter().all(|it| is_private(it.address)) {
        record.change(|it| it.has_private_registry = true);
    }
    if !record.absent.is_empty() {
        // A host that was left out may have missed a rotation.
        let mut present = view
            .hosts
            .iter()
            .filter(|it| !record.absent.contains(&it.host.name));
        view.known.shared = present
            .find_map(|it| complete_keys(it.facts))
            .unwrap_or_default();
    }
    let has_data = |name: &String| {
        let mut hosts = view.hosts.iter();
        hosts.any(|it| it.host.name == *name && it.facts.answer(BROKER_DATA).is_some())
    };
    let is_broker_lost = match &record.broker {
        Some(name) => !has_data(name),
        None => record.is_restoring && !record.has_shared_broker,
    };
    let Some(backup) = backup else {
        if recovery::survivor(view).is_some() {
            // The lost hosts may return with a quorum of their own. The clusters and the off-site repository must reject them.
            record.change(|it| it.generation = next_generation(view, it));
        }
        ensure!(
            !is_broker_lost,
            "no edge host has the broker's data: bring its host back, or run `provisioner platform restore`"
        );
        ensure!(
            record.store.is_none() || !view.known.shared.is_empty(),
            "no edge host has all of the platform's CAs: restore a backup on new hosts"
        );
        return Ok(record);
    };
    ensure!(
        backup
            .record
            .backup_key
            .lines()
            .any(|it| it.starts_with("AGE-") && record.backup_key.contains(it))
            || backup.record.backup_key == record.backup_key,
        "the edge hosts belong to another platform than the backup: restore it on new hosts"
    );
    ensure!(
        is_broker_lost || record.is_restoring,
        "the platform has all its data, so nothing is restored: run `provisioner platform apply`{}",
        String::from_iter(
            view.abandoned
                .iter()
                .map(|name| format!(" with `--abandon {name}`"))
        )
    );
    check_bundles(backup, source)?;
    if is_broker_lost {
        record.change(|it| {
            if it.broker.take().is_some() {
                it.generation = next_generation(view, it);
            }
            (it.is_restoring, it.has_shared_broker) = (true, false);
        });
    }
    let sums = Shared::ALL.map(|it| Some((it, sha256::of(backup.keys.get(layout::shared(it))?))));
    view.known.shared = sums
        .into_iter()
        .collect::<Option<_>>()
        .context("the backup lacks a key")?;
    Ok(record)
}

/// The time orders two restores from one backup.
fn next_generation(view: &View<'_>, record: &Record) -> u64 {
    view.known.now.unsigned_abs().max(record.generation + 1)
}

/// A backup leaves out the bundles that the operator has.
pub(crate) fn check_bundles(backup: &Header, source: &Source) -> Result<()> {
    if let Some((_, version)) = backup
        .bundles
        .iter()
        .find(|it| !source.bundles.contains(it.0))
    {
        bail!(
            "the backup needs the bundle of release {version} that the platform had: list it in `catalog.releases`"
        );
    }
    Ok(())
}

fn check_hosts(view: &View<'_>, source: &Source, record: &Record) -> Result<()> {
    if let Some(name) = view
        .abandoned
        .iter()
        .find(|name| view.spec.hosts().any(|it| it.1.name == **name))
    {
        bail!("{name} is still in the file: remove it there to abandon it");
    }
    for old in view.cluster.records.iter().flat_map(|it| &it.hosts) {
        ensure!(
            view.spec
                .hosts()
                .all(|(_, it)| it.address != old.address || it.name == old.name),
            "the host at {} is named {}, and cannot be renamed: restore that name",
            old.address,
            old.name
        );
    }
    for seen in &view.hosts {
        let name = &seen.host.name;
        let own =
            record_of(seen).filter(|it| it.broker.as_ref() == Some(name) && !it.has_shared_broker);
        ensure!(
            own.is_none() || !record.has_broker() || record.broker.as_ref() == Some(name),
            "{name} still has a broker that was replaced: remove the host from the file, or reinstall it"
        );
        ensure!(
            !seen.facts.has_own(ROUTER_UNIT)
                || source.spec.routers.iter().any(|it| it.name == *name),
            "{name} has a router, and cannot become an internal host without one: keep it in `edge`, or remove it from both lists"
        );
    }
    let leaving = view.hosts_to_reset();
    if let Some(host) = leaving
        .iter()
        .find(|it| Some(&it.name) == record.broker.as_ref())
    {
        bail!(
            "{} has the only copy of the broker's records: keep it until the file has several hosts, and apply",
            host.name
        );
    }
    if let Some(moved) = view.moving.first() {
        bail!(
            "{} has the address {}, which cannot be changed: add a host with another name",
            moved.name,
            moved.address
        );
    }
    if let Some(Store::Embedded(name)) = &record.store {
        ensure!(
            view.spec.masters.iter().any(|it| it.name == *name),
            "{name} has the only copy of the route registry: keep it in `edge` until another host has joined"
        );
    }
    let is_new = |address| !record.routers.is_empty() && !record.routers.contains(address);
    if let Some((new, old)) = source
        .spec
        .routers
        .iter()
        .find(|it| is_new(&it.address))
        .zip(
            leaving
                .iter()
                .find(|it| record.routers.contains(&it.address)),
        )
    {
        bail!(
            "{0} is added and {1} removed at the same time: add {0} first and update DNS, or use `--abandon {1}` if that host is lost",
            new.name,
            old.name
        );
    }
    Ok(())
}
