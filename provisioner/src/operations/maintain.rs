//! Patches and reboots the hosts, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use anyhow::Result;
use config::broker::Window;
use daemon::timestamp::{from_unix_seconds, rfc3339, unix_millis};

use super::apply::wait_until_serving;
use crate::execution::journal::Journal;
use crate::execution::{self, Setbacks};
use crate::host::environment::{Environment, Proposal};
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::plan::{Plan, Step};
use crate::phases::{maintenance, security_updates};
use crate::planning::survey::Wanted;
use crate::platform::operations::installed;
use crate::platform::phases::wait_for_rollouts;

/// Options of [`maintain`].
#[derive(Clone, Debug, Default)]
pub struct MaintainOptions {
    /// The hosts to maintain. Empty: all.
    pub hosts: BTreeSet<String>,
    /// Reboot even if no update needs it.
    pub always_reboots: bool,
    /// No host's maintenance starts outside it.
    pub window: Option<Window>,
}

/// Runs `maintenance.command` on each host, or else installs its security updates, and reboots it if necessary. Returns the number
/// of hosts.
///
/// # Errors
/// If a host is unreachable or unhealthy, or the window is closed. The first failure stops the run, except that a failure of the
/// security updates is reported once the other hosts are done.
pub fn maintain(
    wanted: &Wanted,
    options: &MaintainOptions,
    environment: &Environment<'_>,
) -> Result<usize, Error> {
    let mut site = Site::connect(&wanted.spec, Some(&wanted.bundle), environment)?;
    site.lock("maintain", false)?;
    let found = wanted.look(&site)?;
    let (site, view) = (&site, &wanted.view(&found));
    if wanted.platform.is_some() {
        wait_for_rollouts(site, &installed(view)?.broker.name)?;
    }
    skipped(site).map_or(Ok(()), |it| Err(Error::Unreachable(it)))?;
    // This also checks the hosts' health.
    let plan = maintenance::plan(view, &options.hosts, options.always_reboots)?;
    let updates = security_updates::plan(view, &options.hosts);
    let first = if updates.is_empty() { &plan } else { &updates };
    site.environment.propose(&Proposal::Plan(first))?;
    if wanted.platform.is_some() {
        crate::platform::operations::audit::record(site, "platform maintain");
    }
    let run = Run {
        wanted,
        site,
        options,
        keys: KeyStore::of(view),
        journal: Journal::begin(&site.environment.state.journal(&site.spec.name))?,
    };
    let failures = match updates.is_empty() {
        true => run.one_at_a_time(&plan).map(|()| BTreeMap::new())?,
        false => run.update_and_reboot(&updates)?,
    };
    run.journal.finish()?;
    skipped(site).map_or(Ok(()), |it| Err(Error::Blocked(it)))?;
    match failures.is_empty() {
        true => Ok(first.steps.chunk_by(|a, b| a.host == b.host).count()),
        false => Err(Error::StepFailed(
            Vec::from_iter(failures.into_values()).join("\n"),
        )),
    }
}

/// One maintenance of locked hosts.
struct Run<'a> {
    wanted: &'a Wanted,
    site: &'a Site<'a>,
    options: &'a MaintainOptions,
    keys: KeyStore,
    journal: Journal,
}

impl Run<'_> {
    /// Installs the security updates, and then reboots the hosts that need it. Returns the errors of the updates, by host.
    fn update_and_reboot(&self, updates: &Plan) -> Result<BTreeMap<String, String>, Error> {
        let (site, mut failures) = (self.site, BTreeMap::new());
        for step in &updates.steps {
            match self.execute(std::slice::from_ref(step)) {
                Ok(()) => {}
                Err(Error::StepFailed(error)) => drop(failures.insert(step.host.clone(), error)),
                Err(error) => return Err(error),
            }
            // An update that breaks a host must not reach the next one.
            wait_until_serving(self.wanted, site)?;
        }
        let found = self.wanted.look(site)?;
        let view = self.wanted.view(&found);
        let mut plan = maintenance::plan(&view, &self.options.hosts, self.options.always_reboots)?;
        let mut unfit = Vec::from_iter(failures.keys());
        unfit.retain(|it| !security_updates::may_reboot(site, it));
        plan.steps.retain(|it| !unfit.contains(&&it.host));
        if !plan.is_empty() {
            site.environment.propose(&Proposal::Plan(&plan))?;
            self.one_at_a_time(&plan)?;
        }
        Ok(failures)
    }

    fn one_at_a_time(&self, plan: &Plan) -> Result<(), Error> {
        let hosts = Vec::from_iter(plan.steps.chunk_by(|a, b| a.host == b.host));
        for (index, steps) in hosts.iter().enumerate() {
            let left =
                Vec::from_iter(hosts[index..].iter().map(|it| it[0].host.as_str())).join(",");
            self.execute(steps)
                .and_then(|()| Ok(wait_until_serving(self.wanted, self.site)?))
                .map_err(|it| it.followed_by(&format!("Hosts that are not done: {left}")))?;
        }
        Ok(())
    }

    /// Runs the steps of one host, if the window is open.
    fn execute(&self, steps: &[Step]) -> Result<(), Error> {
        check_window(self.options.window)?;
        let plan = Plan {
            steps: steps.to_vec(),
            ..Plan::default()
        };
        execution::execute(
            self.site,
            &self.keys,
            &plan,
            &self.journal,
            &mut Setbacks::default(),
        )
    }
}

/// The hosts that were skipped, each with the reason.
fn skipped(site: &Site<'_>) -> Option<String> {
    let hosts = site.skipped().into_iter();
    hosts
        .map(|(host, reason)| format!("{host}: {reason}"))
        .reduce(|a, b| format!("{a}\n{b}"))
}

fn check_window(window: Option<Window>) -> Result<(), Error> {
    let now = unix_millis(SystemTime::now()).unsigned_abs();
    match window.map(|it| it.next_open(now)).filter(|it| *it > now) {
        Some(opens) => Err(Error::Cancelled(format!(
            "the maintenance window is closed until {}",
            rfc3339(from_unix_seconds((opens / 1000).cast_signed()))
        ))),
        None => Ok(()),
    }
}
