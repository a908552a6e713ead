//! The order of the phases, the facts that they need, and the plan that they make together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use agent::component::Shared;
use agent::facts::Query;
use agent::layout;

use crate::model::plan::view::wanted_items;
use crate::model::plan::{Phase, Plan, View, isolation};
use crate::model::render::{self, Context, backup, nodeguard, registrar};
use crate::model::state;
use crate::phases::{
    CLOSING, addons, authorities, bundle, control_plane, etcd, guard, network, network_policy,
    nodes, record, registry, sizes, wireguard, workers,
};
use crate::planning::preflight;

/// Phases that are planned from the cluster's nodes and objects, and wait while those are unknown. So do those of add-ons.
const NEED_THE_API: [&str; 5] = ["workers", "add-ons", "sizes", "departures", CLOSING];

/// The phases before those of add-ons, in their order.
#[rustfmt::skip]
const BEFORE_ADD_ONS: &[Phase] = &[
    Phase { name: "record", about: "record the cluster's identity on each host, and the host list on the masters", parts: &[], plan: record::plan_arrivals },
    Phase { name: "bundle", about: "upload binaries and images to the hosts", parts: &[], plan: bundle::plan },
    Phase { name: "guard", about: "allow new hosts in the existing node guards, then install theirs", parts: &["nodeguard"], plan: guard::plan_arrivals },
    Phase { name: "wireguard", about: "encrypt the traffic between the hosts", parts: &[], plan: wireguard::plan },
    Phase { name: "authorities", about: "distribute the CAs and keys to the masters", parts: &[], plan: authorities::plan },
    Phase { name: "etcd", about: "add and update members, one at a time", parts: &["etcd"], plan: etcd::plan },
    Phase { name: "network", about: "set up the pod network with flannel", parts: &["masters-etcd", "flannel"], plan: network::plan },
    Phase { name: "control plane", about: "API server, controller manager and scheduler, one master at a time", parts: &["egress-proxy", "oidc-relay", "kube-apiserver", "admin", "kube-controller-manager", "kube-scheduler", "ingress-guard", "backup"], plan: control_plane::plan },
    Phase { name: "workers", about: "container runtime, kubelet and kube-proxy", parts: &["containerd", "docker", "images", "volumes", "masters", "ingress-certificate", "network-policy", "kubelet", "kube-proxy", "storage"], plan: workers::plan },
    Phase { name: "add-ons", about: "cluster DNS and the ingress controller", parts: &["gateway"], plan: addons::plan },
];

/// The phases after them.
#[rustfmt::skip]
const AFTER_ADD_ONS: &[Phase] = &[
    Phase { name: "registry", about: "lease the cluster's names and announce its routes", parts: &["tcp-relay", "load-balancer", "registrar"], plan: registry::plan },
    Phase { name: "sizes", about: "resize hosts, one at a time", parts: &[], plan: sizes::plan },
    Phase { name: "departures", about: "drain, remove and reset hosts that are no longer in the cluster file", parts: &[], plan: nodes::plan_departures },
    Phase { name: CLOSING, about: "delete removed hosts from the node guards, the route registry and the host list", parts: &["nodeguard"], plan: guard::plan_departures },
];

/// All phases, in their order.
pub(crate) fn phases() -> impl Iterator<Item = &'static Phase> {
    let of_addons = crate::installers::ALL.iter().map(|it| &it.phase);
    BEFORE_ADD_ONS.iter().chain(of_addons).chain(AFTER_ADD_ONS)
}

fn needs_the_api(phase: &Phase) -> bool {
    NEED_THE_API.contains(&phase.name)
        || crate::installers::ALL
            .iter()
            .any(|it| it.phase.name == phase.name)
}

