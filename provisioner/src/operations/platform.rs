//! The operations that only the platform has. Its edge hosts are managed like the masters of a cluster, with other components.

mod options;
pub(crate) mod renewal;
pub(super) mod status;
mod usage;

use std::path::Path;
use std::time::SystemTime;

use agent::call::Call;
use agent::component::Shared;
use agent::layout;
use anyhow::{Context as _, Result};
use config::cluster::Host;
use config::platform::PlatformSpec;

pub use self::options::Options;
pub use self::status::{PlatformStatus, status};
use super::backup::Recipients;
use crate::backup::destination;
use crate::backup::platform::{self as archive, Header};
use crate::host::environment::Environment;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
pub use crate::model::plan::action::PlatformBackup;
use crate::model::plan::{Plan, View};
use crate::model::problem::Problem;
use crate::model::render::platform::{Platform, Record, Store};
use crate::planning::survey::Wanted;
use crate::planning::survey::platform::state;

const NOT_INSTALLED: &str =
    "no reachable edge host has the platform: run `provisioner platform apply`";

/// The steps that [`apply`](fn@super::apply) would start with, and the preflight problems. Changes nothing.
///
/// # Errors
/// If a host cannot be reached, or the change would lose data.
pub fn plan(
    wanted: &Wanted,
    options: &super::ApplyOptions,
    environment: &Environment<'_>,
) -> Result<(Plan, Vec<Problem>), Error> {
    let site = connect(wanted, environment)?;
    let found = wanted.look(&site)?;
    let mut view = options.departures.view(wanted, &found);
    options.platform.prepare(&mut view, &site)?;
    let (plan, mut problems) = wanted.plan(&view, &found);
    problems.extend(options.platform.unused(&view, &plan));
    Ok((plan, problems))
}

pub(super) fn connect<'a>(
    wanted: &'a Wanted,
    environment: &'a Environment<'a>,
) -> Result<Site<'a>, Error> {
    let site = Site::connect(&wanted.spec, Some(&wanted.bundle), environment);
    site.map_err(|it| {
        Error::from(it).followed_by(
            "If an edge host is lost, remove it from the file and apply with `--abandon HOST`.",
        )
    })
}

/// The platform as it is.
pub(super) fn installed(view: &View<'_>) -> Result<Platform> {
    state::recorded(view)?
        .and(view.platform.clone())
        .context(NOT_INSTALLED)
}

/// The newest record of the reachable hosts. It needs no bundle.
fn read_record(spec: &PlatformSpec, environment: &Environment<'_>) -> Result<Record> {
    let site = Site::reach_masters(&spec.edge, environment)?;
    let read = |host| site.ask(host, Call::File(Record::PATH.to_owned()), 30).ok();
    let records = site
        .masters()
        .filter_map(|it| serde_json::from_str::<Record>(&read(it)?).ok());
    records.max_by_key(|it| it.serial).context(NOT_INSTALLED)
}

/// The edge host that runs the broker.
pub(crate) fn broker_host(spec: &PlatformSpec, environment: &Environment<'_>) -> Result<Host> {
    let name = read_record(spec, environment)?
        .broker
        .context(NOT_INSTALLED)?;
    let host = spec.edge.masters.iter().find(|it| it.name == name);
    host.cloned().with_context(|| {
        format!("the broker runs on {name}, which is not in `edge`: update the file, or apply it")
    })
}

/// The password of one of the broker's accounts.
///
/// # Errors
/// If no host is reachable, or there is no such account.
pub fn password(
    spec: &PlatformSpec,
    account: &str,
    environment: &Environment<'_>,
) -> Result<String, Error> {
    let mut record = read_record(spec, environment)?;
    record.passwords.remove(account).ok_or_else(|| {
        Error::Invalid(format!(
            "the broker has no account {account}: add it to `accounts`, and apply"
        ))
    })
}

/// Writes the secrets, both stores, the pool's leases and the clusters' backups to one encrypted file.
///
/// # Errors
/// If the broker's host is unreachable or locked, or the file cannot be written.
pub fn back_up(
    wanted: &Wanted,
    recipients: &Recipients,
    file: &Path,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut site = Site::reach_masters(&wanted.spec, environment)?;
    site.lock("backup", false)?;
    let found = wanted.look(&site)?;
    let view = wanted.view(&found);
    let Platform { record, source, .. } = installed(&view)?;
    let host = record
        .broker
        .clone()
        .filter(|it| site.host(it).is_ok())
        .context("the broker's host is unreachable, or not installed yet")?;
    let keys = (!view.known.shared.is_empty()).then(|| KeyStore::of(&view));
    let keyring = keys
        .context("no edge host has all of the platform's CAs")?
        .keyring(&site)?;
    archive::snapshot_registry(&site, &host, record.store != Some(Store::Etcd))?;
    let versions = source
        .spec
        .catalog
        .value
        .releases
        .iter()
        .map(|it| it.version.to_string());
    let header = Header {
        format: archive::FORMAT,
        taken: daemon::timestamp::rfc3339(SystemTime::now()),
        record,
        keys: Shared::ALL
            .map(|it| (layout::shared(it).to_owned(), keyring.text(it).to_owned()))
            .into(),
        bundles: source.bundles.iter().cloned().zip(versions).collect(),
    };
    Ok(destination::file(file, |output| {
        archive::pack(&site, &host, &source.bundles, |it| {
            archive::write(output, &recipients.0, &header, it)
        })
    })?)
}

/// Reads a whole backup, and checks it against the file. Returns when it was taken.
///
/// # Errors
/// If it is damaged, or needs another key, zone or bundle.
pub fn verify_backup(wanted: &Wanted, backup: &PlatformBackup) -> Result<String, Error> {
    let header = archive::verify(backup).map_err(Error::invalid)?;
    let zone = &header.record.zone;
    if *zone != wanted.spec.dns.zone.to_string() {
        return Err(Error::Invalid(format!(
            "the backup is of the zone {zone}: use that platform's file"
        )));
    }
    state::check_bundles(&header, wanted.source()?).map_err(Error::invalid)?;
    Ok(header.taken)
}

/// Checks that destroying the platform would leave no ordered cluster behind.
///
/// # Errors
/// If the broker has clusters, or may have some.
pub fn ensure_unused(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let found = wanted.look(&Site::reach_masters(&wanted.spec, environment)?)?;
    let view = wanted.view(&found);
    let is_complete = view.hosts.len() == wanted.spec.masters.len();
    if is_complete && state::recorded(&view)?.is_none_or(|record| record.broker.is_none()) {
        return Ok(());
    }
    let obstacle = match status(wanted, environment)?
        .fleet
        .map(|fleet| fleet.clusters)
    {
        Some(0) => return Ok(()),
        Some(count) => format!("the broker has {count} cluster(s): delete them"),
        None => "the broker does not report its clusters: start it".to_owned(),
    };
    Err(Error::Invalid(format!(
        "{obstacle}, or use --abandon-clusters"
    )))
}
