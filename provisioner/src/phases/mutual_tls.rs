//! Takes a cluster to mutual TLS, or back, by one stage in each round of `apply`. The other phases render the current stage; the
//! last step checks it from the routers and records the next one.

use std::net::SocketAddr;
use std::time::Duration;

use agent::component::{Authority, Shared};
use agent::layout;
use anyhow::{Context as _, Result, bail, ensure};
use config::cluster::{ClusterSpec, Host};
use config::ports::{INGRESS_HTTP, INGRESS_HTTPS};
use registry_client::mutual_tls::{EndpointRoute, ProbeSpec};
use registry_client::types::{Tls, Trust};
use registry_client::{Client, ClientError};
use serde_json::json;

use super::{Phase, record};
use crate::host::edge::throttled;
use crate::host::site::Site;
use crate::model::plan::action::IngressChange;
use crate::model::plan::{Action, ClusterPart, Plan, Step, View, isolation};
use crate::model::render::ingress_certificate::SERVER_NAME;
use crate::model::render::registrar;
use crate::model::stack::mutual_tls::{MutualTls, Stage, announces_ingress};
use crate::model::state::mutual_tls::{RECORD, Router, Routers};
use crate::model::target::Remedy;
use crate::model::untrusted;

/// How long routers may take to follow the workers. A registrar that cannot replace its announcement waits 60 s for it to expire.
const TIMEOUT: Duration = Duration::from_secs(90);
/// How long requests on the old port may take to finish.
const DRAIN: Duration = Duration::from_secs(30);
/// How long kube-proxy may take to lead to an ingress pod that has just become ready.
const GRACE: Duration = Duration::from_secs(5);

impl Routers {
    /// Asks every router in `registry.addresses`.
    pub(crate) fn ask(site: &Site<'_>) -> Self {
        let Some(edge) = site.edge.as_ref().filter(|_| announces_ingress(site.spec)) else {
            return Self::default();
        };
        Self(
            edge.ask_each(async |client| match report(client, site.spec).await {
                Ok(router) => router,
                Err(error) => Router::Unknown(error.to_string()),
            }),
        )
    }
}

async fn report(client: &Client, spec: &ClusterSpec) -> Result<Router, ClientError> {
    let ca = throttled(async || client.client_ca(&spec.name).await)
        .await?
        .certificate;
    let mut routes = Vec::new();
    for worker in workers(spec) {
        routes.extend(
            throttled(async || client.routes_to(worker.address).await)
                .await?
                .routes,
        );
    }
    Ok(Router::Ready { ca, routes })
}

fn workers(spec: &ClusterSpec) -> impl Iterator<Item = &Host> {
    spec.hosts()
        .filter(|(role, _)| role.is_worker())
        .map(|(_, host)| host)
}

/// Records the current stage on every master, before any registrar announces it.
pub(super) fn plan_record(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    let decision = &cluster.mutual_tls;
    if decision.recorded.is_none() && decision.now.stage == Stage::Off {
        return;
    }
    let component = record::component(
        "mutual-tls-record",
        RECORD.to_owned(),
        &json!(decision.now).to_string(),
    );
    for seen in view.masters() {
        plan.component(phase, view, seen, component.clone());
    }
}

/// The workers that should have an ingress.
pub(crate) fn serving<'a>(view: &View<'a>) -> Vec<&'a Host> {
    let serves = |host: &&Host| {
        view.cluster
            .node(&host.name)
            .is_none_or(|it| it.ready && !it.vacated)
    };
    view.workers().map(|it| it.host).filter(serves).collect()
}

/// Catches a mistyped address of a router behind NAT, which preflight cannot.
pub(super) fn plan_probe(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    if let Some(master) = view.masters().next()
        && cluster.mutual_tls.now.stage.is_announced()
        && !view.is_api_unknown()
        && !isolation::removed_routers(view).is_empty()
    {
        let workers = serving(view).into_iter().map(|it| it.name.clone());
        let action = Action::Ingress(IngressChange::Probe(workers.collect()));
        let (what, reason) = (
            "check that the routers still reach the workers",
            "an address has left `routers`",
        );
        plan.steps
            .push(Step::new(phase, &master.host.name, what, reason, action).alone());
    }
}

/// Runs [`IngressChange::Probe`].
pub(super) fn probe(site: &Site<'_>, master: &str, names: &[String]) -> Result<()> {
    let workers =
        workers(site.spec).filter(|it| names.contains(&it.name) && !site.is_skipped(&it.name));
    let problems = still_unreachable(site, master, &Routers::ask(site), &Vec::from_iter(workers))?;
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    Ok(())
}

pub(super) fn plan_advance(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    let now = &cluster.mutual_tls.now;
    let (Some(stage), Some(master)) = (cluster.mutual_tls.next, view.masters().next()) else {
        return;
    };
    if view.is_api_unknown() || view.hosts.len() < view.spec.hosts().count() {
        return;
    }
    let (what, reason) = match stage {
        Stage::Off => (
            "wait until the routers use plain HTTP",
            "the mutual TLS listener is removed next",
        ),
        Stage::Listening => (
            "wait until the routers use plain HTTP",
            "port 31390 changes from passthrough to mutual TLS next",
        ),
        Stage::Announced => (
            "check that the routers reach every worker by mutual TLS",
            "the route moves to port 31390 next, and then port 31380 closes to the routers",
        ),
        Stage::Enforced => (
            "wait until the routers use mutual TLS",
            "port 31380 closes to them next",
        ),
    };
    let action = Action::Ingress(IngressChange::Advance(
        now.stage,
        MutualTls {
            stage,
            ..now.clone()
        },
    ));
    plan.steps
        .push(Step::new(phase, &master.host.name, what, reason, action).alone());
}

