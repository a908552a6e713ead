//! The reconcile loop: inspect the hosts, plan, execute, and repeat until nothing is left to do.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use config::roles::Role;

use super::credentials::{Revoked, accounts};
use super::{Departures, platform};
use crate::checks::health;
use crate::execution::journal::Journal;
use crate::execution::{self, Setbacks};
use crate::host::environment::{Environment, Event, Proposal};
use crate::host::inventory;
use crate::host::site::{KeyStore, Site};
use crate::model::error::Error;
use crate::model::pki::rotation::{self, Step};
use crate::model::plan::{ClusterPart, Plan, View, isolation};
use crate::model::target::Remedy;
use crate::phases::etcd::defragment::Defragmentation;
use crate::phases::{etcd, volumes};
use crate::planning::planner;
use crate::planning::survey::{Assessment, Wanted};

/// How often hosts are looked at anew after everything was done. Only what was hidden by a part that did not run, such as
/// etcd's members while none of them answered, is found later than at first. Migrations take a round for each stage.
const MOST_ROUNDS: usize = 10;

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
    /// propose its [harmless part](Plan::harmless_part).
    pub is_unattended: bool,
    /// Those for the platform.
    pub platform: platform::Options,
}

/// The result of [`apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// How many rounds of steps ran; 0 if there was nothing to do.
    pub rounds: usize,
}

/// What changes beside that which is not as the file says.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Anew {
    #[default]
    Nothing,
    /// Every certificate, with its key.
    Certificates,
    /// The authorities, by a step.
    Authorities(Step),
    /// The key that encrypts secrets, by a step.
    Encryption(Step),
    /// The key that signs service account tokens, by a step.
    ServiceAccounts(Step),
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
    let mut reconciler = Reconciler::connect(wanted, options.clone(), environment)?;
    let applied = reconciler.run(Anew::Nothing)?;
    // Not after a rotation or a restore, which it must not cut short.
    wait_until_serving(wanted, &reconciler.site).context("all changes are applied")?;
    Ok(applied)
}

