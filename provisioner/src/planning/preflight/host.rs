//! What is wrong with one host, and how to fix it.
//!
//! A cluster that runs has proved that it can, so most findings are fatal only for a component that the plan installs or
//! restarts there. Otherwise they are warnings.

mod directories;
mod disk;
mod leftovers;
mod machine;
mod network;
mod packages;
mod system;
#[cfg(test)]
mod tests;

use agent::component::{Component, Content, Trace};
use agent::facts::SetupQuery;
use agent::layout;

#[cfg(test)]
pub(super) use self::machine::MOST_SKEW_MS;
pub(super) use self::machine::{machine, taken_ports};
use super::Problem;
use crate::model::plan::packages::PACKAGES;
use crate::model::plan::{Action, Plan, Seen, Step, View, reserved};
use crate::model::problem::Code;
use crate::model::render;

/// What a host with these components is asked for these checks.
#[must_use]
pub(crate) fn setup_query(components: &[Component]) -> SetupQuery {
    let mut query = SetupQuery::default();
    query.paths.insert(layout::STORE.to_owned());
    for component in components {
        query.paths.extend(data_paths(component).map(str::to_owned));
        query.paths.extend(directories::managed(component));
        query.paths.extend(directories::entered(component));
        query
            .sysctls
            .extend(component.sysctls.iter().map(|it| it.0.to_owned()));
    }
    query.programs = PACKAGES
        .iter()
        .filter_map(|it| it.program)
        .map(str::to_owned)
        .collect();
    query
}

/// What on the hosts is in the way of a plan. `item_bytes` gives the size of an item of the bundle.
#[must_use]
pub(crate) fn problems(
    view: &View<'_>,
    plan: &Plan,
    item_bytes: &dyn Fn(&str) -> u64,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for seen in &view.hosts {
        let host = Host::new(view, seen, plan);
        let mut wrong = |fatal: bool, what: String| {
            let host = seen.host.name.clone();
            problems.push(Code::HostRequirement.at(host, fatal, what));
        };
        host.check_installation(item_bytes, &mut wrong);
        network::check(&host, &mut wrong);
        if let Some(warning) = reserved::warning(view, seen) {
            wrong(false, warning);
        }
    }
    problems
}

/// The settings that put running hosts at risk, for `status`.
#[must_use]
pub(crate) fn notices(view: &View<'_>) -> Vec<String> {
    let (plan, mut notices) = (Plan::default(), Vec::new());
    for seen in &view.hosts {
        let host = Host::new(view, seen, &plan);
        let mut note = |_, what| notices.push(format!("{}: {what}", seen.host.name));
        system::check(&host, &mut note);
        packages::check(&host, &mut note);
        network::firewalls(&host, &mut note);
    }
    notices
}

/// Whether a host fails a check that does not depend on the cluster's settings.
pub(super) fn is_defective(
    view: &View<'_>,
    seen: &Seen<'_>,
    plan: &Plan,
    now_ms: i64,
    item_bytes: &dyn Fn(&str) -> u64,
) -> bool {
    let mut is_defective = false;
    let mut wrong = |fatal: bool, _: String| is_defective |= fatal;
    defects(view, seen, plan, now_ms, item_bytes, &mut wrong);
    is_defective
}

/// Runs the checks of a host that do not depend on the cluster's settings.
pub(crate) fn defects(
    view: &View<'_>,
    seen: &Seen<'_>,
    plan: &Plan,
    now_ms: i64,
    item_bytes: &dyn Fn(&str) -> u64,
    wrong: &mut impl FnMut(bool, String),
) {
    machine(seen, now_ms, wrong);
    taken_ports(view, seen, wrong);
    Host::new(view, seen, plan).check_installation(item_bytes, wrong);
}

/// A host with its share of the plan.
struct Host<'a> {
    view: &'a View<'a>,
    seen: &'a Seen<'a>,
    components: Vec<Component>,
    steps: Vec<&'a Step>,
}

impl<'a> Host<'a> {
    fn new(view: &'a View<'a>, seen: &'a Seen<'a>, plan: &'a Plan) -> Self {
        let steps = plan.steps.iter().filter(|it| it.host == seen.host.name);
        Self {
            view,
            seen,
            components: render::components(&view.context(seen)),
            steps: steps.collect(),
        }
    }

    fn check_installation(
        &self,
        item_bytes: &dyn Fn(&str) -> u64,
        wrong: &mut impl FnMut(bool, String),
    ) {
        system::check(self, wrong);
        packages::check(self, wrong);
        leftovers::check(self, wrong);
        directories::check(self, wrong);
        disk::check(self, item_bytes, wrong);
    }

    fn has(&self, name: &str) -> bool {
        self.components.iter().any(|it| it.name == name)
    }

    /// Whether none of its units is installed yet.
    fn is_new(&self) -> bool {
        let mut units = self.components.iter().filter_map(|it| it.unit);
        !units.any(|it| self.seen.facts.has_own(it))
    }

    /// Whether the plan changes this component.
    fn changes(&self, name: &str) -> bool {
        let mut actions = self.steps.iter().map(|it| &it.action);
        self.installs(name)
            || actions.any(|it| matches!(it, Action::Component(it, _) if it.name == name))
    }

    /// Whether the plan starts or restarts it.
    fn starts(&self, name: &str) -> bool {
        let mut actions = self.steps.iter().map(|it| &it.action);
        self.installs(name) || actions.any(
            |it| matches!(it, Action::Component(it, change) if it.name == name && change.restart),
        )
    }

    /// Whether it gets its unit for the first time, in this plan or in a later round.
    fn installs(&self, name: &str) -> bool {
        let component = self.components.iter().find(|it| it.name == name);
        let unit = component.and_then(|it| it.unit);
        unit.is_some_and(|it| !self.seen.facts.has_own(it))
    }
}

/// What a component creates by itself.
fn data_paths(component: &Component) -> impl Iterator<Item = &str> {
    component.leaves.iter().filter_map(|it| match it {
        Trace::Folder(path) => Some(path.as_str()),
        _ => None,
    })
}

/// Paths and texts of a component's files.
fn texts(component: &Component) -> impl Iterator<Item = (&str, &str)> {
    component.files.iter().filter_map(|it| match &it.content {
        Content::Text(text) => Some((it.path.as_str(), text.as_str())),
        _ => None,
    })
}
