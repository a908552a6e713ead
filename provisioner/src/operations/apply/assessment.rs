//! The second step of a round, which decides what the round does. Pure.

use std::collections::BTreeSet;

use agent::release::GatehouseRelease;
use config::roles::Role;

use super::ApplyOptions;
use super::stage::{Rotation, StageProgress};
use super::survey::RoundSurvey;
use crate::execution::Setbacks;
use crate::model::plan::{Plan, Step, View, ViewPart, isolation};
use crate::model::problem::Problem;
use crate::model::state::Seen;
use crate::planning::survey::{Assessment, sick_workers};
use crate::volumes;

/// The result of a round's assessment.
#[derive(Debug)]
pub(super) struct RoundDecision {
    /// The problems to report. Unless the round is blocked, the host of each fatal one is skipped from now on.
    pub problems: Vec<Problem>,
    pub action: RoundAction,
}

#[derive(Debug)]
pub(super) enum RoundAction {
    /// The stage fails, because of these problems.
    Block(Vec<Problem>, BlockedOutcome),
    /// Nothing can run in this round, but the requested rotation has yet to start.
    SurveyAgain,
    /// No step is left that may be taken. The steps are those that the plan still defers.
    Finish(Vec<Step>),
    /// This plan is proposed and run.
    Run(Plan),
}

/// The state in which a blocked stage leaves the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockedOutcome {
    Unchanged,
    /// The reachable hosts get their peer lists, so that a broken host cannot keep a removed one admitted.
    PeerListsOnly,
    /// An earlier round has run steps.
    PartlyApplied,
}

