//! The operations that only the platform has. Its hosts are managed like those of a cluster, with other components.

mod adoption;
pub(crate) mod audit;
mod manifests;
pub(crate) mod options;
mod outdated;
pub(crate) mod patches;
mod rehearsal;
pub(crate) mod renewal;
pub(crate) mod run_marker;
pub(crate) mod scheduled;
pub(crate) mod status;
mod usage;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use agent::call::Call;
use agent::component::Shared;
use agent::layout;
use anyhow::{Context as _, Result, anyhow};
use broker::model::infrastructure::OffsiteBackup;
use config::cluster::Host;
use config::platform::PlatformSpec;

pub use self::adoption::adopt;
pub(crate) use self::adoption::adopt_trusting;
pub use self::audit::{AuditEntry, audit_log};
pub(crate) use self::manifests::with_installed_bundles;
pub use self::options::Options;
pub(crate) use self::options::{connect, missing_backups};
pub use self::rehearsal::rehearse;
pub use self::status::{PlatformStatus, status};
use crate::backup::destination;
use crate::host::environment::{CancelToken, Environment};
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
pub use crate::model::plan::action::{OffsiteRepository, PlatformBackup};
use crate::model::plan::{Plan, View};
use crate::model::problem::Problem;
use crate::operations::backup::Recipients;
use crate::planning::survey::Wanted;
use crate::platform::backup as archive;
use crate::platform::backup::offsite::Repository;
pub use crate::platform::backup::offsite::{ScheduledBackup, Snapshot};
use crate::platform::backup::recovery_file::RecoveryFile;
use crate::platform::backup::{BACKUPS, Header};
use crate::platform::model::{BUNDLES, PROVISIONER, Platform, Record};
use crate::platform::phases::report;
pub use crate::platform::planning::secrets::Secret;
use crate::platform::planning::state;

const NOT_INSTALLED: &str =
    "no reachable edge host has the platform: run `provisioner platform apply`";

/// The steps that [`apply`](fn@crate::operations::apply) would start with, and the preflight problems. Changes nothing.
///
/// # Errors
/// If a host cannot be reached, or the change would lose data.
pub fn plan(
    wanted: &Wanted,
    options: &crate::operations::ApplyOptions,
    environment: &Environment<'_>,
) -> Result<(Plan, Vec<Problem>), Error> {
    let site = connect(wanted, &options.platform, environment)?;
    let found = wanted.look(&site)?;
    let mut view = options.departures.view(wanted, &found);
    options.platform.prepare(&mut view, &site)?;
    let (plan, mut problems) = wanted.plan(&view, &found);
    problems.extend(options.platform.unused(&view, &plan));
    Ok((plan, problems))
}

/// Replaces the secrets in [`Options::rotate`], and applies whatever else is pending.
///
/// # Errors
/// As [`apply`](fn@crate::operations::apply).
pub fn rotate(
    wanted: &Wanted,
    options: &crate::operations::ApplyOptions,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    crate::operations::apply(wanted, options, environment).map(drop)
}

/// The platform as it is.
pub(crate) fn installed(view: &View<'_>) -> Result<Platform> {
    state::recorded(view)?
        .and(view.part.platform().cloned())
        .context(NOT_INSTALLED)
}

/// The newest record of the reachable hosts. It needs no bundle.
fn read_record(site: &Site<'_>) -> Result<Record> {
    let read = |host| site.ask(host, Call::File(Record::PATH.to_owned()), 30).ok();
    let records = site
        .masters()
        .filter_map(|it| serde_json::from_str::<Record>(&read(it)?).ok());
    records.max_by_key(|it| it.serial).context(NOT_INSTALLED)
}

/// The host whose broker runs the tasks, and so has all backups; while none does, any that has a broker.
pub(crate) fn broker_host(spec: &PlatformSpec, environment: &Environment<'_>) -> Result<Host> {
    let site = Site::reach_masters(&spec.edge, environment)?;
    Ok(site.host(&leader(&site, &read_record(&site)?)?)?.clone())
}

