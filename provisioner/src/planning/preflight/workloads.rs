//! What the tenant's objects mean for a plan.

use super::Problem;
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::problem::{Code, Owner};
use crate::phases::nodes;

/// What may keep a plan's steps from succeeding: pods that leave a node as their disruption budgets allow.
#[must_use]
pub(crate) fn obstacles(view: &View<'_>, plan: &Plan) -> Vec<Problem> {
    if view.is_api_unknown() && plan.is_empty() {
        let what = format!(
            "no API server reports the nodes and add-ons, so they cannot be checked: see `{}` \
             and the journal of kube-apiserver on the masters",
            view.target.command("status")
        );
        return vec![Code::ApiUnavailable.at("the cluster", true, what)];
    }
    let drains = |step: &&Step| {
        matches!(
            step.action,
            Action::Node(nodes::Change::Vacate | nodes::Change::Drain)
        )
    };
    let Some(first) = plan.steps.iter().find(drains) else {
        return Vec::new();
    };
    let budgets = view.cluster.blocking_budgets.as_deref().unwrap_or_default();
    if budgets.is_empty() {
        return Vec::new();
    }
    let what = format!(
        "it must be drained, but these PodDisruptionBudgets currently allow no evictions: {}",
        budgets.join(", ")
    );
    vec![
        Code::DrainBlocked
            .at(&first.host, false, what)
            .owned_by(Owner::Tenant),
    ]
}

/// Not fatal: the plan may be what mends it.
pub(super) fn silent_api(view: &View<'_>) -> Option<Problem> {
    let master = view
        .masters()
        .find(|it| it.facts.is_active("kube-apiserver.service"))?;
    let open = &view.cluster.unanswered;
    (!open.is_empty()).then(|| {
        Code::ApiUnavailable.at(&master.host.name, false, format!(
            "its API server is running, but no API server lists the cluster's {}: the steps that \
             depend on them are planned once one does",
            open.join(", ")
        ))
    })
}
