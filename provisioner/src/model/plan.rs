//! The planner's input, a [`View`], and its output, a [`Plan`]. Pure.

pub(crate) mod action;
mod approval;
mod assembly;
pub(crate) mod capacity;
pub(crate) mod difference;
mod field_change;
mod harmless;
pub(crate) mod isolation;
pub(crate) mod names;
pub(crate) mod packages;
mod phase;
pub(crate) mod reserved;
mod ssh_sources;
mod text;
pub(crate) mod view;
mod view_part;

#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;

pub(crate) use action::Action;
use agent::component::Component;
use agent::facts::Facts;
pub(crate) use approval::Approval;
pub(crate) use difference::{Change, Known};
pub use field_change::FieldChange;
pub(crate) use phase::Phase;
use serde::Serialize;
pub(crate) use text::shown;
pub(crate) use view::View;
pub(crate) use view_part::{ClusterPart, ViewPart};

use self::action::{AddonChange, EtcdChange, NodeChange, VolumeChange};
use crate::model::render;
pub(crate) use crate::model::state::Seen;

/// What has to happen, in this order. Empty: the hosts are as they should be.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Plan {
    /// The fields of `platform.yaml` that it changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<FieldChange>,
    /// The steps.
    pub steps: Vec<Step>,
    /// Whether it leaves out what cannot be known until etcd or an API server runs again.
    #[serde(skip)]
    pub is_partial: bool,
    /// Steps that may follow once something that is down runs again. They are shown, and never executed.
    #[serde(skip)]
    pub deferred: Vec<Step>,
}

/// One step. It can be repeated, whether it was done before, half done or not at all.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    /// The name of the step's phase.
    #[serde(rename = "phase_name")]
    pub phase: &'static str,
    /// The phase that [`Step::phase`] names for the library's callers. Only [`Step::new`] and [`Step::moved_to`] set the two.
    #[serde(skip)]
    pub(crate) phase_id: Phase,
    /// The host that it changes.
    pub host: String,
    /// What happens, in a few words: `install kubelet`.
    pub what: String,
    /// Why.
    pub reasons: Vec<String>,
    /// What is interrupted meanwhile, if anything is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interrupts: Option<String>,
    /// Whether no other host is touched at the same time.
    #[serde(skip)]
    pub alone: bool,
    /// Of the steps of one phase, those with the same number are taken together.
    #[serde(skip)]
    pub turn: usize,
    /// Whether it runs although its host is skipped, because it only changes whom that host admits.
    #[serde(skip)]
    pub(crate) despite_skip: bool,
    /// What is done.
    #[serde(skip)]
    pub(crate) action: Action,
}

impl Step {
    /// One that may be taken while others are taken on other hosts.
    pub(crate) fn new(
        phase: Phase,
        host: &str,
        what: impl Into<String>,
        reason: &str,
        action: Action,
    ) -> Self {
        Self {
            phase: phase.display_name(),
            phase_id: phase,
            host: host.to_owned(),
            what: what.into(),
            reasons: vec![reason.to_owned()],
            interrupts: None,
            alone: false,
            turn: 0,
            despite_skip: false,
            action,
        }
    }

    /// Returns the step as a part of another phase.
    pub(crate) fn moved_to(self, phase: Phase) -> Self {
        Self {
            phase: phase.display_name(),
            phase_id: phase,
            ..self
        }
    }

    /// The same, while no other host is touched.
    pub(crate) fn alone(self) -> Self {
        Self {
            alone: true,
            ..self
        }
    }

    /// The same, and what it interrupts.
    pub(crate) fn interrupting(self, what: &str) -> Self {
        Self {
            interrupts: Some(what.to_owned()),
            ..self
        }
    }

    /// Whether it deletes data, pods or a tenant's changes. Such a step is never taken on an approval that did not show it.
    #[must_use]
    pub fn is_destructive(&self) -> bool {
        match &self.action {
            Action::Manifest(_) => self.interrupts.is_some(),
            action => matches!(
                action,
                Action::Reset(_)
                    | Action::Resize
                    | Action::Maintain(_)
                    | Action::Volume(
                        VolumeChange::Move(_)
                            | VolumeChange::Convert(_)
                            | VolumeChange::Rescue(_, _)
                    )
                    | Action::Node(
                        NodeChange::Vacate
                            | NodeChange::Drain
                            | NodeChange::Delete
                            | NodeChange::DeleteUnlisted
                    )
                    | Action::Etcd(
                        EtcdChange::Leave { .. }
                            | EtcdChange::Prune(_)
                            | EtcdChange::SetAside
                            | EtcdChange::Rebuild
                    )
                    | Action::RemoveManifest(_)
                    | Action::Addon(_, AddonChange::Remove)
            ),
        }
    }
}