/// Records the next stage, once it can break no request.
///
/// # Errors
/// A worker was skipped, or the routers are not ready for it.
pub(super) fn advance(site: &Site<'_>, master: &str, from: Stage, to: &MutualTls) -> Result<()> {
    let workers: Vec<&Host> = workers(site.spec).collect();
    if let Some(worker) = workers.iter().find(|it| site.is_skipped(&it.name)) {
        bail!("{} was skipped, so the route stays as it is", worker.name);
    }
    let problems = site.poll(master, "the routers", TIMEOUT).remaining(|| {
        let routers = Routers::ask(site);
        let mut problems = match to.stage {
            Stage::Announced => unreachable(site, master, &routers, &workers)?,
            _ => lagging(site.spec, &routers, from),
        };
        if to.stage > from {
            problems.extend(routers.doubt(site.spec));
        }
        Ok(problems)
    })?;
    ensure!(problems.is_empty(), "{}", problems.join("; "));
    if to.stage != Stage::Announced {
        drain(
            site,
            &workers,
            if from.is_announced() {
                INGRESS_HTTP
            } else {
                INGRESS_HTTPS
            },
        )?;
    }
    site.masters()
        .try_for_each(|it| record::write(site, it, RECORD.to_owned(), &json!(to).to_string()))
}

/// One message for each worker that a router does not use as this stage has it.
fn lagging(spec: &ClusterSpec, routers: &Routers, stage: Stage) -> Vec<String> {
    let mut problems = Vec::new();
    for worker in workers(spec) {
        let wanted = EndpointRoute {
            host: registrar::apps_pattern(spec),
            endpoint: SocketAddr::new(worker.address, stage.port(spec)),
            client_certificate: stage.is_announced(),
        };
        for (url, _) in routers
            .ready()
            .filter(|(_, routes)| !routes.contains(&wanted))
        {
            problems.push(format!(
                "the router at {url} does not route {} to {}: check that no route file overrides it, and see `journalctl -u {}` on {}",
                wanted.host, wanted.endpoint, registrar::UNIT, worker.name
            ));
        }
    }
    problems
}

/// Like [`unreachable()`], after a grace period.
pub(crate) fn still_unreachable(
    site: &Site<'_>,
    master: &str,
    routers: &Routers,
    workers: &[&Host],
) -> Result<Vec<String>> {
    site.poll(master, "the routers to reach the workers", GRACE)
        .remaining(|| unreachable(site, master, routers, workers))
}

/// Has each router that is ready try these workers by mutual TLS. Returns one message for each failure.
///
/// # Errors
/// The cluster's CA cannot be read from the master.
fn unreachable(
    site: &Site<'_>,
    master: &str,
    routers: &Routers,
    workers: &[&Host],
) -> Result<Vec<String>> {
    let edge = site
        .edge
        .as_ref()
        .context("cluster.yaml has no `registry` section")?;
    let ca = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
    let tls = Tls {
        server_name: SERVER_NAME.to_owned(),
        trust: Trust::CaPem(site.run(master, &["cat", ca], "")?),
        client_certificate: true,
    };
    let mut problems = Vec::new();
    for worker in workers {
        let probe = ProbeSpec {
            tenant: site.spec.name.clone(),
            endpoint: SocketAddr::new(worker.address, INGRESS_HTTPS),
            tls: tls.clone(),
        };
        let errors = edge.ask_each(async |client| {
            routers
                .ready()
                .find(|(url, _)| *url == client.address().to_string())?;
            throttled(async || client.probe(&probe).await)
                .await
                .map_or_else(|error| Some(error.to_string()), |it| it.error)
        });
        problems.extend(errors.into_iter().filter_map(|(url, error)| {
            let (name, error) = (&worker.name, untrusted::line(&error?));
            Some(format!(
                "the router at {url} cannot reach {name} by mutual TLS ({error}): check that `routers` lists its address and \
                 that firewalls pass TCP {INGRESS_HTTPS}, and {}", site.advise(Remedy::Apply)
            ))
        }));
    }
    Ok(problems)
}

/// Waits until no worker has a connection to a NodePort. A kernel that does not list its connections gets the whole time.
fn drain(site: &Site<'_>, workers: &[&Host], port: u16) -> Result<()> {
    let pattern = format!("ESTABLISHED [^ ]* [^ ]* [^ ]* dport={port} ");
    let line = ["grep", "-q", &pattern, "/proc/net/nf_conntrack"].map(str::to_owned);
    let is_idle = |worker: &&Host| {
        site.try_run(&worker.name, line.to_vec(), "", 10)
            .is_ok_and(|it| it.status == Some(1))
    };
    let what = format!("the connections to port {port} to close");
    site.poll(&site.spec.name, &what, DRAIN)
        .until(|| Ok(workers.iter().all(is_idle)))
        .map(drop)
}