/// The plan for what is seen.
#[must_use]
pub(crate) fn plan(view: &View<'_>) -> Plan {
    if view.platform.is_some() {
        return crate::phases::platform::plan(view);
    }
    let is_api_unknown = view.is_api_unknown();
    let mut plan = Plan {
        is_partial: is_api_unknown || etcd::is_asleep(view),
        ..Plan::default()
    };
    let mut awaits_wireguard = false;
    for phase in phases() {
        if awaits_wireguard {
            plan.defer("WireGuard is switched", |plan| {
                (phase.plan)(phase, view, plan)
            });
            continue;
        }
        // Its stages come first: they may be what makes the hosts reach each other again.
        awaits_wireguard = phase.name == "wireguard" && isolation::is_between_stages(view);
        plan.is_partial |= awaits_wireguard;
        if is_api_unknown && needs_the_api(phase) {
            plan.defer("an API server responds", |plan| {
                (phase.plan)(phase, view, plan)
            });
            continue;
        }
        (phase.plan)(phase, view, &mut plan);
        // What etcd's members know decides everything else. They are woken first, and then looked at again.
        if phase.name == "etcd" && etcd::is_asleep(view) {
            break;
        }
    }
    etcd::plan_snapshot(view, &Vec::from_iter(phases()), &mut plan);
    plan
}

/// What may run of the guards' phase while a host blocks the [`plan`].
pub(crate) fn peer_lists(view: &View<'_>) -> Plan {
    let phase = phases().find(|it| it.name == "guard");
    crate::phases::peer_lists::plan(phase.expect("it is listed above"), view)
}

impl Plan {
    /// The same with its deferred steps in their phases, for display.
    #[must_use]
    pub fn with_deferred(mut self) -> Self {
        self.steps.append(&mut self.deferred);
        self.steps
            .sort_by_key(|step| phases().position(|it| it.name == step.phase));
        self
    }
}

/// Everything that a plan wants to know of a host.
#[must_use]
pub(crate) fn query(context: &Context<'_>, items: &BTreeMap<String, String>) -> Query {
    let components = render::components(context);
    let mut files = BTreeSet::new();
    let mut query = Query::default();
    for component in &components {
        files.insert(layout::unfinished(component.name));
        for file in &component.files {
            files.insert(file.path.clone());
        }
        query
            .certificates
            .extend(component.certificates.iter().map(|it| it.stem.clone()));
        query.units.extend(component.unit.map(str::to_owned));
        let sysctls = component.sysctls.iter();
        query
            .sysctls
            .extend(sysctls.map(|&(name, _)| name.to_owned()));
    }
    // They may be there from when the file asked for them.
    for unit in [
        backup::TIMER,
        nodeguard::UNIT,
        registrar::UNIT,
        render::network_policy::UNIT,
        agent::oidc::UNIT,
    ]
    .map(str::to_owned)
    {
        if !query.units.contains(&unit) {
            query.units.push(unit);
        }
    }
    files.extend(
        wanted_items(&components)
            .filter_map(|item| items.get(item))
            .map(|it| layout::item(it)),
    );
    files.extend(registry::PATHS.map(str::to_owned));
    files.insert(sizes::path());
    query.sysctls.push(render::wireguard::ARP_FILTER.to_owned());
    query.commands.extend(state::isolation::queries());
    query.commands.extend(network::questions());
    query.commands.extend(network_policy::queries(context));
    if context.role.is_worker() {
        query.commands.extend(workers::questions(context.stack));
    }
    if context.role.is_master() {
        files.extend(Shared::ALL.iter().map(|it| layout::shared(*it).to_owned()));
        files.extend(etcd::PATHS.map(str::to_owned));
        let kinds = render::addons::kinds(context.spec, context.stack);
        query.commands.extend(state::queries(&kinds));
        query
            .commands
            .extend(state::addons::gateway_query(context.spec));
        query.commands.extend(etcd::data::questions());
        for addon in crate::installers::enabled(context.spec, context.stack) {
            query.commands.extend((addon.queries)());
        }
    }
    query.setup = Some(preflight::setup_query(&components));
    query.files = files.into_iter().collect();
    query
}
