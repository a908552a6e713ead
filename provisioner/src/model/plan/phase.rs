//! A phase of a plan. [`planner`](crate::planning::planner) lists them.

use agent::component::Component;

use super::{Plan, View};
use crate::model::render::{self, Context};

/// One phase.
#[derive(Debug)]
pub(crate) struct Phase {
    /// Its name in `plan --json`. Users see [`names::standard`](crate::model::plan::names::standard) of it.
    pub name: &'static str,
    /// What it is for.
    pub about: &'static str,
    /// The parts of [`stack`](crate::model::stack) that it installs, in this order.
    pub parts: &'static [&'static str],
    /// Adds what it finds to do.
    pub plan: fn(&Phase, &View<'_>, &mut Plan),
}

impl Phase {
    /// One that a cluster's `apply` does not run, and whose caller adds the steps.
    pub(crate) const fn named(name: &'static str, parts: &'static [&'static str]) -> Self {
        Self {
            name,
            about: "",
            parts,
            plan: |_, _, _| {},
        }
    }

    /// What this phase installs on a host.
    #[must_use]
    pub(crate) fn components(&self, context: &Context<'_>) -> Vec<Component> {
        let mut components = render::components_named(context, |it| self.parts.contains(&it));
        let place = |component: &Component| self.parts.iter().position(|it| *it == component.name);
        components.sort_by_key(place);
        components
    }
}
