//! flannel on every host, masters too: API servers reach what runs in pods, such as webhooks.

mod peers;

use config::cluster::NetworkBackend;

pub(crate) use self::peers::questions;
use super::{Phase, etcd};
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render::flannel;

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let wanted = flannel::network(view.spec);
    if let Some(first) = view.masters().next()
        && view.cluster.etcd.network.as_deref() != Some(&wanted)
    {
        let change = etcd::Change::Put {
            key: flannel::NETWORK_KEY,
            value: wanted,
        };
        let reason = "flannel's configuration in etcd is missing or differs";
        let what = "configure the pod network";
        plan.steps
            .push(etcd::step(phase, &first.host.name, what, reason, change));
    }
    let leases = &view.cluster.etcd.leases;
    for record in &view.moving {
        if !leases
            .iter()
            .flatten()
            .any(|it| it.address == record.address)
        {
            continue;
        }
        let change = etcd::Change::Subnet {
            old: record.address,
        };
        let reason = "flannel would treat its new address as a new host";
        let what = "move its pod subnet to the new address";
        plan.steps
            .push(etcd::step(phase, &record.name, what, reason, change));
    }
    let before = plan.steps.len();
    for seen in &view.hosts {
        plan.components(phase, view, seen);
    }
    // While flannel itself changes, leases are in flux: the next round looks at them.
    let is_settled = !plan.steps[before..].iter().any(changes_flannel);
    if let Some(leases) = leases
        && is_settled
        && view.spec.networks.backend == NetworkBackend::Vxlan
    {
        for (host, reason) in peers::outdated(&view.hosts, leases) {
            let action = Action::Restart(flannel::UNIT);
            let step = Step::new(phase, host, "restart flannel", &reason, action);
            plan.steps.push(step.alone());
        }
    }
    // Only an API server can drain a worker, and the pods stay reachable at the old address until one responds.
    if view.is_api_unknown() && view.workers().count() > 1 {
        for seen in view.workers() {
            let moves = take_move(view, &seen.host.name, plan);
            plan.defer("an API server responds", |plan| plan.steps.extend(moves));
        }
    }
}

/// Removes and returns the steps that move a host's pod network to its new address, so that they can follow its drain.
/// Its pods are unreachable while flannel restarts. If the old address is gone, they already are, and the steps stay.
pub(super) fn take_move(view: &View<'_>, host: &str, plan: &mut Plan) -> Vec<Step> {
    if !view.between_addresses().any(|it| it.name == host) {
        return Vec::new();
    }
    let moves = |step: &mut Step| {
        let moves_subnet = matches!(step.action, Action::Etcd(etcd::Change::Subnet { .. }));
        step.host == host && (moves_subnet || changes_flannel(step))
    };
    plan.steps.extract_if(.., moves).collect()
}

fn changes_flannel(step: &Step) -> bool {
    matches!(&step.action, Action::Component(it, _) if it.name == "flannel")
}
