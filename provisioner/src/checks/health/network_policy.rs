//! Whether a worker's NetworkPolicy rules are up to date.

use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Owner, Problem};
use crate::model::render::network_policy::{NAME, UNIT};
use crate::model::untrusted;

/// A stopped unit and an API outage are reported elsewhere.
pub(crate) fn problem(view: &View<'_>, seen: &Seen<'_>) -> Option<Problem> {
    let output = seen
        .facts
        .commands
        .get(NAME)
        .filter(|_| seen.facts.is_active(UNIT) && view.cluster.nodes.is_some())?;
    (output.status != Some(0)).then(|| {
        let what = format!(
            "NetworkPolicies are out of date, and new pods have no network: {}",
            untrusted::line(&[&*output.stdout, &output.stderr].concat())
        );
        let owner = Owner::tenant_if(what.contains(config::phrases::POLICY_LIMIT));
        Code::NetworkPolicy.problem(what).owned_by(owner)
    })
}

pub(crate) fn notice(view: &View<'_>) -> Option<String> {
    let is_undecided = view.spec.components.nodeguard && view.spec.networks.policies.is_none();
    (is_undecided && !view.stack.network_policy)
        .then(|| "NetworkPolicies are not enforced: set `networks.policies: true`".to_owned())
}
