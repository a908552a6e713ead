//! A cluster's status and a router's traffic, as the broker reads them. Pure.

use std::collections::BTreeMap;

use broker::driver::{Report, Target};
use broker::model::access_log::{LogPage, LogQuery, RouterLog};
use broker::model::clock::Millis;
use broker::model::record::{Domain, Drift};
use broker::model::traffic::{Counts, Reading};
use config::cluster::ClusterSpec;
use config::roles::Role;
use registry_client::access_log::{AccessLogQuery, HostRequests, RecentRequest, RecentRequests};
use registry_client::traffic::{RouterTraffic, TenantTraffic};
use tenant_api::{HostTraffic, LoggedRequest};

use crate::model::problem::{Code, Owner};
use crate::operations::{Preview, Status};

/// `files`: the target's cluster file, and its previous one. `for_tenant` has the fields that the status lacks.
pub(super) fn of<'a>(
    status: &Status,
    target: &'a Target,
    files: impl Iterator<Item = &'a ClusterSpec>,
    mut for_tenant: Report,
) -> Report {
    // An abandoned node may be in no list any more. The broker names nodes after their role.
    let role = |name: &str| {
        if name.starts_with(Role::Master.as_str()) {
            Role::Master
        } else {
            Role::Worker
        }
    };
    let mut nodes = BTreeMap::from_iter(target.abandon.iter().map(|it| (it, role(it))));
    nodes.extend(
        files
            .flat_map(ClusterSpec::hosts)
            .map(|(role, it)| (&it.name, role)),
    );
    let cluster = &status.cluster;
    let down = |wanted: Role| {
        let down = nodes
            .iter()
            .filter(|(name, role)| **role == wanted && cluster.is_up(wanted, name) == Some(false));
        down.map(|(&name, _)| name.clone()).collect()
    };
    let claims = nodes.iter().map(|(&name, &role)| {
        let mut claims = cluster.bound_claims(role, name)?;
        claims.extend(
            status
                .volumes
                .unlisted
                .get(name)
                .into_iter()
                .flatten()
                .cloned(),
        );
        Some((name.clone(), claims))
    });

    let blockers = status.pending.as_ref().map_or(&[][..], |it| &it.blockers);
    let of_operator = status
        .problems
        .iter()
        .filter(|it| it.owner == Owner::Operator);
    let mut problems = Vec::from_iter(of_operator.map(|it| (it.code, it.to_string())));
    for router in &status.routers.unreachable {
        problems.push((Code::Router, format!("routers: {router}")));
    }
    for blocker in blockers {
        problems.push((blocker.code, format!("cannot be repaired: {blocker}")));
    }
    let of_domains = status.problems.iter().filter(|it| it.code == Code::Domain);
    if let Some(applications) = &mut for_tenant.applications {
        applications.volumes = status.volumes.usage();
    }

    Report {
        codes: problems.iter().map(|(code, _)| code.name()).collect(),
        problems: problems.into_iter().map(|(_, line)| line).collect(),
        domain_problems: of_domains.map(ToString::to_string).collect(),
        domains: status
            .domains
            .iter()
            .map(|it| Domain {
                name: it.name.clone(),
                problem: it.problem.clone(),
                missing_records: it.missing_records.clone(),
            })
            .collect(),
        tenant_problems: status.tenant_problems.clone(),
        certificate_days: status.certificate_days(),
        workers_down: cluster.nodes.is_some().then(|| down(Role::Worker)),
        masters_down: down(Role::Master),
        unreachable: status.unreachable.clone(),
        claims: claims
            .filter(|it| it.as_ref().is_none_or(|it| !it.1.is_empty()))
            .collect(),
        images: status.volumes.images(),
        disk_shortfalls: status.volumes.shortfalls.clone(),
        portable: status.volumes.portable.clone(),
        rollbacks: status
            .volumes
            .rollbacks
            .iter()
            .map(|(node, it)| (node.clone(), rollbacks(it)))
            .collect(),
        separable: status.volumes.separable.clone(),
        protected: status.volumes.protected.clone(),
        without_room: status.volumes.without_room.clone(),
        volume_notices: status.volumes.notices.clone(),
        systems: status
            .hosts
            .iter()
            .filter_map(|it| Some((it.name.clone(), it.system.clone()?)))
            .collect(),
        components: status.components.clone(),
        is_blocked: !blockers.is_empty(),
        drift: status.pending.as_ref().map_or(Drift::None, drift),
        ..for_tenant
    }
}

/// A cluster is a tenant of the routers.
pub(super) fn reading((router, traffic): (String, Option<RouterTraffic>)) -> Reading {
    let counts = |it: TenantTraffic| {
        let counts = Counts {
            requests: it.requests,
            client_errors: it.client_errors,
            server_errors: it.server_errors,
            latency_microseconds: it.latency_microseconds,
            latency_buckets: it.latency_buckets.try_into().unwrap_or_default(),
        };
        (it.tenant, counts)
    };
    Reading {
        router,
        clusters: traffic.map(|it| it.tenants.into_iter().map(counts).collect()),
    }
}

pub(super) fn log_filter(query: &LogQuery, router: &str) -> AccessLogQuery {
    AccessLogQuery {
        after: query.cursor.position(router),
        host: query.host.clone(),
        min_status: Some(*query.statuses.start()),
        max_status: Some(*query.statuses.end()),
        limit: query.limit.try_into().ok(),
    }
}

pub(super) fn router_log((router, response): (String, Option<RecentRequests>)) -> RouterLog {
    let request = |it: RecentRequest| LoggedRequest {
        time: it.time,
        client: it.client,
        method: it.method,
        host: it.host,
        path: it.path,
        status: it.status,
        response_bytes: it.response_bytes,
        duration_microseconds: it.duration_microseconds,
        user_agent: it.user_agent,
        reason: it.reason,
        explanation: None,
    };
    let host = |it: HostRequests| HostTraffic {
        host: it.host,
        requests: it.requests,
        client_errors: it.client_errors,
        server_errors: it.server_errors,
    };
    let page = response.map(|it| LogPage {
        requests: it.requests.into_iter().map(request).collect(),
        position: it.position,
        skipped: it.skipped,
        hosts: it.hosts.into_iter().map(host).collect(),
    });
    RouterLog { router, page }
}

/// A time that cannot be read counts as long ago.
pub(super) fn rollbacks(claims: &[(String, String)]) -> BTreeMap<String, Millis> {
    claims
        .iter()
        .map(|(claim, taken)| (claim.clone(), super::millis(taken).unwrap_or_default()))
        .collect()
}

fn drift(pending: &Preview) -> Drift {
    let runs = !pending.is_blocked;
    let has_harmless = pending.defragments || runs && !pending.plan.harmless_part().is_empty();
    match (has_harmless, runs && pending.plan.is_destructive()) {
        (false, false) => Drift::None,
        (true, false) => Drift::Harmless,
        (false, true) => Drift::Destructive,
        (true, true) => Drift::Mixed,
    }
}