impl Plan {
    /// Adds what brings a phase's components on a host up to date.
    pub(crate) fn components(&mut self, phase: Phase, view: &View<'_>, seen: &Seen<'_>) {
        for component in phase.components(&view.context(seen)) {
            self.component(phase, view, seen, component);
        }
    }

    /// Adds what brings a component up to date, if anything has to be done.
    pub(crate) fn component(
        &mut self,
        phase: Phase,
        view: &View<'_>,
        seen: &Seen<'_>,
        component: Component,
    ) {
        let facts = self.foreseen(seen, &component, &view.known);
        let Some(mut change) = difference::of(&component, &facts, &view.known) else {
            return;
        };
        change.outdates = difference::outdated_components(&component, &change, &facts, || {
            render::components(&view.context(seen))
        });
        // A component whose own step has already replaced the file has loaded the new content.
        change
            .outdates
            .retain(|name| !self.updates(&seen.host.name, name));
        let runs = component.unit.and_then(|unit| facts.units.get(unit));
        let interrupts = match runs {
            Some(unit) if change.restart && unit.state == "active" => component.interrupts,
            _ => None,
        };
        let verb = if change.installs {
            "install"
        } else if change.restart {
            "update"
        } else {
            "adjust"
        };
        let what = format!("{verb} {}", names::standard(component.name));
        let reasons = change.reasons.clone();
        let action = Action::Component(Box::new(component), change);
        self.steps.push(Step {
            reasons,
            interrupts: interrupts.map(str::to_owned),
            ..Step::new(phase, &seen.host.name, what, "", action)
        });
    }

    /// Whether a step so far installs or updates this component on a host.
    fn updates(&self, host: &str, name: &str) -> bool {
        self.steps.iter().any(|step| {
            step.host == host
                && matches!(&step.action, Action::Component(component, _) if component.name == name)
        })
    }

    /// What the host will say when the steps so far are done: a component may change twice in a plan.
    fn foreseen<'a>(
        &self,
        seen: &Seen<'a>,
        component: &Component,
        known: &Known,
    ) -> Cow<'a, Facts> {
        let mut facts = Cow::Borrowed(seen.facts);
        for step in self.steps.iter().filter(|it| it.host == seen.host.name) {
            match &step.action {
                Action::Component(earlier, change) if earlier.name == component.name => {
                    difference::make(earlier, change, known, facts.to_mut());
                }
                Action::Stop(unit) if component.unit == Some(unit) => {
                    if let Some(unit) = facts.to_mut().units.get_mut(*unit) {
                        "inactive".clone_into(&mut unit.state);
                    }
                }
                // Whoever joins anew is stopped before.
                Action::Etcd(EtcdChange::Join) if component.name == "etcd" => {
                    let unit = component
                        .unit
                        .and_then(|it| facts.to_mut().units.get_mut(it));
                    if let Some(unit) = unit {
                        "inactive".clone_into(&mut unit.state);
                    }
                }
                _ => {}
            }
        }
        facts
    }

    /// Adds steps that run [although their host is skipped](Step::despite_skip).
    pub(crate) fn despite_skip(&mut self, add: impl FnOnce(&mut Self)) {
        let first = self.steps.len();
        add(self);
        for step in &mut self.steps[first..] {
            step.despite_skip = true;
        }
    }

    /// Adds steps as [deferred](Plan::deferred). Their reasons come from the hosts only if they change a component; any other
    /// would take the unknown for missing.
    pub(crate) fn defer(&mut self, until: &str, add: impl FnOnce(&mut Self)) {
        let first = self.steps.len();
        add(self);
        for mut step in self.steps.drain(first..) {
            if !matches!(step.action, Action::Component(..)) {
                step.reasons.clear();
            }
            step.reasons
                .push(format!("it may be needed, which is decided once {until}"));
            self.deferred.push(step);
        }
    }

    /// Whether nothing has to be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}
