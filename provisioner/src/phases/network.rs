//! flannel on every host, masters too: API servers reach what runs in pods, such as webhooks.

mod peers;

use config::cluster::NetworkBackend;

pub(crate) use self::peers::questions;
use super::{Phase, etcd};
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render::flannel;

pub(crate) fn plan(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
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
    let changes =
        |step: &Step| matches!(&step.action, Action::Component(it, _) if it.name == "flannel");
    let is_settled = !plan.steps[before..].iter().any(changes);
    if let Some(leases) = leases
        && is_settled
        && view.spec.networks.backend == NetworkBackend::Vxlan
    {
        for (host, reason) in peers::outdated(&view.hosts, leases) {
            let action = Action::Restart(flannel::UNIT);
            let step = Step::new(phase.name, host, "restart flannel", &reason, action);
            plan.steps.push(step.alone());
        }
    }
}
