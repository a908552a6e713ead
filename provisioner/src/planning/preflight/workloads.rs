//! What the tenant's objects mean for a plan.

use super::Problem;
use crate::model::plan::{Action, Plan, Step, View};
use crate::phases::nodes;

/// The subject of the problem that no API server responds, which may pass by itself.
pub(crate) const SILENT_API: &str = "the cluster";

/// What may keep a plan's steps from succeeding: pods that leave a node as their disruption budgets allow.
#[must_use]
pub(crate) fn obstacles(view: &View<'_>, plan: &Plan) -> Vec<Problem> {
    if view.is_api_unknown() && plan.is_empty() {
        return vec![Problem {
            host: SILENT_API.to_owned(),
            what: "no API server reports the nodes and add-ons, so they cannot be checked: see `provisioner status` and the \
                   journal of kube-apiserver on the masters"
                .to_owned(),
            fatal: true,
        }];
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
    vec![Problem {
        host: first.host.clone(),
        what,
        fatal: false,
    }]
}

/// Not fatal: the plan may be what mends it.
pub(super) fn silent_api(view: &View<'_>) -> Option<Problem> {
    let master = view
        .masters()
        .find(|it| it.facts.is_active("kube-apiserver.service"))?;
    let open = &view.cluster.unanswered;
    (!open.is_empty()).then(|| Problem {
        host: master.host.name.clone(),
        what: format!(
            "its API server is running, but no API server lists the cluster's {}: the steps that \
             depend on them are planned once one does",
            open.join(", ")
        ),
        fatal: false,
    })
}
