//! What the reachable hosts still learn while another host blocks `apply`: routers, nodes and WireGuard keys. Pure.
//!
//! No host joins or moves, no unit restarts, and WireGuard stays at each host's own stage.

use agent::component::Component;
use agent::isolation::Isolation;

use super::{Phase, record, wireguard};
use crate::model::plan::action::WireGuardChange;
use crate::model::plan::{Action, Plan, Seen, Step, View, isolation};
use crate::model::render::{self, Peer, nodeguard};
use crate::model::state::isolation::{peers, tunnel};
use crate::model::state::records;

/// Empty if no master has the list of hosts, or the cluster file may be wrong about the peers.
pub(crate) fn plan(phase: Phase, view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    if is_file_plausible(view) {
        let mut members = view.clone();
        members.peers.retain(|it| stays(view, it));
        plan.despite_skip(|plan| plan_hosts(phase, &members, plan));
    }
    plan
}

fn is_file_plausible(view: &View<'_>) -> bool {
    view.spec.components.nodeguard
        && record::changed(view).is_empty()
        && records::confused(view.spec, &view.cluster.records).is_empty()
        && isolation::blocked_routers(view).is_empty()
        && view
            .leaving
            .iter()
            .all(|it| view.confirmed(it).is_some() || view.abandoned.contains(&it.name))
}

/// A removed worker serves until it is drained, unless it is abandoned. A removed master may still count for etcd's quorum.
fn stays(view: &View<'_>, peer: &Peer) -> bool {
    let is_member = records::remembered(&view.cluster.records)
        .any(|it| it.name == peer.name && it.address == peer.address);
    let is_leaving = !peer.role.is_master() && view.leaving.iter().any(|it| it.name == peer.name);
    let mut admitted = view
        .masters()
        .filter_map(|it| peers(it.facts))
        .flat_map(|it| it.nodes);
    let is_gone = is_leaving
        && (view.abandoned.contains(&peer.name) || !admitted.any(|it| it.name == peer.name));
    is_member && !is_gone
}

fn plan_hosts(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let known = wireguard::known_keys(view);
    for seen in view
        .inspected()
        .filter(|it| record::is_member(view, &it.host.name))
    {
        if seen.facts.runs_own(nodeguard::UNIT) {
            plan.component(phase, view, seen, nodeguard::peer_list(&view.context(seen)));
        }
        let Some(component) = tunnel_peers(view, seen) else {
            continue;
        };
        plan.component(phase, view, seen, component);
        if wireguard::lacks_keys(seen, &known) {
            let action = Action::WireGuard(WireGuardChange::Keys {
                known: known.clone(),
                new: Vec::new(),
            });
            let (what, reason) = ("distribute public keys", "a host's key is new");
            plan.steps
                .push(Step::new(phase, &seen.host.name, what, reason, action));
        }
    }
}

fn tunnel_peers(view: &View<'_>, seen: &Seen<'_>) -> Option<Component> {
    let mut context = view.context(seen);
    context.isolation = Isolation {
        stage: tunnel(seen.facts)?.stage,
        ..isolation::current(view)?
    };
    let Component {
        mut files, ready, ..
    } = render::wireguard::component(&context)?;
    files.retain(|it| it.live);
    Some(Component {
        files,
        ready,
        ..render::empty("WireGuard peer list")
    })
}
