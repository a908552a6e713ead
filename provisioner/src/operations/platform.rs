//! The platform's operations. Its edge hosts are managed like the masters of a cluster, with other components.

pub(crate) mod renewal;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;

use agent::component::Shared;
use agent::layout;
use anyhow::{Context as _, Result, ensure};

pub use self::status::{PlatformStatus, status};
use super::backup::{KeyPair, Recipients};
use super::maintain::{MaintainOptions, roll};
use crate::backup::destination;
use crate::backup::platform::{self as archive, Header};
use crate::execution::journal::Journal;
use crate::execution::{self, Setbacks};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::inventory;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
pub use crate::model::plan::action::PlatformBackup;
use crate::model::plan::action::PlatformChange;
use crate::model::plan::{Action, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::platform::{Platform, Store};
use crate::phases::platform::{self as phases, Extras};
pub use crate::planning::platform::WantedPlatform;
use crate::planning::platform::{Found, state};

/// Waking etcd, removing a host and restoring each take a further round.
const MAX_ROUNDS: usize = 6;

/// Options of [`plan`] and [`apply`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Edge hosts to remove without a connection to them.
    pub abandon: BTreeSet<String>,
    /// Clusters that need not admit a new router before it takes traffic.
    pub skip: Vec<String>,
    /// Accounts that get a new password.
    pub new_passwords: Vec<String>,
    /// Where lost data comes from.
    pub backup: Option<PlatformBackup>,
    /// Take over the hosts' locks even if their holder is still active.
    pub force_lock: bool,
}

/// The steps that [`apply`] would start with, and the preflight problems. Changes nothing.
///
/// # Errors
/// If a host cannot be reached, or the change would lose data.
pub fn plan(
    wanted: &WantedPlatform,
    options: &Options,
    environment: &Environment<'_>,
) -> Result<(Plan, Vec<Problem>), Error> {
    let site = connect(wanted, environment)?;
    let found = wanted.look(&site, &BTreeMap::new())?;
    let (view, plan) = decide(wanted, &site, &found, options)?;
    let mut problems = wanted.problems(&site, &view, &found, &plan);
    problems.extend(unused_options(options, &view, &plan));
    Ok((plan, problems))
}

/// Makes the edge hosts match the file, and waits until every router serves the broker. Returns whether anything has changed.
///
/// # Errors
/// The first failure stops it. It can be run again.
pub fn apply(
    wanted: &WantedPlatform,
    options: &Options,
    environment: &Environment<'_>,
) -> Result<(bool, PlatformStatus), Error> {
    let (mut site, mut options) = (connect(wanted, environment)?, options.clone());
    site.lock("apply", options.force_lock)?;
    for round in 0..MAX_ROUNDS {
        let found = wanted.look(&site, &BTreeMap::new())?;
        let (view, plan) = decide(wanted, &site, &found, &options)?;
        let mut problems = wanted.problems(&site, &view, &found, &plan);
        problems.extend(unused_options(&options, &view, &plan));
        problems.retain(|it| it.fatal || round == 0);
        environment.emit(&Event::Problems(&problems));
        if problems.iter().any(|it| it.fatal) {
            return Err(Error::Preflight(problems));
        }
        if plan.is_empty() {
            return Ok((
                round > 0,
                status::wait(wanted, &site).context("all changes are applied")?,
            ));
        }
        environment.propose(&Proposal::Plan(&plan))?;
        inventory::write(&environment.state.inventory(&view.identity), &view)?;
        site.add(&view.hosts_to_reset())
            .and_then(|()| site.lock("apply", options.force_lock))
            .context("cannot reach a removed host (if it is lost, use `--abandon HOST`)")?;
        let journal = Journal::begin(&environment.state.journal(&site.spec.name))?;
        execution::execute(
            &site,
            &KeyStore::of(&view),
            &plan,
            &journal,
            &mut Setbacks::default(),
        )?;
        journal.finish()?;
        options.new_passwords.clear();
        options.backup.take_if(|_| !plan.is_partial);
    }
    Err(Error::StepFailed(
        "the hosts still do not match the platform file: run `provisioner platform plan`"
            .to_owned(),
    ))
}

