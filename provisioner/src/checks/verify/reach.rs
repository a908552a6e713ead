//! Whether each router serves the cluster's API and its ingress. It needs no test application, so `status` runs it.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use config::cluster::{ClusterSpec, EdgeRoute, Ingress};
use config::guard;
use config::net::IpRange;
use serde::Serialize;

use super::router::{HTTPS, Response, Router};
use crate::host::environment::Environment;
use crate::host::site;
use crate::host::wait::Wait;
use crate::model::problem::{Code, Owner, Problem, messages};
use crate::model::render::registrar::{api_name, apps_pattern};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a failed request is repeated: a router learns of a new or a dead endpoint a moment later.
const GRACE: Duration = Duration::from_secs(5);

/// What the routers do with a client's requests.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    /// Routers that respond, and do not serve the cluster.
    #[serde(serialize_with = "messages")]
    pub problems: Vec<Problem>,
    /// Routers that this machine cannot reach.
    pub unreachable: Vec<String>,
    /// Checks that a setting rules out, such as an allow list.
    pub skipped: Vec<String>,
}

/// One of the cluster's two routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Api,
    Apps,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Served,
    Skipped(&'static str),
    Failed(String),
}

impl Report {
    /// Checks all routers at once. With `ca`, their certificates for the API must be valid by that PEM or the system's CAs.
    /// `ingress` owns the problems of the ingress's route.
    pub(crate) fn of(
        spec: &ClusterSpec,
        ca: Option<&str>,
        ingress: Owner,
        environment: &Environment<'_>,
    ) -> Self {
        let mut all = Self::default();
        for one in site::all(&spec.routers, |it| {
            Self::of_router(spec, it, ca, ingress, environment)
        }) {
            all.problems.extend(one.problems);
            all.unreachable.extend(one.unreachable);
            all.skipped.extend(one.skipped);
        }
        all
    }

    fn of_router(
        spec: &ClusterSpec,
        router: &guard::Router,
        ca: Option<&str>,
        ingress: Owner,
        environment: &Environment<'_>,
    ) -> Self {
        let (name, mut report) = (&router.name, Self::default());
        let configured = spec.router_listeners.get(name);
        let listeners = configured
            .cloned()
            .unwrap_or_else(|| default_listeners(spec, router));
        match (&listeners[..], configured) {
            ([], Some(_)) => report.skipped.push(format!("{name} has `listeners: []`")),
            ([], None) => report.unreachable.push(format!(
                "{name} has only address ranges: set its `listeners`"
            )),
            _ => {}
        }
        let errors = site::all(&listeners, |it| {
            TcpStream::connect_timeout(it, CONNECT_TIMEOUT).err()
        });
        let results = || listeners.iter().zip(&errors);
        let reaches =
            |is_ipv4| results().any(|(it, error)| error.is_none() && it.is_ipv4() == is_ipv4);
        let mut requests = Vec::new();
        for (&address, error) in results() {
            match error {
                None => requests.extend([(address, Route::Api), (address, Route::Apps)]),
                // This machine may have only the other IP version.
                Some(_) if !reaches(address.is_ipv4()) && reaches(!address.is_ipv4()) => {}
                Some(error) => report.unreachable.push(format!(
                    "{name} is unreachable at {address} ({error}): check the router and its `addresses`, or set its `listeners`"
                )),
            }
        }
        requests
            .retain(|(_, route)| *route == Route::Api || spec.components.ingress != Ingress::Off);
        let verdicts = site::all(&requests, |(address, route)| {
            route.check(spec, *address, ca, environment)
        });
        for ((address, route), verdict) in requests.into_iter().zip(verdicts) {
            let owner = match route {
                Route::Api => Owner::Operator,
                Route::Apps => ingress,
            };
            let route = route.name(spec);
            match verdict {
                Verdict::Served => {}
                Verdict::Skipped(reason) => report
                    .skipped
                    .push(format!("{route} through {name}: {reason}")),
                Verdict::Failed(cause) => {
                    let what = format!("{name} at {address} does not serve {route}: {cause}");
                    report
                        .problems
                        .push(Code::Router.problem(what).owned_by(owner));
                }
            }
        }
        report
    }
}

/// Port 443 of a router's addresses. A range stands for what the API's name resolves to.
#[expect(
    clippy::disallowed_methods,
    reason = "each router is checked on a thread that may block"
)]
fn default_listeners(spec: &ClusterSpec, router: &guard::Router) -> Vec<SocketAddr> {
    let single = router
        .addresses
        .iter()
        .filter(|it| **it == IpRange::single(it.base()));
    let mut listeners = Vec::from_iter(single.map(|it| SocketAddr::new(it.base(), HTTPS)));
    if listeners.len() < router.addresses.len() {
        listeners.extend(
            (api_name(spec), HTTPS)
                .to_socket_addrs()
                .into_iter()
                .flatten(),
        );
    }
    listeners.sort_unstable();
    listeners.dedup();
    listeners
}

impl Route {
    fn name(self, spec: &ClusterSpec) -> String {
        match self {
            Self::Api => api_name(spec),
            Self::Apps => apps_pattern(spec),
        }
    }

