//! Switches the enforcement of NetworkPolicies on and off.

use std::collections::BTreeMap;

use agent::call::Call;
use agent::facts::Facts;
use config::cluster::ClusterSpec;

use super::{Phase, addons};
use crate::model::kube::{self, Selection, Summary};
use crate::model::plan::{Action, Change, ClusterPart, Plan, Step, View};
use crate::model::render::addons::network_policies::MANIFEST;
use crate::model::render::network_policy::{NAME, UNIT, removal};
use crate::model::render::{Context, MANAGED, nodeguard};
use crate::model::stack::Stack;
use crate::model::state::Masters;
use crate::model::state::records::{self, Records};

const POLICIES: &str = "network-policies";
const MAX_NAMED: usize = 100;

/// The file's setting, or else on. A cluster that has NetworkPolicies and does not enforce them stays so, because nobody knows which of
/// its connections they would cut.
pub(crate) fn is_wanted(
    spec: &ClusterSpec,
    stack: &Stack,
    facts: &BTreeMap<String, Facts>,
) -> bool {
    let recorded: Option<Records> = facts.values().find_map(|it| it.json(records::QUERY));
    let mut masters = spec.masters.iter().filter_map(|it| facts.get(&it.name));
    let policies = masters.find_map(|it| tenants_policies().parse(it.answer(POLICIES)?));
    let catches_up = stack.release.is_current() && policies.is_some_and(|it| it.is_empty());
    is_enabled(spec, recorded.as_ref().filter(|_| !catches_up))
}

/// The file's setting, or else the cluster's. A new cluster has it on.
pub(crate) fn is_enabled(spec: &ClusterSpec, recorded: Option<&Records>) -> bool {
    spec.components.nodeguard
        && spec
            .networks
            .policies
            .or(recorded.map(|it| it.network_policy))
            .unwrap_or(true)
}

pub(crate) fn queries(context: &Context<'_>) -> impl Iterator<Item = (String, Call)> {
    let status = context.role.is_worker().then(|| {
        (
            NAME.to_owned(),
            Call::Command(nodeguard::command(&[NAME, "status"])),
        )
    });
    let may_switch_on = context.role.is_master() && context.spec.networks.policies != Some(false);
    status
        .into_iter()
        .chain(may_switch_on.then(|| (POLICIES.to_owned(), tenants_policies().call())))
}

fn tenants_policies() -> Selection<Summary> {
    kube::names("networkpolicies.networking.k8s.io").label(&MANAGED.replace('=', "!="))
}

/// The steps before those of the workers, which install the daemon.
pub(super) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    addons::plan_manifests(phase, view, cluster, plan, |it| it.name == MANIFEST);
    for seen in view
        .workers()
        .filter(|it| !view.stack.network_policy && it.facts.runs_own(UNIT))
    {
        let action = Action::Component(Box::new(removal()), Change::default());
        plan.steps.push(Step::new(
            phase,
            &seen.host.name,
            "stop enforcing NetworkPolicies",
            "the cluster file switches them off",
            action,
        ));
    }
}

/// Names the policies that take effect in the step that first installs the daemon.
pub(super) fn announce(view: &View<'_>, plan: &mut Plan) {
    let is_switching_on =
        view.cluster.nodes.is_some() && !view.workers().any(|it| it.facts.runs_own(UNIT));
    let first = plan
        .steps
        .iter_mut()
        .find(|it| matches!(&it.action, Action::Component(component, _) if component.name == NAME));
    if let Some(step) =
        first.filter(|_| is_switching_on && view.spec.networks.policies == Some(true))
    {
        step.interrupts = taking_effect(view)
            .map(|it| format!("connections that these NetworkPolicies do not allow: {it}"));
    }
}

fn taking_effect(view: &View<'_>) -> Option<String> {
    let Some(policies) = Masters(&view.hosts).list(POLICIES, &tenants_policies()) else {
        return Some("unknown, because they cannot be listed".to_owned());
    };
    let mut names = Vec::from_iter(
        policies
            .iter()
            .take(MAX_NAMED)
            .map(|it| format!("{}/{}", it.namespace, it.name)),
    );
    names.extend(
        (policies.len() > MAX_NAMED).then(|| format!("and {} more", policies.len() - MAX_NAMED)),
    );
    (!names.is_empty()).then(|| names.join(", "))
}
