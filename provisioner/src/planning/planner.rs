//! The facts that the phases need, and the plan that they make together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use agent::component::Shared;
use agent::facts::Query;
use agent::layout;

use crate::model::plan::view::wanted_items;
use crate::model::plan::{ClusterPart, Phase, Plan, View, ViewPart, isolation};
use crate::model::render::{self, Context, backup, nodeguard, registrar};
use crate::model::state;
use crate::phases::{
    addons, authorities, bundle, control_plane, etcd, guard, network, network_policy, nodes,
    packages, pod_security, record, registry, sizes, wireguard, workers,
};
use crate::planning::preflight;
use crate::platform::model::PlatformPart;

/// The plan for what is seen.
#[must_use]
pub(crate) fn plan(view: &View<'_>) -> Plan {
    match &view.part {
        ViewPart::Cluster(cluster) => plan_cluster(view, cluster),
        ViewPart::Platform(platform) => {
            crate::platform::phases::plan(view, PlatformPart::of(&**platform))
        }
    }
}

fn plan_cluster(view: &View<'_>, cluster: &ClusterPart) -> Plan {
    let is_api_unknown = view.is_api_unknown();
    let mut plan = Plan {
        is_partial: is_api_unknown || etcd::is_asleep(view),
        ..Plan::default()
    };
    let mut awaits_wireguard = false;
    for &phase in Phase::OF_CLUSTER {
        if awaits_wireguard {
            plan.defer("WireGuard is switched", |plan| {
                plan_phase(phase, view, cluster, plan)
            });
            continue;
        }
        // Its stages come first: they may be what makes the hosts reach each other again.
        awaits_wireguard = phase == Phase::WireGuard && isolation::is_between_stages(view);
        plan.is_partial |= awaits_wireguard;
        if is_api_unknown && phase.needs_api_server() {
            plan.defer("an API server responds", |plan| {
                plan_phase(phase, view, cluster, plan)
            });
            continue;
        }
        plan_phase(phase, view, cluster, &mut plan);
        // What etcd's members know decides everything else. They are woken first, and then looked at again.
        if phase == Phase::Etcd && etcd::is_asleep(view) {
            break;
        }
    }
    etcd::plan_snapshot(view, &mut plan);
    plan
}

/// Adds the steps of one phase of a cluster.
fn plan_phase(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    pod_security::plan(phase, view, cluster, plan);
    match phase {
        Phase::Inventory => record::plan_arrivals(phase, view, plan),
        Phase::Packages => packages::plan(phase, view, plan),
        Phase::Bundle => bundle::plan(phase, view, plan),
        Phase::NodeGuard => guard::plan_arrivals(phase, view, plan),
        Phase::WireGuard => wireguard::plan(phase, view, plan),
        Phase::Pki => authorities::plan(phase, view, plan),
        Phase::Etcd => etcd::plan(phase, view, plan),
        Phase::Network => network::plan(phase, view, plan),
        Phase::ControlPlane => control_plane::plan(phase, view, plan),
        Phase::Workers => workers::plan(phase, view, cluster, plan),
        Phase::AddOns => addons::plan(phase, view, cluster, plan),
        Phase::Mesh => crate::installers::plan(phase, view, cluster, plan),
        Phase::Registry => registry::plan(phase, view, cluster, plan),
        Phase::Resize => sizes::plan(phase, view, cluster, plan),
        Phase::HostRemoval => nodes::plan_departures(phase, view, cluster, plan),
        Phase::Cleanup => guard::plan_departures(phase, view, plan),
        Phase::Volumes => crate::volumes::phases::conversion::plan(phase, view, plan),
        // These phases are not part of a cluster's `apply`.
        Phase::Setup
        | Phase::Store
        | Phase::Routers
        | Phase::Broker
        | Phase::Backups
        | Phase::Secrets
        | Phase::Clusters
        | Phase::Maintenance => {}
    }
}

/// What may run of the guards' phase while a host blocks the [`plan`].
pub(crate) fn peer_lists(view: &View<'_>) -> Plan {
    crate::phases::peer_lists::plan(Phase::NodeGuard, view)
}

impl Plan {
    /// The same with its deferred steps in their phases, for display.
    #[must_use]
    pub fn with_deferred(mut self) -> Self {
        self.steps.append(&mut self.deferred);
        self.steps.sort_by_key(|step| step.phase_id.position());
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
        agent::backup_copy::UNIT,
        render::renewal::unit(context.role),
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