fn leader(site: &Site<'_>, record: &Record) -> Result<String> {
    if !record.has_shared_broker {
        let name = record.broker.clone().context(NOT_INSTALLED)?;
        let is_usable = site.host(&name).is_ok();
        return is_usable.then(|| name.clone()).ok_or_else(|| {
            anyhow!("the broker runs on {name}, which is unreachable or not in the file")
        });
    }
    let hosts = || {
        site.masters()
            .filter(|it| site.host(it).is_ok() && !record.absent.contains(*it))
    };
    let mut reports = hosts().filter_map(|it| Some((it, report(site, it).ok()?)));
    let name = match reports.find(|it| it.1.store_connected) {
        Some((host, fleet)) => hosts()
            .find(|it| fleet.infrastructure.leader() == Some(it))
            .or(Some(host)),
        None => hosts().next(),
    };
    name.map(str::to_owned).context(NOT_INSTALLED)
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
    let site = Site::reach_masters(&spec.edge, environment)?;
    let mut record = read_record(&site)?;
    audit::record(&site, &format!("platform password {account}"));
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
    let platform = installed(&view)?;
    let now = SystemTime::now();
    audit::record(&site, "platform backup create");
    let (host, header) = snapshot(&site, &view, &platform, now)?;
    destination::file(file, |output| {
        archive::pack(&site, &host, &platform.source.bundles, |it| {
            archive::write(output, &recipients.0, &header, it)
        })
    })?;
    // Without a quorum, the backup only goes unreported.
    let taken = daemon::timestamp::unix_seconds(now).to_string();
    let _ = site.run(
        &host,
        &[PROVISIONER, "platform", "backup", "taken", &taken],
        "",
    );
    Ok(())
}

/// Writes the secrets, both stores and the pool's leases to the recovery file, unless the platform has no broker yet or is being
/// restored. `without` are the hosts that the run has left out.
pub(crate) fn update_recovery_file(
    wanted: &Wanted,
    file: &RecoveryFile,
    without: &BTreeSet<String>,
    environment: &Environment<'_>,
) -> Result<()> {
    let mut site = Site::reach_masters(&wanted.spec, environment)?;
    let masters = wanted.spec.masters.iter();
    site.disconnect(&Vec::from_iter(
        masters.filter(|it| without.contains(&it.name)).cloned(),
    ));
    site.lock("backup", false)?;
    let found = wanted.look(&site)?;
    let view = wanted.view(&found);
    if state::recorded(&view)?.is_none_or(|record| !record.has_broker() || record.is_restoring) {
        return Ok(());
    }
    let (host, header) = snapshot(&site, &view, &installed(&view)?, SystemTime::now())?;
    let audit_log = format!("{}/broker/audit-log", layout::STATE);
    let bulk = [format!("{BACKUPS}/*"), format!("{BUNDLES}/*"), audit_log];
    file.replace(
        &header,
        |text| environment.notice(text),
        |output, recipients| {
            archive::pack(&site, &host, &bulk, |it| {
                archive::write(output, recipients, &header, it)
            })
        },
    )
}

/// Has the leader's host copy the stores for a backup file. Returns that host, and the file's header.
fn snapshot(
    site: &Site<'_>,
    view: &View<'_>,
    platform: &Platform,
    now: SystemTime,
) -> Result<(String, Header)> {
    let (record, source) = (platform.record.clone(), &platform.source);
    let host = leader(site, &record)?;
    let keys = (!view.known.shared.is_empty()).then(|| KeyStore::of(view));
    let keyring = keys
        .context("no edge host has all of the platform's CAs")?
        .keyring(site)?;
    archive::snapshot(site, &host, platform)?;
    let releases = source.spec.catalog.value.releases.iter();
    let versions = releases.map(|it| it.version.to_string());
    let header = Header {
        format: archive::FORMAT,
        taken: daemon::timestamp::rfc3339(now),
        record,
        keys: Shared::ALL
            .map(|it| (layout::shared(it).to_owned(), keyring.text(it).to_owned()))
            .into(),
        bundles: source.bundles.iter().cloned().zip(versions).collect(),
    };
    Ok((host, header))
}

