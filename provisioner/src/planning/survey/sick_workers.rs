//! A tenant can make its workers fail any check. That keeps those workers out of a plan, and no other host. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::plan::{Plan, View};
use crate::model::problem::{Code, Problem};
use crate::model::state::records;
use crate::phases::record;

/// A plan, and what is wrong.
#[derive(Debug)]
pub(crate) struct Assessment {
    /// A worker with a fatal problem gets only the steps that change whom it admits.
    pub plan: Plan,
    /// All problems, those of such workers too.
    pub problems: Vec<Problem>,
    /// Workers whose fatal problems do not stop the others.
    pub expendable: BTreeSet<String>,
}

impl Assessment {
    /// Whether nothing may be changed.
    #[must_use]
    pub(crate) fn is_blocked(&self) -> bool {
        !self.blockers().is_empty()
    }

    /// The problems that are the reason.
    pub(crate) fn blockers(&self) -> Vec<Problem> {
        let fatal = self.problems.iter().filter(|it| it.fatal);
        fatal
            .filter(|it| !self.expendable.contains(&it.host))
            .cloned()
            .collect()
    }
}

pub(crate) fn assess(
    view: &mut View<'_>,
    skipped: &BTreeMap<String, String>,
    plan: impl Fn(&View<'_>) -> (Plan, Vec<Problem>),
) -> Assessment {
    let expendable = expendable(view);
    view.skip(|host| skipped.contains_key(host));
    let (mut steps, mut problems) = plan(view);
    let of_workers = |it: &&Problem| it.fatal && expendable.contains(&it.host);
    let sick: Vec<Problem> = problems.iter().filter(of_workers).cloned().collect();
    if !sick.is_empty() {
        view.skip(|host| sick.iter().any(|it| it.host == host));
        let mut own = steps.with_deferred().steps;
        own.retain(|step| sick.iter().any(|it| it.host == step.host));
        (steps, problems) = plan(view);
        own.retain(|step| {
            !steps
                .steps
                .iter()
                .any(|it| (&it.host, &it.what) == (&step.host, &step.what))
        });
        steps.defer("the worker's problems are fixed", |plan| {
            plan.steps.extend(own)
        });
        problems.extend(sick);
    }
    problems.extend(
        skipped
            .iter()
            .map(|(host, reason)| Code::HostUnreachable.at(host.clone(), true, reason.clone())),
    );
    Assessment {
        plan: steps,
        problems,
        expendable,
    }
}

/// A problem of a new worker, or one whose entry has changed, is the operator's to fix first. So is any problem before a minor
/// upgrade, which would leave that worker a release behind.
fn expendable(view: &View<'_>) -> BTreeSet<String> {
    let is_upgrade = record::reached(view).is_some_and(|it| it < view.spec.version.minor);
    let confused = records::confused(view.spec, &view.cluster.records);
    let workers = view.spec.workers.iter().map(|it| it.name.clone());
    workers
        .filter(|name| view.runs_kubernetes() && !is_upgrade && record::is_member(view, name))
        .filter(|name| confused.iter().all(|(it, _)| it != name))
        .collect()
}
