//! Patches and reboots the hosts, one at a time.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::Result;
use config::broker::Window;
use daemon::timestamp::{from_unix_seconds, rfc3339, unix_millis};

use super::apply::wait_until_serving;
use super::platform::installed;
use crate::execution::journal::Journal;
use crate::execution::{self, Setbacks};
use crate::host::environment::{Environment, Proposal};
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::plan::Plan;
use crate::phases::maintenance;
use crate::phases::platform::wait_for_rollouts;
use crate::planning::survey::Wanted;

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

/// Runs `maintenance.command` on each host, and reboots it if necessary. Returns the number of hosts.
///
/// # Errors
/// If a host is unreachable or unhealthy, or the window is closed. The first failure stops the run.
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
    let skipped = || {
        site.skipped()
            .into_iter()
            .map(|(host, reason)| format!("{host}: {reason}"))
            .reduce(|a, b| format!("{a}\n{b}"))
    };
    skipped().map_or(Ok(()), |it| Err(Error::Unreachable(it)))?;
    let plan = maintenance::plan(view, &options.hosts, options.always_reboots)?;
    if plan.is_empty() {
        return Ok(0);
    }
    site.environment.propose(&Proposal::Plan(&plan))?;
    if wanted.platform.is_some() {
        super::platform::audit::record(site, "platform maintain");
    }
    let journal = Journal::begin(&site.environment.state.journal(&site.spec.name))?;
    let hosts = Vec::from_iter(plan.steps.chunk_by(|a, b| a.host == b.host));
    for (index, steps) in hosts.iter().enumerate() {
        let run = || {
            check_window(options.window)?;
            let plan = Plan {
                steps: steps.to_vec(),
                ..Plan::default()
            };
            execution::execute(
                site,
                &KeyStore::of(view),
                &plan,
                &journal,
                &mut Setbacks::default(),
            )?;
            Ok::<_, Error>(wait_until_serving(wanted, site)?)
        };
        let left = Vec::from_iter(hosts[index..].iter().map(|it| it[0].host.as_str())).join(",");
        run().map_err(|it| it.followed_by(&format!("Hosts that are not done: {left}")))?;
    }
    journal.finish()?;
    skipped().map_or(Ok(hosts.len()), |it| Err(Error::Blocked(it)))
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