/// On a broker's host: counts a backup file as an off-site backup, unless those are scheduled.
pub(crate) fn note_backup(taken: u64) -> Result<()> {
    let config = broker::service::read_config(crate::platform::model::broker::CONFIG.as_ref())?;
    let client = broker::admin::client::Client::new(config.state);
    let state = client
        .fleet()?
        .infrastructure
        .offsite_backup
        .unwrap_or_default();
    if state.interval.is_none() {
        client.record_offsite_backup(OffsiteBackup {
            taken: Some(taken),
            ..state
        })?;
    }
    Ok(())
}

/// Where the scheduled backups are. `directory` replaces the file's, which this machine may have mounted elsewhere.
///
/// # Errors
/// If the file has no `backups`.
pub fn offsite_repository(
    wanted: &Wanted,
    directory: Option<&Path>,
) -> Result<OffsiteRepository, Error> {
    let spec = &wanted.source()?.spec;
    let missing = format!(
        "the platform file has no `backups`: add that section, or name a backup file and its key, such as the recovery file: \
         {0}.recovery --identity {0}.recovery.key",
        wanted.spec.dns.zone
    );
    let mut config = spec
        .backups
        .as_ref()
        .ok_or(Error::Invalid(missing))?
        .value
        .clone();
    if let Some(directory) = directory {
        (config.s3, config.directory) = (None, Some(directory.to_owned()));
    }
    Ok(OffsiteRepository {
        config,
        zone: wanted.spec.dns.zone.to_string(),
        bundle: Some(spec.bundle.clone()),
    })
}

/// The scheduled backups, oldest first.
///
/// # Errors
/// If there is no repository, or it cannot be read.
pub fn snapshots(
    repository: &OffsiteRepository,
    cancel: &CancelToken,
) -> Result<Vec<Snapshot>, Error> {
    let backups = scheduled_backups(repository, cancel)?;
    Ok(backups.into_iter().map(|backup| backup.snapshot).collect())
}

/// The same, each with what it says of its platform. The backups of a superseded platform precede those of its successor.
///
/// # Errors
/// As [`snapshots`].
pub fn scheduled_backups(
    repository: &OffsiteRepository,
    cancel: &CancelToken,
) -> Result<Vec<ScheduledBackup>, Error> {
    Ok(Repository::open(repository, cancel)?.backups()?)
}

/// Reads a whole backup, and checks it against the file. Returns when it was taken.
///
/// # Errors
/// If it is damaged, or needs another key, zone or bundle.
pub fn verify_backup(wanted: &Wanted, backup: &PlatformBackup) -> Result<String, Error> {
    let cancel = &CancelToken::default();
    let header = archive::verify(backup, cancel).map_err(Error::invalid)?;
    check_header(wanted, &header)?;
    if matches!(backup, PlatformBackup::Offsite(..)) {
        archive::read(backup, cancel, |_| Ok(()))?;
    }
    Ok(header.taken)
}

fn check_header(wanted: &Wanted, header: &Header) -> Result<(), Error> {
    let zone = &header.record.zone;
    if *zone != wanted.spec.dns.zone.to_string() {
        return Err(Error::Invalid(format!(
            "the backup is of the zone {zone}: use that platform's file"
        )));
    }
    state::check_bundles(header, wanted.source()?).map_err(Error::invalid)
}

/// Checks that destroying the platform would leave no ordered cluster behind.
///
/// # Errors
/// If the broker has clusters, or may have some.
pub fn ensure_unused(wanted: &Wanted, environment: &Environment<'_>) -> Result<(), Error> {
    let found = wanted.look(&Site::reach_masters(&wanted.spec, environment)?)?;
    let view = wanted.view(&found);
    let is_complete = view.hosts.len() == wanted.spec.masters.len();
    if is_complete && state::recorded(&view)?.is_none_or(|record| !record.has_broker()) {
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