/// Decides what a round does, and notes in `stage` what it reports and withholds. `planner` returns the plan and the preflight
/// problems of a view. Workers with fatal problems move to the view's sick hosts.
pub(super) fn assess(
    survey: &mut RoundSurvey<'_>,
    stage: &mut StageProgress,
    options: &ApplyOptions,
    round: usize,
    planner: impl Fn(&View<'_>) -> (Plan, Vec<Problem>),
) -> RoundDecision {
    let is_too_old = needs_previous_release(&survey.view, options);
    let mut assessment = sick_workers::assess(&mut survey.view, &survey.skipped, planner);
    if round == 0 {
        let unused = options.platform.unused(&survey.view, &assessment.plan);
        assessment.problems.extend(unused);
    }
    let platform = survey.view.part.platform();
    let has_ca_stages = platform.is_some_and(|it| !it.record.rotation.ca_stages.is_empty());
    if has_ca_stages || matches!(stage.requested_rotation, Rotation::Authorities(_)) {
        // A worker that misses one step of a CA rotation would be cut off by the next.
        assessment.expendable.clear();
    }
    if is_too_old {
        assessment.expendable.clear();
    }
    if stage.setbacks.is_some() {
        assessment
            .problems
            .retain(|problem| !survey.skipped.contains_key(&problem.host));
    }
    assessment
        .problems
        .retain(|problem| problem.fatal || !stage.reported.contains(problem));
    stage.reported.extend_from_slice(&assessment.problems);
    let problems = assessment.problems.clone();
    let blockers = assessment.blockers();
    let action = if blockers.is_empty() {
        select_steps(assessment, survey, stage, options)
    } else if is_too_old && stage.journal.is_none() {
        RoundAction::Block(blockers, BlockedOutcome::Unchanged)
    } else {
        let outcome = blocked_outcome(&survey.view, stage, &blockers);
        RoundAction::Block(blockers, outcome)
    };
    RoundDecision { problems, action }
}

/// Whether the whole cluster must first be upgraded with the previous release, which it cannot be once a master has this one.
/// A broker only skips an old worker, because a tenant can make its worker claim any release.
fn needs_previous_release(view: &View<'_>, options: &ApplyOptions) -> bool {
    let is_old =
        |seen: &Seen<'_>| seen.facts.machine.release == Some(GatehouseRelease::Unsupported);
    let is_upgraded =
        |seen: &Seen<'_>| seen.facts.machine.release == Some(GatehouseRelease::Current);
    view.masters().any(is_old)
        || !options.is_unattended
            && !view.masters().any(is_upgraded)
            && view.hosts.iter().any(is_old)
}

/// Removes the steps of skipped hosts from the plan, and the steps that earlier failures hold back.
fn select_steps(
    assessment: Assessment,
    survey: &RoundSurvey<'_>,
    stage: &mut StageProgress,
    options: &ApplyOptions,
) -> RoundAction {
    let Assessment {
        mut plan,
        problems,
        expendable,
    } = assessment;
    let setbacks = stage.setbacks.get_or_insert_with(|| {
        let is_down = |name: &&String| {
            options.is_unattended && survey.view.cluster.is_up(Role::Worker, name) == Some(false)
        };
        let down = expendable.iter().filter(is_down).cloned().collect();
        Setbacks::new(expendable).with_down(down)
    });
    let fatal = problems.iter().filter(|problem| problem.fatal);
    let skipped: BTreeSet<&String> = fatal
        .map(|problem| &problem.host)
        .chain(survey.skipped.keys())
        .collect();
    let is_skipped = |step: &Step| skipped.contains(&step.host);
    for step in plan.steps.iter().filter(|step| is_skipped(step)) {
        setbacks.skipped(step);
    }
    plan.steps.retain(|step| {
        let is_taken =
            !is_skipped(step) || step.despite_skip && survey.responsive.contains(&step.host);
        is_taken && setbacks.allows(step)
    });
    if !plan.is_empty() {
        return RoundAction::Run(plan);
    }
    // A worker that was skipped just now has put off WireGuard's next stage, which the rotation was waiting for.
    if !matches!(stage.pending_rotation, Rotation::Nothing) {
        return RoundAction::SurveyAgain;
    }
    plan.deferred.retain(|step| !is_skipped(step));
    RoundAction::Finish(plan.deferred)
}

fn blocked_outcome(view: &View<'_>, stage: &StageProgress, blockers: &[Problem]) -> BlockedOutcome {
    if stage.journal.is_some() {
        return BlockedOutcome::PartlyApplied;
    }
    let ViewPart::Cluster(cluster) = &view.part else {
        return BlockedOutcome::Unchanged;
    };
    let of_volumes = volumes::phases::problems(view, cluster);
    let only_lacks_room = blockers.iter().all(|blocker| of_volumes.contains(blocker));
    let revokes_access = !view.abandoned.is_empty() || !isolation::removed_routers(view).is_empty();
    if only_lacks_room && !revokes_access {
        BlockedOutcome::Unchanged
    } else {
        BlockedOutcome::PeerListsOnly
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use agent::facts::Facts;

    use super::*;
    use crate::model::pki::rotation;
    use crate::model::plan::tests::spec;
    use crate::model::plan::{Action, Phase};
    use crate::model::problem::Code;
    use crate::model::stack::Stack;
    use crate::model::state::records::{Record, Records};

    fn decide(stage: &mut StageProgress, steps: &[Step], problems: &[Problem]) -> RoundDecision {
        decide_with(
            &BTreeMap::new(),
            &ApplyOptions::default(),
            stage,
            steps,
            problems,
        )
    }

    /// Assesses a round of a cluster with the master h1 and the workers h11 and h12, of which h12 does not respond.
    fn decide_with(
        facts: &BTreeMap<String, Facts>,
        options: &ApplyOptions,
        stage: &mut StageProgress,
        steps: &[Step],
        problems: &[Problem],
    ) -> RoundDecision {
        let spec = spec(&[1], &[11, 12]);
        let items = BTreeMap::new();
        let stack = Stack::choose(&spec, &items).unwrap();
        let mut view = View::new(&spec, &stack, &items, facts, items.clone(), 0);
        view.cluster.records.push(Records {
            hosts: Record::all(&spec),
            ..Records::default()
        });
        let mut survey = RoundSurvey {
            view,
            skipped: BTreeMap::new(),
            responsive: ["h1", "h11"].map(str::to_owned).into(),
        };
        let plan = Plan {
            steps: steps.to_vec(),
            ..Plan::default()
        };
        assess(&mut survey, stage, options, 0, |_| {
            (plan.clone(), problems.to_vec())
        })
    }

    fn fatal(host: &str) -> Problem {
        Code::HostRequirement.at(host, true, "its disk is full")
    }

    #[test]
    fn a_sick_worker_gets_only_its_peer_lists_and_only_if_it_responds() {
        let step = |(host, despite_skip)| Step {
            despite_skip,
            ..Step::new(Phase::NodeGuard, host, "", "", Action::ConfirmGuard)
        };
        let steps = [("h1", false), ("h11", false), ("h11", true), ("h12", true)].map(step);
        let decision = decide(
            &mut StageProgress::default(),
            &steps,
            &[fatal("h11"), fatal("h12")],
        );
        let RoundAction::Run(plan) = decision.action else {
            panic!("{decision:?}")
        };
        let taken = plan
            .steps
            .iter()
            .map(|step| (step.host.as_str(), step.despite_skip));
        assert_eq!(Vec::from_iter(taken), [("h1", false), ("h11", true)]);
    }

    #[test]
    fn an_old_worker_stops_an_operators_upgrade_before_any_change() {
        use GatehouseRelease::{Current, Previous, Unsupported};
        for (master, is_unattended, expected) in [
            (Previous, false, true),
            (Previous, true, false),
            (Current, false, false),
            (Unsupported, true, true),
        ] {
            let facts = [("h1", master), ("h11", Unsupported)].map(|(host, release)| {
                let mut facts = Facts::default();
                facts.machine.release = Some(release);
                (host.to_owned(), facts)
            });
            let options = ApplyOptions {
                is_unattended,
                ..ApplyOptions::default()
            };
            let stage = &mut StageProgress::default();
            let action = decide_with(&facts.into(), &options, stage, &[], &[fatal("h11")]).action;
            let is_refused = matches!(action, RoundAction::Block(_, BlockedOutcome::Unchanged));
            assert_eq!(
                is_refused, expected,
                "{master:?}, {is_unattended}: {action:?}"
            );
        }
    }

    #[test]
    fn a_sick_master_blocks_every_stage_and_a_sick_worker_only_a_ca_rotation() {
        for (rotation, host, expected) in [
            (Rotation::Nothing, "h1", true),
            (Rotation::Certificates, "h11", false),
            (Rotation::Authorities(rotation::Step::Trust), "h11", true),
        ] {
            let action = decide(&mut StageProgress::new(rotation), &[], &[fatal(host)]).action;
            let is_blocked = matches!(action, RoundAction::Block(_, BlockedOutcome::PeerListsOnly));
            assert_eq!(is_blocked, expected, "{rotation:?}: {action:?}");
        }
    }

    #[test]
    fn a_stage_waits_for_its_rotation_and_repeats_no_warning() {
        let warnings = [Code::Version.at("the bundle", false, "it is old")];
        let mut stage = StageProgress::new(Rotation::Certificates);
        let first = decide(&mut stage, &[], &warnings);
        assert!(matches!(first.action, RoundAction::SurveyAgain));
        assert_eq!(first.problems, warnings);
        stage.pending_rotation = Rotation::Nothing;
        let second = decide(&mut stage, &[], &warnings);
        assert!(matches!(second.action, RoundAction::Finish(_)));
        assert!(second.problems.is_empty());
    }
}
