//! Container runtime, the way to the masters, kubelet and kube-proxy: on newcomers all at once, where pods run already in turn.

use std::collections::BTreeMap;

use agent::call::Call;
use agent::storage::jobs::Job;

use super::Phase;
use super::{network, network_policy, nodes};
use crate::model::plan::{Action, Change, ClusterPart, Plan, Seen, Step, View, difference};
use crate::model::render::{images, ingress_certificate};
use crate::model::stack::Stack;
use crate::model::state::INVENTORY;
use crate::model::state::nodes::Node;

/// What a worker is asked: which of the bundle's images its runtime has, its volumes, and whether the ingress has its certificate.
pub(crate) fn questions(stack: &Stack) -> BTreeMap<String, Call> {
    [
        ("images", images::list(stack)),
        (INVENTORY, Job::List.command()),
        (ingress_certificate::NAME, ingress_certificate::check()),
    ]
    .map(|(name, line)| (name.to_owned(), Call::Command(line)))
    .into()
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    network_policy::plan(phase, view, cluster, plan);
    plan_hosts(phase, view, cluster, plan);
    network_policy::announce(view, plan);
}

fn plan_hosts(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    nodes::plan_unlisted(phase, view, cluster, plan);
    let node = |seen: &&Seen<'_>| {
        let node = view.cluster.node(&seen.host.name);
        node.filter(|it| it.ready || it.vacated)
    };
    for seen in view.workers().filter(|it| node(it).is_none()) {
        plan_repairs(phase, view, seen, plan);
        plan.components(phase, view, seen);
    }
    nodes::plan_ready(phase, view, plan);
    nodes::plan_labels(phase, view, plan);
    let takes_pods = |seen: &&Seen<'_>| node(seen).is_some_and(|it| it.vacated || !it.cordoned);
    let mut turns = 0;
    // A worker that an interrupted run left drained returns first, because the next drain needs its room.
    let mut workers = Vec::from_iter(view.workers());
    workers.sort_by_key(|seen| !node(seen).is_some_and(|node| node.vacated && node.is_up));
    for seen in workers {
        let Some(node) = node(&seen) else { continue };
        plan_repairs(phase, view, seen, plan);
        let mut first = plan.steps.len();
        plan.components(phase, view, seen);
        let restarts = plan.steps[first..].iter().any(nodes::restarts_kubelet);
        let changes_runtime = plan.steps[first..].iter().any(restarts_runtime);
        if !restarts && !changes_runtime && !node.vacated {
            continue;
        }
        let host = &seen.host.name;
        let others = view
            .workers()
            .filter(takes_pods)
            .any(|it| it.host.name != *host);
        let reason = reason_to_leave(view, seen, node).filter(|_| others && restarts);
        let is_drained = reason.is_some() || node.vacated;
        if is_drained {
            let moves = network::take_move(view, host, plan);
            first -= moves.len();
            let moves = moves.into_iter().map(|step| step.moved_to(phase));
            plan.steps.splice(first..first, moves);
        }
        if let Some(reason) = reason.filter(|_| !node.vacated) {
            let leaves = nodes::leaving_step(phase, view, host, reason);
            plan.steps.insert(first, leaves);
        }
        if is_drained {
            plan.steps.push(nodes::return_step(phase, host));
        } else if restarts {
            let (what, reason) = (
                "wait until its pods are ready",
                "a restarted kubelet probes them again",
            );
            let action = Action::Node(nodes::Change::Settle);
            plan.steps
                .push(Step::new(phase, host, what, reason, action));
        }
        let at_once = view.spec.eviction.batch_size(view.spec.workers.len());
        let turn = 1 + turns / at_once;
        // One worker proves a new runtime before any other gets it.
        turns += if changes_runtime && turns == 0 {
            at_once
        } else {
            1
        };
        for step in &mut plan.steps[first..] {
            step.turn = turn;
        }
    }
}

/// Restores what components' commands made: the runtime's pinned images, and the ingress's copy of its certificate. While a
/// component's files change, its own step does that.
fn plan_repairs(phase: Phase, view: &View<'_>, seen: &Seen<'_>, plan: &mut Plan) {
    let context = view.context(seen);
    let images = seen
        .facts
        .answer("images")
        .and_then(|it| images::repair(&context, it));
    let faults = seen
        .facts
        .answer(ingress_certificate::NAME)
        .filter(|it| !it.is_empty());
    let certificate = faults.and_then(|_| {
        let mut components = phase.components(&context).into_iter();
        let component = components.find(|it| it.name == ingress_certificate::NAME)?;
        Some((
            component,
            "the controller's copy is missing or damaged".to_owned(),
        ))
    });
    for (repair, reason) in images.into_iter().chain(certificate) {
        if difference::of(&repair, seen.facts, &view.known).is_none() {
            let what = format!("repair {}", repair.name);
            let action = Action::Component(Box::new(repair), Change::default());
            plan.steps
                .push(Step::new(phase, &seen.host.name, what, &reason, action));
        }
    }
}

/// Why pods do not just wait for the new kubelet. Between minor releases they have to begin anew (Kubernetes' documentation,
/// "Upgrading kubeadm clusters").
fn reason_to_leave(view: &View<'_>, seen: &Seen<'_>, node: &Node) -> Option<&'static str> {
    let to = view.spec.version;
    let is_older = node
        .version
        .is_some_and(|it| (it.major, it.minor) != (to.major, to.minor));
    let moves = view.moving.iter().any(|it| it.name == seen.host.name);
    if is_older {
        Some("kubelet changes to another minor version")
    } else {
        moves.then_some("its address changes")
    }
}

/// Its step ends only when the runtime has started a container.
fn restarts_runtime(step: &Step) -> bool {
    matches!(&step.action, Action::Component(component, change) if ["containerd", "docker"].contains(&component.name) && change.restart)
}