/// Waits for the platform's routers, or for a cluster's route and pod network.
pub(super) fn wait_until_serving(wanted: &Wanted, site: &Site<'_>) -> Result<()> {
    if wanted.platform.is_some() {
        return platform::status::wait(wanted, site);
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
    pub(super) revoked: Option<&'a Revoked>,
}

impl<'a> Reconciler<'a> {
    pub(super) fn connect(
        wanted: &'a Wanted,
        options: ApplyOptions,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let (mut site, unreachable) = match wanted.platform {
            Some(_) => (
                platform::connect(wanted, &options.platform, environment)?,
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
            revoked: None,
            site,
            wanted,
            options,
        }
    }

    /// Runs one stage.
    pub(super) fn run(&mut self, anew: Anew) -> Result<Applied, Error> {
        self.site.start_stage(self.unavailable.clone());
        let mut setbacks = None;
        let end = self.converge(anew, &mut setbacks);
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
            Ok(rounds) if matches!(anew, Anew::Encryption(_) | Anew::ServiceAccounts(_)) => {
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

    /// Plans and executes until no step is left that may be taken. Returns the number of rounds.
    fn converge(
        &mut self,
        requested: Anew,
        setbacks: &mut Option<Setbacks>,
    ) -> Result<usize, Error> {
        let Self {
            site,
            wanted,
            options,
            revoked,
            ..
        } = self;
        let environment = site.environment;
        let mut journal = None;
        let mut anew = requested;
        let mut renew_before = None;
        let mut reported = Vec::new();
        let mut defragmented = None;
        for round in 0..MOST_ROUNDS {
            let found = options.departures.look(wanted, site)?;
            let mut view = options.departures.view(wanted, &found);
            options.platform.prepare(&mut view, site)?;
            if let Some(cluster) = view.part.cluster_mut() {
                cluster.accepts_response_changes = options.accept_response_changes;
            }
            view.skip(|host| site.is_skipped(host));
            if options.is_unattended
                && defragmented.is_none()
                && let Some(due) = Defragmentation::due(&view)
            {
                environment.propose(&Proposal::Defragment)?;
                // Its failure must not hold up repairs and renewals.
                defragmented = Some(due.run(site, |it| environment.notice(it)).map(drop));
                continue;
            }
            // A round that wakes etcd ends there, so no API server has started yet.
            if let Some(names) = revoked.filter(|_| view.cluster.etcd.members().is_some()) {
                accounts::purge(site, names)?;
                *revoked = None;
            }
            let keys = KeyStore::of(&view);
            // What is asleep is woken first, and WireGuard's rounds do not distribute keys.
            if !etcd::is_asleep(&view) && !isolation::is_between_stages(&view) {
                if matches!(anew, Anew::Certificates) {
                    renew_before = Some(view.known.now);
                }
                make_anew(std::mem::take(&mut anew), site, &keys, &mut view)?;
            }
            view.known.renew_before = view.known.renew_before.max(renew_before);
            let known_before = site.skipped();
            let mut assessment = wanted.assess(&mut view, &found, &known_before);
            if round == 0 {
                let unused = options.platform.unused(&view, &assessment.plan);
                assessment.problems.extend(unused);
            }
            if matches!(requested, Anew::Authorities(_)) {
                // A worker that misses a step would be cut off by the next.
                assessment.expendable.clear();
            }
            if setbacks.is_some() {
                assessment
                    .problems
                    .retain(|it| !known_before.contains_key(&it.host));
            }
            assessment
                .problems
                .retain(|it| it.fatal || !reported.contains(it));
            if !assessment.problems.is_empty() {
                environment.emit(&Event::Problems(&assessment.problems));
                reported.extend_from_slice(&assessment.problems);
            }
            if assessment.is_blocked() {
                environment.notice(&match journal {
                    None if view
                        .part
                        .cluster()
                        .is_none_or(|cluster| only_lacks_room(&view, cluster, &assessment)) =>
                    {
                        "Nothing was changed.".to_owned()
                    }
                    None => update_peer_lists(site, &view, options),
                    Some(_) => "The remaining steps were not run.".to_owned(),
                });
                wanted.report_blockers(site, &view, &assessment.blockers());
                return Err(Error::Preflight(assessment.problems));
            }
            let Assessment {
                mut plan,
                problems,
                expendable,
            } = assessment;
            for problem in problems.iter().filter(|it| it.fatal) {
                site.skip(&problem.host, &problem.what);
            }
            let setbacks = setbacks.get_or_insert_with(|| {
                let is_down = |name: &&String| {
                    options.is_unattended && view.cluster.is_up(Role::Worker, name) == Some(false)
                };
                let down = expendable.iter().filter(is_down).cloned().collect();
                Setbacks::new(expendable).with_down(down)
            });
            let inventory =
                || inventory::write(&environment.state.inventory(&view.identity), &view);
            for step in plan.steps.iter().filter(|it| site.is_skipped(&it.host)) {
                setbacks.skipped(step);
            }
            plan.steps
                .retain(|it| site.takes(it) && setbacks.allows(it));
            // A worker that was skipped just now has put off WireGuard's next stage, which `anew` was waiting for.
            if plan.is_empty() && !matches!(anew, Anew::Nothing) {
                continue;
            }
            if plan.is_empty() {
                if let Some(journal) = &journal {
                    Journal::finish(journal)?;
                }
                inventory()?;
                for step in plan.deferred.iter().filter(|it| !site.is_skipped(&it.host)) {
                    setbacks.deferred(step);
                }
                defragmented.transpose().context("cannot defragment etcd")?;
                return Ok(round);
            }
            let (plan, leaving) = match environment.propose(&Proposal::Plan(&plan)) {
                Err(Error::Declined) if options.is_unattended => {
                    (harmless_part(&plan, environment)?, Vec::new())
                }
                approval => approval.map(|()| (plan, view.hosts_to_reset()))?,
            };
            options.platform.announce(site, &view, &plan);
            inventory()?;
            site.add(&leaving)
                .and_then(|()| site.lock("apply", options.force_lock))
                .with_context(|| {
                    format!(
                        "cannot reset a removed host (if it is gone for good, {})",
                        site.advise(Remedy::Abandon)
                    )
                })?;
            // Without their locks, which a tenant can hold.
            let readable = view.readable_hosts();
            site.add(&readable)?;
            let journal = match &mut journal {
                Some(journal) => journal,
                None => journal.insert(Journal::begin(
                    &environment.state.journal(&wanted.spec.name),
                )?),
            };
            let executed = execution::execute(site, &keys, &plan, journal, setbacks);
            site.disconnect(&readable);
            executed?;
            options.platform.consume(&plan);
            if !plan.is_partial {
                renew_before = None;
            }
        }
        Err(Error::StepFailed(format!(
            "the hosts still do not match the {} file: {} to see the remaining steps",
            environment.target.noun(),
            site.advise(Remedy::Run("plan"))
        )))
    }
}

/// Whether a plan is blocked only by volumes that do not fit, and takes nobody's access away.
fn only_lacks_room(view: &View<'_>, cluster: &ClusterPart, assessment: &Assessment) -> bool {
    let of_volumes = volumes::problems(view, cluster);
    view.abandoned.is_empty()
        && isolation::removed_routers(view).is_empty()
        && assessment
            .blockers()
            .iter()
            .all(|it| of_volumes.contains(it))
}

/// Runs [`planner::peer_lists`] in place of a plan that is blocked. Returns what to tell the user.
fn update_peer_lists(site: &Site<'_>, view: &View<'_>, options: &ApplyOptions) -> String {
    let (environment, mut view) = (site.environment, view.clone());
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
        let mut setbacks = Setbacks::new(plan.steps.iter().map(|it| it.host.clone()).collect());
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

/// What may run of a plan that was declined.
fn harmless_part(plan: &Plan, environment: &Environment<'_>) -> Result<Plan, Error> {
    let part = plan.harmless_part();
    if part.is_empty() || !plan.is_destructive() {
        return Err(Error::Declined);
    }
    environment.propose(&Proposal::Plan(&part)).map(|()| part)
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

fn make_anew(anew: Anew, site: &Site<'_>, keys: &KeyStore, view: &mut View<'_>) -> Result<()> {
    if !matches!(anew, Anew::Nothing) && view.known.shared.is_empty() {
        bail!(
            "no {} has the {}'s CAs and keys: {} first",
            view.target.master(),
            view.target.noun(),
            site.advise(Remedy::Apply)
        );
    }
    let name = &site.spec.name;
    match anew {
        Anew::Nothing | Anew::Certificates => {}
        Anew::Authorities(step) => {
            view.known.shared = keys.change(site, |it| rotation::authorities(it, step, name))?;
        }
        Anew::ServiceAccounts(step) => {
            view.known.shared = keys.change(site, |it| rotation::service_accounts(it, step))?;
        }
        Anew::Encryption(step) => {
            view.known.shared = keys.change(site, |it| rotation::encryption(it, step))?;
        }
    }
    Ok(())
}
