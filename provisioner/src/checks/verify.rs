//! Proves that a live cluster works: it runs a test application, checks it from inside and through the router, and removes it.

pub(crate) mod edge_host;
mod fixture;
mod guard;
mod image;
mod inside;
mod neighbour;
mod objects;
mod outside;
pub(crate) mod reach;
mod router;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow};
use config::cluster::EdgeRoute;
use serde::Serialize;

use self::fixture::Fixture;
pub(crate) use self::router::Router;
use crate::host::site::{self, Site};
use crate::model::render::addons::metrics_server;
use crate::model::render::ingress::serves_grpc;
use crate::model::render::registrar::api_name;
use crate::model::stack::Stack;
use crate::model::untrusted;

/// How long a check is repeated: Services, DNS and the ingress learn of new pods a moment later.
const SETTLE: Duration = Duration::from_secs(15);

/// The result of one check.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// What was checked: `pod-network`.
    pub name: &'static str,
    /// How it went.
    pub result: Outcome,
    /// What was shown, why it was skipped, or the likely cause of the failure.
    pub detail: String,
}

/// How a check went.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It works.
    Passed,
    /// It does not work.
    Failed,
    /// The cluster does not have it.
    Skipped,
}

/// A check: its name, why it does not apply if it does not, and what runs it.
type Entry<'a> = (
    &'static str,
    Option<&'static str>,
    &'a (dyn Fn(&Fixture<'_>) -> Result<String> + Sync),
);

/// Runs all checks. `unreachable` has the reason for each host that SSH did not reach; the others must be locked.
#[must_use]
pub(crate) fn run(
    site: &Site<'_>,
    stack: &Stack,
    router: &Router,
    unreachable: &BTreeMap<String, String>,
) -> Vec<Check> {
    let mut checks = vec![Check::of("hosts", hosts(site, unreachable))];
    match Fixture::new(site, stack) {
        Ok(mut fixture) => {
            let started = fixture.start();
            checks.push(Check::of("pods", started));
            if !fixture.pods.is_empty() {
                match fixture
                    .passthrough_cas()
                    .and_then(|it| router.trusting(&it))
                {
                    Ok(router) => checks.extend(of_application(&fixture, &router)),
                    Err(error) => checks.push(Check::of("passthrough", Err(error))),
                }
            }
            checks.push(Check::of("cleanup", fixture.remove()));
        }
        Err(error) => checks.push(Check::of("pods", Err(error))),
    }
    checks
}

fn of_application(fixture: &Fixture<'_>, router: &Router) -> Vec<Check> {
    let components = fixture.site.spec.components;
    let no_ingress = fixture
        .stack
        .ingress
        .is_empty()
        .then_some("`components.ingress` is off");
    let spec = fixture.site.spec;
    let is_denied =
        |route: &EdgeRoute, host: &str| route.restricts_clients() && router.is_denied(host);
    let no_api = is_denied(&spec.edge.api, &api_name(spec))
        .then_some("this machine is not in `edge.api.allow`, or is in `deny`");
    let denied_apps = is_denied(&spec.edge.apps, &fixture.hosts()[0])
        .then_some("this machine is not in `edge.apps.allow`, or is in `deny`");
    let no_ingress = no_ingress.or(denied_apps);
    let no_mesh = (!components.linkerd)
        .then_some("`components.linkerd` is off")
        .or(denied_apps);
    let no_guard = (!components.nodeguard).then_some("`components.nodeguard` is off");
    let no_policy = (!fixture.stack.network_policy).then_some("`networks.policies` is off");
    let no_metrics = (!metrics_server::ADDON.is_enabled(spec, fixture.stack))
        .then_some("`addons.metrics-server` is off, or the bundle lacks it");
    let no_grpc = no_ingress.or((!serves_grpc(spec, fixture.stack))
        .then_some("it needs `edge.mutual_tls` and a current ingress controller"));
    let entries: [Entry<'_>; 16] = [
        ("pod-network", None, &inside::pod_network),
        ("api-to-pod", None, &inside::api_to_pod),
        ("dns", None, &inside::dns),
        ("exec", no_api, &|it| outside::exec(it, router)),
        ("logs", no_api, &|it| outside::logs(it, router)),
        ("ingress", no_ingress, &|it| outside::ingress(it, router)),
        ("ingress-websocket", no_ingress, &|it| {
            outside::websocket(it, router)
        }),
        ("ingress-upload", no_ingress, &|it| {
            outside::upload(it, router)
        }),
        ("ingress-tls", no_ingress, &|it| outside::tls(it, router)),
        ("ingress-grpc", no_grpc, &|it| outside::grpc(it, router)),
        ("network-policy", no_policy, &inside::network_policy),
        ("metrics", no_metrics, &inside::metrics),
        ("volume", None, &inside::volume),
        ("mesh", no_mesh, &|it| outside::mesh(it, router)),
        ("guard", no_guard, &guard::closed_ports),
        (
            "neighbour",
            no_guard,
            &neighbour::reaches_only_what_is_listed,
        ),
    ];
    site::all(&entries, |&(name, skipped, check)| match skipped {
        Some(reason) => Check {
            name,
            result: Outcome::Skipped,
            detail: reason.to_owned(),
        },
        None => {
            let what = format!("the check {name} to pass");
            let wait = fixture.site.poll(&spec.name, &what, SETTLE);
            Check::of(name, wait.retry(|| check(fixture)).flatten())
        }
    })
}

fn hosts(site: &Site<'_>, unreachable: &BTreeMap<String, String>) -> Result<String> {
    let failures = unreachable.iter();
    none(failures.map(|(host, reason)| format!("{host} is unreachable: {reason}")))?;
    Ok(format!("{} reached by SSH", site.spec.hosts().count()))
}

/// Fails with all of these messages, if there are any.
fn none(failures: impl IntoIterator<Item = String>) -> Result<()> {
    let failures: Vec<String> = failures.into_iter().collect();
    match failures.is_empty() {
        true => Ok(()),
        false => Err(anyhow!(failures.join("\n"))),
    }
}

impl Check {
    fn of(name: &'static str, result: Result<String>) -> Self {
        let (result, text) = match result {
            Ok(shown) => (Outcome::Passed, shown),
            Err(error) => (Outcome::Failed, format!("{error:#}")),
        };
        let lines: Vec<String> = text.lines().map(untrusted::line).collect();
        Self {
            name,
            result,
            detail: lines.join("\n"),
        }
    }
}
