//! The reconcile loop: inspect the hosts, plan, execute, and repeat until nothing is left to do.
//!
//! A round has three steps. The [`survey`] builds a view from fresh facts, the [`assessment`] decides from that view alone what the
//! round does, and [`execution`] does it. The hosts stay locked throughout, and no plan outlives its round, so every step that runs
//! was planned from the state that the previous round left. A stage succeeds only when a round finds no step that it may take.

mod assessment;
mod execution;
mod stage;
mod survey;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};

use self::assessment::assess;
use self::execution::update_peer_lists;
pub(super) use self::stage::Rotation;
use self::stage::StageProgress;
use super::credentials::purge::Purge;
use crate::checks::health;
use crate::execution::Setbacks;
use crate::execution::journal::Journal;
use crate::host::environment::{Environment, Event};
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::plan::Step;
use crate::model::target::Remedy;
use crate::operations::Departures;
use crate::planning::survey::Wanted;
use crate::platform::operations::{options, scheduled, status};
use crate::platform::phases::adoption;

/// How often hosts are looked at anew after everything was done. Only what was hidden by a part that did not run, such as
/// etcd's members while none of them answered, is found later than at first. Migrations take a round for each stage, and so
/// does a rotation of the platform's CAs, of which two can be pending after a restore.
const MOST_ROUNDS: usize = 14;

/// Options of [`apply`].
#[derive(Clone, Debug, Default)]
pub struct ApplyOptions {
    /// What happens to hosts that are no longer in the spec.
    pub departures: Departures,
    /// Take over the hosts' locks even if their holder is still active.
    pub force_lock: bool,
    /// Switch to another ingress controller even if its responses differ from the current one's.
    pub accept_response_changes: bool,
    /// Also defragment a full etcd, and add and remove hosts although a dead worker cannot be repaired. If a plan is declined,
    /// propose its [harmless part](super::Plan::harmless_part).
    pub is_unattended: bool,
    /// Those for the platform.
    pub platform: options::Options,
}

/// The result of [`apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// How many rounds of steps ran; 0 if there was nothing to do.
    pub rounds: usize,
}

/// Makes the hosts match the spec, then waits until they serve.
///
/// # Errors
/// Any [`Error`]. A worker that already belongs to the cluster and fails, or whose drain is blocked, is skipped, which ends in
/// [`Error::Incomplete`]. After an unreachable master or a failed preflight check, the reachable hosts still get their peer lists.
pub fn apply(
    wanted: &Wanted,
    options: &ApplyOptions,
    environment: &Environment<'_>,
) -> Result<Applied, Error> {
    apply_with_order(wanted, options, environment, None)
}

/// As [`apply`]. Once the cluster has the hosts of the spec, its masters also store the broker's sealed `order`.
pub(crate) fn apply_with_order(
    wanted: &Wanted,
    options: &ApplyOptions,
    environment: &Environment<'_>,
    order: Option<&str>,
) -> Result<Applied, Error> {
    let mut reconciler = Reconciler::connect(wanted, options.clone(), environment)?;
    let result = reconciler.run(Rotation::Nothing);
    // The broker releases hosts only after these two results, so a stored order never lists a released host.
    if let (
        Some(order),
        Ok(_)
        | Err(Error::Incomplete {
            is_rest_done: true, ..
        }),
    ) = (order, &result)
    {
        adoption::store_order(&reconciler.site, order)?;
    }
    let applied = result?;
    // Not after a rotation or a restore, which it must not cut short.
    wait_until_serving(wanted, &reconciler.site).context("all changes are applied")?;
    Ok(applied)
}

/// Waits for the platform's routers, or for a cluster's route and pod network.
pub(super) fn wait_until_serving(wanted: &Wanted, site: &Site<'_>) -> Result<()> {
    if wanted.platform.is_some() {
        status::wait(wanted, site)?;
        return scheduled::await_current_backup(wanted, site);
    }
    if let Some(edge) = &site.edge {
        health::routes::wait_for_api(site, edge);
    }
    health::network::wait(site)
}

/// Locked hosts, which an operation reconciles once or in several stages.
pub(super) struct Reconciler<'a> {
    pub(super) site: Site<'a>,
    wanted: &'a Wanted,
    pub(super) options: ApplyOptions,
    /// Workers that could not be reached or locked. Every stage skips them, and retries the workers that an earlier stage skipped.
    unavailable: BTreeMap<String, String>,
    /// Credentials in restored data that have yet to be deleted.
    pub(super) purge: Option<&'a Purge<'a>>,
    /// Selects the steps of a stage that only prepares a later one.
    only: Option<fn(&Step) -> bool>,
}

