//! The third step of a round, which reports the assessment's problems and carries out its decision.

use std::ops::ControlFlow;

use anyhow::{Context as _, Result};

use super::assessment::{BlockedOutcome, RoundAction, RoundDecision};
use super::stage::StageProgress;
use super::{ApplyOptions, Reconciler};
use crate::execution::journal::Journal;
use crate::execution::{self, Setbacks};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::inventory;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::plan::{Plan, Step, View};
use crate::model::target::Remedy;
use crate::planning::planner;
use crate::platform;

impl Reconciler<'_> {
    /// Carries out a decision. Returns `Break` if the stage is complete.
    pub(super) fn execute(
        &mut self,
        view: &View<'_>,
        keys: &KeyStore,
        decision: RoundDecision,
        stage: &mut StageProgress,
    ) -> Result<ControlFlow<()>, Error> {
        let RoundDecision { problems, action } = decision;
        let site = &self.site;
        if !problems.is_empty() {
            site.environment.emit(&Event::Problems(&problems));
        }
        if !matches!(action, RoundAction::Block(..)) {
            for problem in problems.iter().filter(|problem| problem.fatal) {
                site.skip(&problem.host, &problem.what);
            }
        }
        match action {
            RoundAction::Block(blockers, outcome) => {
                site.environment.notice(&match outcome {
                    BlockedOutcome::Unchanged => "Nothing was changed.".to_owned(),
                    BlockedOutcome::PeerListsOnly => update_peer_lists(site, view, &self.options),
                    BlockedOutcome::PartlyApplied => "The remaining steps were not run.".to_owned(),
                });
                self.wanted.report_blockers(site, view, &blockers);
                Err(Error::Preflight(problems))
            }
            RoundAction::SurveyAgain => Ok(ControlFlow::Continue(())),
            RoundAction::Finish(deferred) => {
                self.finish(view, &deferred, stage).map(ControlFlow::Break)
            }
            RoundAction::Run(plan) => self
                .run_plan(view, keys, plan, stage)
                .map(ControlFlow::Continue),
        }
    }

    fn finish(
        &self,
        view: &View<'_>,
        deferred: &[Step],
        stage: &mut StageProgress,
    ) -> Result<(), Error> {
        if let Some(journal) = &stage.journal {
            journal.finish()?;
        }
        write_inventory(self.site.environment, view)?;
        platform::operations::run_marker::remove(&self.site, view)?;
        for step in deferred {
            stage.setbacks.get_or_insert_default().deferred(step);
        }
        stage
            .defragmentation
            .take()
            .transpose()
            .context("cannot defragment etcd")?;
        Ok(())
    }

    /// Asks for approval, connects to the hosts that leave, and runs the approved steps.
    fn run_plan(
        &mut self,
        view: &View<'_>,
        keys: &KeyStore,
        plan: Plan,
        stage: &mut StageProgress,
    ) -> Result<(), Error> {
        let Self {
            site,
            wanted,
            options,
            ..
        } = self;
        let environment = site.environment;
        let (plan, leaving) = match environment.propose(&Proposal::Plan(&plan)) {
            Err(Error::Declined) if options.is_unattended => {
                (harmless_part(&plan, environment)?, Vec::new())
            }
            approval => approval.map(|()| (plan, view.hosts_to_reset()))?,
        };
        wanted.save_backup_key(view, environment)?;
        platform::operations::run_marker::write(site, view)?;
        options.platform.announce(site, view, &plan);
        write_inventory(environment, view)?;
        site.add(&leaving)
            .and_then(|()| site.lock("apply", options.force_lock))
            .with_context(|| {
                format!(
                    "cannot reset a removed host (if it is gone for good, {})",
                    site.advise(Remedy::Abandon)
                )
            })?;
        // Abandoned workers are read without their locks, because a tenant can hold those.
        let readable = view.readable_hosts();
        site.add(&readable)?;
        let journal = match &mut stage.journal {
            Some(journal) => journal,
            None => stage.journal.insert(Journal::begin(
                &environment.state.journal(&wanted.spec.name),
            )?),
        };
        let setbacks = stage.setbacks.get_or_insert_default();
        let executed = execution::execute(site, keys, &plan, journal, setbacks);
        site.disconnect(&readable);
        executed?;
        options.platform.consume(&plan);
        if !plan.is_partial {
            stage.renew_before = None;
        }
        Ok(())
    }
}

fn write_inventory(environment: &Environment<'_>, view: &View<'_>) -> Result<()> {
    inventory::write(&environment.state.inventory(&view.identity), view)
}

/// Runs [`planner::peer_lists`] in place of a plan that is blocked. Returns what to tell the user.
pub(super) fn update_peer_lists(
    site: &Site<'_>,
    view: &View<'_>,
    options: &ApplyOptions,
) -> String {
    let environment = site.environment;
    let mut view = view.clone();
    if options.is_unattended {
        // The caller approves each removal by its destructive steps, which this plan lacks.
        view.abandoned.clear();
    }
    let plan = planner::peer_lists(&view);
    if plan.is_empty() || environment.propose(&Proposal::Plan(&plan)).is_err() {
        return "Nothing was changed.".to_owned();
    }
    let run = || {
        let journal = Journal::begin(&environment.state.journal(&site.spec.name))?;
        // No host's failure stops the others.
        let mut setbacks = Setbacks::new(plan.steps.iter().map(|step| step.host.clone()).collect());
        execution::execute(site, &KeyStore::of(&view), &plan, &journal, &mut setbacks)?;
        journal.finish()
    };
    let mut outcome = match run() {
        Ok(()) => "Only the peer lists of the reachable hosts were updated.".to_owned(),
        Err(error) => format!("The peer lists were not all updated: {error:#}"),
    };
    for (host, reason) in site.skipped() {
        outcome += &format!("\n{host} is skipped: {reason}");
    }
    outcome
}

/// Proposes the harmless part of a plan that was declined, and returns it if it is approved.
fn harmless_part(plan: &Plan, environment: &Environment<'_>) -> Result<Plan, Error> {
    let part = plan.harmless_part();
    if part.is_empty() || !plan.is_destructive() {
        return Err(Error::Declined);
    }
    environment.propose(&Proposal::Plan(&part)).map(|()| part)
}