/// These are only warnings, so that an interrupted command can be repeated.
fn unused_options(options: &Options, view: &View<'_>, plan: &Plan) -> Vec<Problem> {
    let rolls_out = plan
        .steps
        .iter()
        .any(|it| matches!(it.action, Action::Platform(PlatformChange::RollOut { .. })));
    let abandoned = options
        .abandon
        .iter()
        .filter(|name| view.leaving.iter().all(|it| it.name != **name));
    let abandoned = abandoned.map(|it| {
        (
            it,
            "`--abandon` has no effect: the platform has no such host",
        )
    });
    let skipped = options
        .skip
        .iter()
        .filter(|_| !rolls_out && view.leaving.is_empty());
    let skipped = skipped.map(|it| (it, "`--skip` has no effect: the routers do not change"));
    abandoned
        .chain(skipped)
        .map(|(name, what)| Code::Configuration.at(name.clone(), false, what))
        .collect()
}

fn connect<'a>(
    wanted: &'a WantedPlatform,
    environment: &'a Environment<'a>,
) -> Result<Site<'a>, Error> {
    let site = Site::connect(&wanted.spec().edge, Some(&wanted.bundle), environment);
    site.map_err(|it| {
        Error::from(it).followed_by(
            "If an edge host is lost, remove it from the file and apply with `--abandon HOST`.",
        )
    })
}

fn decide<'a>(
    wanted: &'a WantedPlatform,
    site: &Site<'_>,
    found: &'a Found,
    options: &Options,
) -> Result<(View<'a>, Plan)> {
    let mut view = wanted.view(site, found)?;
    view.abandoned.clone_from(&options.abandon);
    let header = options.backup.as_ref().map(archive::verify).transpose()?;
    let mut record = state::starting_record(&mut view, &wanted.source, header.as_ref())?;
    for name in &options.new_passwords {
        ensure!(
            record.passwords.contains_key(name),
            "the broker has no account {name}"
        );
    }
    record.change(|it| {
        it.passwords
            .retain(|name, _| !options.new_passwords.contains(name));
        state::complete_secrets(it, wanted.spec(), || {
            KeyPair::generate().identity.to_string()
        });
    });
    view.platform = Some(state::platform(&view, &wanted.source, record));
    if let Some(header) = &header {
        site.environment.notice(&format!(
            "The backup is from {}. Keep the lost hosts off until they are reinstalled.",
            header.taken
        ));
    }
    let extras = Extras {
        backup: options.backup.clone(),
        keys: header.map(|it| it.keys).unwrap_or_default(),
        skip: options.skip.clone(),
    };
    let plan = phases::plan(&view, &extras);
    Ok((view, plan))
}

/// The platform as it is.
fn installed<'a>(
    wanted: &'a WantedPlatform,
    site: &Site<'_>,
    found: &'a Found,
) -> Result<(View<'a>, Platform)> {
    let mut view = wanted.view(site, found)?;
    let record = state::recorded(&view)?
        .context("no reachable edge host has the platform: run `provisioner platform apply`")?;
    let platform = state::platform(&view, &wanted.source, record);
    view.platform = Some(platform.clone());
    Ok((view, platform))
}

/// The password of one of the broker's accounts.
///
/// # Errors
/// If no host is reachable, or there is no such account.
pub fn password(
    wanted: &WantedPlatform,
    account: &str,
    environment: &Environment<'_>,
) -> Result<String, Error> {
    let site = Site::reach_masters(&wanted.spec().edge, environment)?;
    let mut record = installed(wanted, &site, &wanted.look(&site, &BTreeMap::new())?)?
        .1
        .record;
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
    wanted: &WantedPlatform,
    recipients: &Recipients,
    file: &Path,
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut site = Site::reach_masters(&wanted.spec().edge, environment)?;
    site.lock("backup", false)?;
    let found = wanted.look(&site, &BTreeMap::new())?;
    let (view, Platform { record, source, .. }) = installed(wanted, &site, &found)?;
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

/// As [`maintain`](fn@super::maintain), for the edge hosts.
///
/// # Errors
/// If a host is unreachable or unhealthy. The first failure stops the run.
pub fn maintain(
    wanted: &WantedPlatform,
    options: &MaintainOptions,
    environment: &Environment<'_>,
) -> Result<usize, Error> {
    let mut site = connect(wanted, environment)?;
    site.lock("maintain", false)?;
    let found = wanted.look(&site, &BTreeMap::new())?;
    let (view, platform) = installed(wanted, &site, &found)?;
    phases::wait_for_rollouts(&site, &platform.broker.name)?;
    roll(&site, &view, options, || {
        status::wait(wanted, &site).map(drop)
    })
}
