//! Decides from the hosts' records where the store and the broker are, and refuses changes that would lose their data.

use std::collections::BTreeSet;
use std::sync::Arc;

use agent::component::Shared;
use agent::{layout, sha256};
use anyhow::{Context as _, Result, bail, ensure};
use config::platform::PlatformSpec;
use registry_client::hex::to_hex;
use registry_client::token::TokenKind;

use crate::backup::platform::Header;
use crate::model::plan::{Seen, View};
use crate::model::render::etcd;
use crate::model::render::platform::{BROKER_UNIT, Platform, ROUTER_UNIT, Record, Source, Store};
use crate::phases::platform::BROKER_DATA;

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
    let started = view
        .hosts
        .iter()
        .find(|it| it.facts.has_own(BROKER_UNIT))
        .map(|it| it.host);
    let broker = hosts
        .iter()
        .find(|it| Some(&it.name) == record.broker.as_ref())
        .or(started)
        .unwrap_or(&hosts[0]);
    // A router that leaves serves until it is drained.
    let serving = view
        .hosts_to_reset()
        .into_iter()
        .filter(|it| record.routers.contains(&it.address));
    Platform {
        source: Arc::clone(source),
        has_etcd: hosts.len() > 1
            || record.store == Some(Store::Etcd)
            || view.hosts.iter().any(|it| it.facts.has_own(etcd::UNIT)),
        broker: broker.clone(),
        routers: hosts
            .iter()
            .cloned()
            .chain(serving)
            .map(|it| (it.name, it.address))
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
    check_hosts(view, &record)?;
    let has_data = |name: &String| match view.hosts.iter().find(|it| it.host.name == *name) {
        Some(seen) => seen.facts.answer(BROKER_DATA).is_some(),
        None => view.hosts_to_reset().iter().any(|it| it.name == *name),
    };
    let is_broker_lost = record
        .broker
        .as_ref()
        .map_or(record.is_restoring, |it| !has_data(it));
    let Some(backup) = backup else {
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
        backup.record.backup_key == record.backup_key,
        "the edge hosts belong to another platform than the backup: restore it on new hosts"
    );
    ensure!(
        is_broker_lost || record.is_restoring,
        "the platform has all its data, so nothing is restored: run `provisioner platform apply`"
    );
    check_bundles(backup, source)?;
    if is_broker_lost {
        record.change(|it| {
            if it.broker.take().is_some() {
                it.generation = next_generation(view, it);
            }
            it.is_restoring = true;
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

fn check_hosts(view: &View<'_>, record: &Record) -> Result<()> {
    if let Some(name) = view
        .abandoned
        .iter()
        .find(|name| view.spec.masters.iter().any(|it| it.name == **name))
    {
        bail!("{name} is still in `edge`: remove it there to abandon it");
    }
    for old in view.cluster.records.iter().flat_map(|it| &it.hosts) {
        ensure!(
            view.spec
                .masters
                .iter()
                .all(|it| it.address != old.address || it.name == old.name),
            "the edge host at {} is named {}, and cannot be renamed: restore that name",
            old.address,
            old.name
        );
    }
    for seen in &view.hosts {
        let name = &seen.host.name;
        let was_broker = record_of(seen).is_some_and(|it| it.broker.as_ref() == Some(name));
        ensure!(
            !was_broker || record.broker.as_ref().is_none_or(|it| it == name),
            "{name} still has a broker that was replaced: remove the host from `edge`, or reinstall it"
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
    if let Some((new, old)) = view
        .spec
        .masters
        .iter()
        .find(|it| is_new(&it.address))
        .zip(view.hosts_to_reset().first())
    {
        bail!(
            "{0} is added and {1} removed at the same time: add {0} first and update DNS, or use `--abandon {1}` if that host is lost",
            new.name,
            old.name
        );
    }
    Ok(())
}

/// Generates the secrets that a record lacks, and locks removed accounts. `used`: those that have clusters, if that is known.
pub(crate) fn complete_secrets(
    record: &mut Record,
    spec: &PlatformSpec,
    used: Option<&BTreeSet<&str>>,
    backup_key: impl FnOnce() -> String,
) {
    if record.operator_token.is_empty() {
        record.operator_token = format!(
            "{}{}_{}",
            TokenKind::Operator.prefix(),
            random::<8>(),
            random::<32>()
        );
        (record.acme_key, record.backup_key) = (random::<32>(), backup_key());
    }
    let is_listed = |name: &String| spec.accounts.iter().any(|it| it.name == *name);
    let removed = Vec::from_iter(record.passwords.keys().filter(|it| !is_listed(it)).cloned());
    // Only when the broker restarts anyway.
    if let Some(used) = used.filter(|_| !removed.is_empty()) {
        record
            .former_accounts
            .retain(|it| used.contains(it.as_str()));
    }
    record.former_accounts.extend(removed);
    record.former_accounts.retain(|it| !is_listed(it));
    let has_locked = !record.former_accounts.is_empty() || spec.accounts.iter().any(|it| it.locked);
    if has_locked && record.locked_password.is_empty() {
        record.locked_password = random::<24>();
    }
    let password = |name| {
        record
            .passwords
            .get(name)
            .cloned()
            .unwrap_or_else(random::<24>)
    };
    record.passwords = spec
        .accounts
        .iter()
        .map(|it| (it.name.clone(), password(&it.name)))
        .collect();
}

fn random<const BYTES: usize>() -> String {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts if the system has no random numbers");
    to_hex(&bytes)
}