impl<'a> Reconciler<'a> {
    pub(super) fn connect(
        wanted: &'a Wanted,
        options: ApplyOptions,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let (mut site, unreachable) = match wanted.platform {
            Some(_) => (
                options::connect(wanted, &options.platform, environment)?,
                BTreeMap::new(),
            ),
            None => Site::reach(&wanted.spec, Some(&wanted.bundle), environment)?,
        };
        if let Err(error) = site.skip_workers(&unreachable) {
            if site.masters().any(|it| !unreachable.contains_key(it)) {
                let found = site
                    .lock_skipping_workers("apply", options.force_lock)
                    .and_then(|()| wanted.look(&site));
                let outcome = match found {
                    Ok(found) => {
                        update_peer_lists(&site, &options.departures.view(wanted, &found), &options)
                    }
                    Err(error) => format!("The peer lists were not updated: {error:#}"),
                };
                environment.notice(&outcome);
            }
            return Err(error);
        }
        // Before anything is looked at: what is agreed to is what is done.
        site.lock_skipping_workers("apply", options.force_lock)?;
        report_unfinished_run(wanted, environment);
        Ok(Self::new(wanted, options, site))
    }

    /// `site` must be locked.
    pub(super) fn new(wanted: &'a Wanted, options: ApplyOptions, site: Site<'a>) -> Self {
        Self {
            unavailable: site.skipped(),
            purge: None,
            only: None,
            site,
            wanted,
            options,
        }
    }

    /// Runs a stage that takes only these steps. A later stage retries and reports the workers that it skips.
    pub(super) fn run_only(&mut self, steps: fn(&Step) -> bool) -> Result<(), Error> {
        self.site.start_stage(self.unavailable.clone());
        self.only = Some(steps);
        let end = self.converge(&mut StageProgress::default());
        self.only = None;
        end.map(drop)
    }

    /// Runs one stage.
    pub(super) fn run(&mut self, rotation: Rotation) -> Result<Applied, Error> {
        self.site.start_stage(self.unavailable.clone());
        let mut stage = StageProgress::new(rotation);
        let end = self.converge(&mut stage);
        let setbacks = stage.setbacks;
        let skipped = self.site.skipped();
        let mut left: Vec<String> = skipped
            .iter()
            .map(|(host, reason)| format!("{host} is skipped: {reason}"))
            .collect();
        left.extend(setbacks.iter().flat_map(Setbacks::report));
        let left = left.join("\n");
        match end {
            Ok(rounds) if left.is_empty() => {
                self.site.environment.emit(&Event::Converged { rounds });
                Ok(Applied { rounds })
            }
            // Only masters take part in it, and its next step must follow.
            Ok(rounds)
                if matches!(
                    rotation,
                    Rotation::Encryption(_) | Rotation::ServiceAccounts(_)
                ) =>
            {
                self.site.environment.notice(&left);
                Ok(Applied { rounds })
            }
            Ok(_) => Err(Error::Incomplete {
                skipped,
                is_rest_done: setbacks.as_ref().is_some_and(Setbacks::is_rest_done),
                message: format!(
                    "{left}\nEverything else is done. Fix the above, then {}",
                    self.site.advise(Remedy::Retry)
                ),
            }),
            Err(error) if left.is_empty() => Err(error),
            Err(error) => Err(error.followed_by(&left)),
        }
    }

    /// Runs rounds until no step is left that may be taken. Returns the number of rounds.
    fn converge(&mut self, stage: &mut StageProgress) -> Result<usize, Error> {
        let wanted = self.wanted;
        for round in 0..MOST_ROUNDS {
            let found = self.options.departures.look(wanted, &self.site)?;
            let Some((mut survey, keys)) = self.survey(&found, stage)? else {
                continue;
            };
            let decision = assess(&mut survey, stage, &self.options, round, |view| {
                let (mut plan, problems) = wanted.plan(view, &found);
                if let Some(is_taken) = self.only {
                    plan.steps.retain(is_taken);
                    plan.deferred.clear();
                }
                (plan, problems)
            });
            if self
                .execute(&survey.view, &keys, decision, stage)?
                .is_break()
            {
                return Ok(round);
            }
        }
        Err(Error::StepFailed(format!(
            "the hosts still do not match the {} file: {} to see the remaining steps",
            self.site.environment.target.noun(),
            self.site.advise(Remedy::Run("plan"))
        )))
    }
}

/// Reports where the journal of the previous run ends, unless that run finished.
pub(super) fn report_unfinished_run(wanted: &Wanted, environment: &Environment<'_>) {
    let Some(left) = Journal::left_at(&environment.state.journal(&wanted.spec.name)) else {
        return;
    };
    let (host, what) = (&left.host, &left.what);
    let state = match left.state.as_str() {
        "begins" => "started",
        other => other,
    };
    environment.notice(&format!(
        "The previous run did not finish. Its last step was: {host}: {what} ({state}). Resuming."
    ));
}
