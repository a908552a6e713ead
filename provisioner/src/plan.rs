//! What has to happen so that the hosts become what `cluster.yaml` says. Pure: a [`View`] goes in, a [`Plan`] comes out.

mod approval;
pub mod difference;
pub mod names;
mod text;
pub mod view;

#[cfg(test)]
pub(crate) mod tests;

use std::borrow::Cow;

use serde::Serialize;

use crate::component::Component;
use crate::facts::Facts;
use crate::phases::{self, Phase};

pub use approval::Approval;
pub use difference::{Change, Known};
pub use text::shown;
pub use view::View;

pub use crate::state::Seen;

/// What has to happen, in this order. Empty: the hosts are as they should be.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Plan {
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
    /// The phase that it belongs to.
    #[serde(flatten, serialize_with = "names::phase_keys")]
    pub phase: &'static str,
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
    /// What is done.
    #[serde(skip)]
    pub action: Action,
}

impl Step {
    /// One that may be taken while others are taken on other hosts.
    pub(crate) fn new(
        phase: &'static str,
        host: &str,
        what: impl Into<String>,
        reason: &str,
        action: Action,
    ) -> Self {
        Self {
            phase,
            host: host.to_owned(),
            what: what.into(),
            reasons: vec![reason.to_owned()],
            interrupts: None,
            alone: false,
            turn: 0,
            action,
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
        use phases::{etcd, ingress, mesh, nodes};
        match &self.action {
            Action::Manifest(_) => self.interrupts.is_some(),
            action => matches!(
                action,
                Action::Reset
                    | Action::Resize
                    | Action::Node(
                        nodes::Change::Vacate
                            | nodes::Change::Drain
                            | nodes::Change::Delete
                            | nodes::Change::DeleteUnlisted
                    )
                    | Action::Etcd(etcd::Change::Leave { .. } | etcd::Change::Prune(_))
                    | Action::Ingress(ingress::Change::Remove(_))
                    | Action::Mesh(mesh::Change::Remove)
            ),
        }
    }
}

/// What is done in a step. Each phase executes its own.
#[derive(Clone, Debug)]
pub enum Action {
    /// Items of the bundle go into the host's store.
    Send(Vec<String>),
    /// A component is brought up to date and started.
    Component(Box<Component>, Change),
    /// A unit is stopped, and starts at boot no more.
    Stop(&'static str),
    /// A unit is restarted.
    Restart(&'static str),
    /// The membership of etcd changes.
    Etcd(phases::etcd::Change),
    /// Objects are applied to the cluster.
    Manifest(phases::addons::Manifest),
    /// Another ingress controller takes over.
    Ingress(phases::ingress::Change),
    /// The service mesh is installed, or goes.
    Mesh(phases::mesh::Change),
    /// Something happens to a node of the cluster.
    Node(phases::nodes::Change),
    /// The host gets the size that the file says.
    Resize,
    /// Names are leased, or a token is made.
    Registry(phases::registry::Change),
    /// The host is made what it was before.
    Reset,
}

impl Plan {
    /// Adds what brings a phase's components on a host up to date.
    pub fn components(&mut self, phase: &Phase, view: &View<'_>, seen: &Seen<'_>) {
        for component in phase.components(&view.context(seen)) {
            self.component(phase, view, seen, component);
        }
    }

    /// Adds what brings a component up to date, if anything has to be done.
    pub fn component(
        &mut self,
        phase: &Phase,
        view: &View<'_>,
        seen: &Seen<'_>,
        component: Component,
    ) {
        let facts = self.foreseen(seen, &component, &view.known);
        let Some(change) = difference::of(&component, &facts, &view.known) else {
            return;
        };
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
        self.steps.push(Step {
            phase: phase.name,
            host: seen.host.name.clone(),
            what: format!("{verb} {}", names::standard(component.name)),
            reasons: change.reasons.clone(),
            interrupts: interrupts.map(str::to_owned),
            alone: false,
            turn: 0,
            action: Action::Component(Box::new(component), change),
        });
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
                // Whoever joins anew is stopped before.
                Action::Etcd(phases::etcd::Change::Join) if component.name == "etcd" => {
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

    /// Adds steps as [deferred](Plan::deferred). Their reasons come from the hosts only if they change a component; any other
    /// would take the unknown for missing.
    pub fn defer(&mut self, until: &str, add: impl FnOnce(&mut Self)) {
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

    /// The same with its deferred steps in their phases, for display.
    #[must_use]
    pub fn with_deferred(mut self) -> Self {
        self.steps.append(&mut self.deferred);
        self.steps
            .sort_by_key(|step| phases::ALL.iter().position(|it| it.name == step.phase));
        self
    }

    /// Whether nothing has to be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

/// The plan for what is seen.
#[must_use]
pub fn of(view: &View<'_>) -> Plan {
    let is_api_unknown = view.is_api_unknown();
    let mut plan = Plan {
        is_partial: is_api_unknown || phases::etcd::is_asleep(view),
        ..Plan::default()
    };
    for phase in phases::ALL {
        if is_api_unknown && phases::NEED_THE_API.contains(&phase.name) {
            plan.defer("an API server responds", |plan| {
                (phase.plan)(phase, view, plan)
            });
            continue;
        }
        (phase.plan)(phase, view, &mut plan);
        // What etcd's members know decides everything else. They are woken first, and then looked at again.
        if phase.name == "etcd" && phases::etcd::is_asleep(view) {
            break;
        }
    }
    phases::etcd::plan_snapshot(view, &mut plan);
    plan
}
