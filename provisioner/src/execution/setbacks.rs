//! What goes on after a step has failed. A tenant can break its workers and its add-ons, and that must not keep the other hosts
//! from getting certificates, tokens and repairs. Pure.

use std::collections::BTreeSet;

use crate::model::plan::action::VolumeChange;
use crate::model::plan::{Action, Phase, Plan, Step};
use crate::phases::nodes;

/// The failures of one run that did not stop it.
#[derive(Debug, Default)]
pub(crate) struct Setbacks {
    /// Workers that belonged to the cluster before this run. The failure of any other host stops it.
    workers: BTreeSet<String>,
    /// A worker failed while it was being changed. The change may be the cause, so other workers do not get it.
    holds_rollout: bool,
    /// Workers that did not get it.
    held: BTreeSet<String>,
    /// Workers that were down before this run, and may stay so for weeks. They hold a rollout, and nothing unrelated to it.
    down: BTreeSet<String>,
    /// A worker that is not among those holds the rollout.
    has_broken_worker: bool,
    add_ons_failed: bool,
    /// A host that was to leave still serves.
    departure_failed: bool,
    /// A step was left out for the sake of another host.
    is_withheld: bool,
    errors: Vec<String>,
}

impl Setbacks {
    /// For a run in which the failure of one of these workers affects only that worker.
    #[must_use]
    pub(crate) fn new(workers: BTreeSet<String>) -> Self {
        Self {
            workers,
            ..Self::default()
        }
    }

    /// The same, for a run that goes on around these workers.
    pub(crate) fn with_down(self, down: BTreeSet<String>) -> Self {
        Self { down, ..self }
    }

    fn tolerates(&self, host: &str) -> bool {
        self.workers.contains(host)
    }

    /// Notes a failed step of `plan`, and says what follows from it.
    pub(crate) fn failed(&mut self, plan: &Plan, step: &Step, error: &str) -> Consequence {
        if is_add_on(step) {
            self.add_ons_failed = true;
            self.errors.push(error.to_owned());
            return Consequence::Continue;
        }
        if !self.tolerates(&step.host) || matches!(step.action, Action::Etcd(_)) {
            return Consequence::Stop;
        }
        let mut own = plan.steps.iter().filter(|it| it.host == step.host);
        if own.any(|it| is_rollout(it) || is_resumed(it)) {
            self.holds_rollout = true;
            self.has_broken_worker |= !self.down.contains(&step.host);
        }
        Consequence::SkipHost
    }

    /// Notes a step that was not taken because its host is skipped.
    pub(crate) fn skipped(&mut self, step: &Step) {
        self.departure_failed |= step.phase_id == Phase::HostRemoval;
    }

    /// Whether a step may still be taken.
    pub(crate) fn allows(&mut self, step: &Step) -> bool {
        if self.holds_rollout && self.tolerates(&step.host) && is_rollout(step) {
            self.held.insert(step.host.clone());
            return false;
        }
        let is_troubled = self.has_broken_worker || !self.held.is_empty() || self.add_ons_failed;
        let waits_for_repair = is_troubled && (step.phase_id.takes_hosts_away() || is_add_on(step));
        let waits_for_removal = self.departure_failed && step.phase_id == Phase::Cleanup;
        let is_allowed = !waits_for_repair && !waits_for_removal;
        self.is_withheld |= !is_allowed;
        is_allowed
    }

    /// Notes a step that the last plan put off.
    pub(crate) fn deferred(&mut self, step: &Step) {
        self.errors
            .push(format!("{}: postponed: {}", step.host, step.what));
    }

    /// Whether everything is done, except on skipped workers that stay in the cluster.
    pub(crate) fn is_rest_done(&self) -> bool {
        !self.is_withheld && !self.departure_failed && self.report().is_empty()
    }

    /// What is left undone, beside the hosts that were skipped.
    #[must_use]
    pub(crate) fn report(&self) -> Vec<String> {
        let mut lines = self.errors.clone();
        if !self.held.is_empty() {
            let held = Vec::from_iter(self.held.iter().map(String::as_str)).join(", ");
            lines.push(format!(
                "not updated, because another worker failed during the same update: {held}"
            ));
        }
        lines
    }
}

/// What follows from a failed step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consequence {
    /// The run ends.
    Stop,
    /// The host gets no further steps.
    SkipHost,
    /// [`Setbacks::allows`] says which steps remain.
    Continue,
}

fn is_add_on(step: &Step) -> bool {
    matches!(
        step.action,
        Action::Manifest(_)
            | Action::RemoveManifest(_)
            | Action::Ingress(_)
            | Action::Addon(..)
            | Action::Volume(
                VolumeChange::Resume(_) | VolumeChange::Forget(_) | VolumeChange::Convert(_)
            )
    )
}

/// Whether it takes a worker out of service, or restarts something there with another binary or configuration.
fn is_rollout(step: &Step) -> bool {
    match &step.action {
        Action::Component(component, change) => {
            component.unit.is_some() && !change.installs && change.write.iter().any(|it| !it.live)
        }
        action => matches!(action, Action::Resize | Action::Node(nodes::Change::Vacate)),
    }
}

/// Whether it finishes what an earlier run began.
fn is_resumed(step: &Step) -> bool {
    match &step.action {
        Action::Component(_, change) => change.resumes,
        action => matches!(action, Action::Node(nodes::Change::Return)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_was_down_already_holds_a_rollout_but_no_removal() {
        let step = |phase, host, change| Step::new(phase, host, "", "", Action::Node(change));
        let plan = Plan {
            steps: vec![step(Phase::Workers, "w1", nodes::Change::Return)],
            ..Plan::default()
        };
        let removal = step(Phase::HostRemoval, "w3", nodes::Change::Drain);
        for was_down in [false, true] {
            let down = BTreeSet::from_iter(was_down.then(|| "w1".to_owned()));
            let mut setbacks =
                Setbacks::new(["w1", "w2"].map(str::to_owned).into()).with_down(down);
            setbacks.failed(&plan, &plan.steps[0], "");
            assert_eq!(setbacks.allows(&removal), was_down);
            assert_eq!(setbacks.is_rest_done(), was_down);
            assert!(!setbacks.allows(&step(Phase::Workers, "w2", nodes::Change::Vacate)));
            assert!(!setbacks.allows(&removal) && !setbacks.is_rest_done());
        }
    }
}