    fn check(
        self,
        spec: &ClusterSpec,
        address: SocketAddr,
        ca: Option<&str>,
        environment: &Environment<'_>,
    ) -> Verdict {
        let (settings, path, ca) = match self {
            Self::Api => (
                &spec.edge.api,
                "/version",
                ca.filter(|_| !spec.edge.api.passthrough),
            ),
            Self::Apps => (&spec.edge.apps, "/healthz", None),
        };
        // A short label fits beside the longest cluster name.
        let host = self.name(spec).replace('*', "0");
        let is_announced = spec.registry.is_some() && spec.components.registrar;
        let mut verdict = Verdict::Served;
        // After a cancellation the last verdict stands.
        let what = format!("the router at {address} to serve {host}");
        let _ = Wait::new(environment, &spec.name, &what, GRACE).until(|| {
            verdict = self.judge(
                settings,
                is_announced,
                Router::probe(address, ca, &host, path),
            );
            Ok(!matches!(verdict, Verdict::Failed(_)))
        });
        verdict
    }

    fn judge(
        self,
        settings: &EdgeRoute,
        is_announced: bool,
        result: Result<Response, String>,
    ) -> Verdict {
        const DENIED: Verdict =
            Verdict::Skipped("this machine is not in its allow list, or is in its deny list");
        // A route file may have an allow list that the cluster file does not know of.
        let may_deny = settings.restricts_clients() || !is_announced;
        let Response { status, body } = match result {
            Ok(response) => response,
            // TLS alerts, as rustls names them. The second may come from the router, or from an ingress without a default certificate.
            Err(cause) if may_deny && cause.contains("AccessDenied") => return DENIED,
            Err(cause)
                if (self == Self::Apps && settings.passthrough || !is_announced)
                    && cause.contains("UnrecognisedName") =>
            {
                return Verdict::Skipped(
                    "there is no certificate for the name that the check uses",
                );
            }
            Err(cause) => return Verdict::Failed(cause),
        };
        let is_from_router = body == format!("{status}\n");
        let cause = match (is_from_router, status.as_u16(), self) {
            (true, 403, _) if may_deny => return DENIED,
            (true, 429, _) => return Verdict::Skipped("the tenant is over its traffic limit"),
            (true, 404, _) if !is_announced => return Verdict::Skipped("no route file has it"),
            (true, 404, _) => "the router has no route",
            (true, 502..=504, _) => {
                "the router reaches no endpoint; check the registrars, and that `routers` has the address that it connects from"
            }
            (true, ..) => "the router rejects the request",
            (false, 200, Self::Api) if body.contains("\"gitVersion\"") => return Verdict::Served,
            (false, 401 | 403, Self::Api) if body.contains("\"Status\"") => return Verdict::Served,
            (false, 429, Self::Api) => {
                return Verdict::Skipped("the API server is throttling requests");
            }
            (false, _, Self::Api) => "this is not the response of a working API server",
            (false, 400, Self::Apps) if body.contains("SSL certificate") => {
                "the ingress rejects the router's client certificate"
            }
            // The tenant's own Ingress may match every name, and return anything.
            (false, _, Self::Apps) => return Verdict::Served,
        };
        Verdict::Failed(format!("{status}: {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_response_of_the_cluster_counts_as_served() {
        let open = EdgeRoute::default();
        let private = EdgeRoute {
            passthrough: true,
            policy: config::route::RoutePolicy::allowing(&[]),
        };
        for (route, settings, status, text, expected) in [
            (Route::Api, &open, 200, r#"{"gitVersion": "v1"}"#, "Served"),
            (Route::Api, &open, 401, r#"{"kind": "Status"}"#, "Served"),
            (Route::Api, &open, 200, "another server", "Failed"),
            (Route::Api, &open, 403, "403 Forbidden\n", "Failed"),
            (Route::Api, &private, 403, "403 Forbidden\n", "Skipped"),
            (Route::Api, &private, 0, "AccessDenied", "Skipped"),
            (Route::Apps, &open, 404, "<h1>404 Not Found</h1>", "Served"),
            (Route::Apps, &open, 502, "<h1>502 Bad Gateway", "Served"),
            (Route::Apps, &open, 404, "404 Not Found\n", "Failed"),
            (Route::Apps, &open, 502, "502 Bad Gateway\n", "Failed"),
            (Route::Apps, &open, 400, "SSL certificate error", "Failed"),
            (Route::Apps, &open, 0, "UnrecognisedName", "Failed"),
            (Route::Apps, &private, 0, "UnrecognisedName", "Skipped"),
            (Route::Apps, &private, 0, "InternalError", "Failed"),
        ] {
            let result = match reqwest::StatusCode::from_u16(status) {
                Ok(status) => Ok(Response {
                    status,
                    body: text.to_owned(),
                }),
                Err(_) => Err(text.to_owned()),
            };
            let verdict = format!("{:?}", route.judge(settings, true, result));
            assert!(
                verdict.starts_with(expected),
                "{route:?}, {text}: {verdict}"
            );
        }
    }

    #[test]
    fn a_closed_listener_is_unreachable_and_an_empty_list_is_skipped() {
        let closed = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let text = format!(
            "name: acme\nplan: single\nversion: \"1.34.3\"\nmasters: [{{name: m, address: 10.0.7.1}}]\ndns: {{zone: example.org}}\n\
             routers: [{{name: a, addresses: [10.0.0.1], listeners: [\"{closed}\"]}}, {{name: b, addresses: [10.0.0.2], listeners: []}}]"
        );
        let spec = ClusterSpec::parse(&text, "/cluster.yaml".as_ref()).unwrap();
        assert_eq!(spec.router_listeners.len(), 2);
        let report = Report::of(
            &spec,
            None,
            Owner::Operator,
            &crate::host::scripted::environment(|_, _| unreachable!()),
        );
        assert!(report.unreachable[0].starts_with(&format!("a is unreachable at {closed}")));
        assert_eq!(report.skipped, ["b has `listeners: []`"]);
        assert_eq!(report.problems, []);
    }
}
