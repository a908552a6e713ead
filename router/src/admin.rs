//! What the admin page says: the status page, metrics, health, the configuration in force.
//!
//! It is served on the control runtime, away from the workers, as every page of the house is.

mod history;
mod status;

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::Query;
use daemon::page::{self, METRICS, Request, Response, TEXT, answer};
use daemon::timestamp::rfc3339;
use http::StatusCode;
use registry::shared::RouteRegistry;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::control::{
    Control, LeftOut, LeftOutReason, Names, Outcome, Refused, RegistryStatus, Status, listing,
};
use crate::explain::{Question, explain};
use crate::observe::metrics::Metrics;
pub use history::History;

/// Rules that `/routes` lists; of more it tells the number.
const MAX_ROUTES: usize = 10_000;

/// Routes that `/config` lists because they are left out.
const MAX_LEFT_OUT: usize = 1_000;

/// Files that `/readyz` names because they are left out.
const MAX_TOLD: usize = 20;

/// What the admin page shows.
#[derive(Clone)]
pub struct Admin {
    /// The configuration.
    pub control: Arc<Control>,
    /// The numbers.
    pub metrics: Arc<Metrics>,
    /// The route registry, if there is one.
    pub routes: Option<Arc<RouteRegistry>>,
    /// Recent traffic.
    pub history: Arc<History>,
}

impl Admin {
    /// Answers a request to the page; [`daemon::page::serve`] asks.
    pub fn respond(&self, request: &Request) -> Response {
        match request.uri().path() {
            "/metrics" => answer(StatusCode::OK, METRICS, self.metrics.render()),
            "/healthz" | "/readyz" if self.control.is_draining() => {
                answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, "draining\n")
            }
            // There is a snapshot from the first moment on: without one, nothing is started.
            "/healthz" => answer(StatusCode::OK, TEXT, "ok\n"),
            "/readyz" => self.ready(request.uri().query().unwrap_or_default()),
            "/routes" => page::json(&self.routes(MAX_ROUTES)),
            "/config" => {
                let registry = self.control.registry_status(MAX_LEFT_OUT);
                page::json(&describe(&self.control.status(), &registry))
            }
            "/acme" => page::json(&json!(*self.metrics.acme.status())),
            "/explain" => self.explain(request),
            _ => status::respond(self, request)
                .unwrap_or_else(|| answer(StatusCode::NOT_FOUND, TEXT, "404 Not Found\n")),
        }
    }

    /// Responds on the `readiness` address: with the status of the two health checks, and none of the
    /// details, which name tenants and files.
    pub fn respond_publicly(&self, request: &Request) -> Response {
        let status = match request.uri().path() {
            "/healthz" | "/readyz" => self.respond(request).status(),
            _ => StatusCode::NOT_FOUND,
        };
        answer(status, TEXT, format!("{status}\n"))
    }

    /// Whether DNS should send clients here. A router at its connection limit stays, because the others would get its load.
    pub fn should_get_clients(&self) -> bool {
        !self.control.is_draining() && self.ready("exclude=connections").status() == StatusCode::OK
    }

    /// Routes that were known before are as good as new ones; none at all would be 404 for everybody,
    /// where another router may know better. One tenant's broken file takes no router off the air, but
    /// it is told of.
    ///
    /// Monitors compare the text. What a tenant announces without a certificate is told to the tenant, and
    /// here to who asks for more: it would keep shared routers from ever being `ok`.
    fn ready(&self, query: &str) -> Response {
        let has = |parameter| query.split('&').any(|it| it == parameter);
        if self.metrics.is_at_connection_limit() && !has("exclude=connections") {
            let text = "at the connection limit: new connections are rejected\n";
            return answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
        }
        if self.metrics.acme.status().is_locked_out() {
            let text =
                "cannot use the store's certificates: check acme.encryption_key, and see /acme\n";
            return answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
        }
        let mut text = "ok\n".to_owned();
        if let Some(routes) = &self.routes {
            if !routes.knows_routes() {
                let text = "the route registry has not been reached yet, and there are no cached \
                     routes\n";
                return answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, text);
            }
            match self.metrics.registry.follow.stale_for(SystemTime::now()) {
                None => {}
                Some(seconds) if self.metrics.registry.follow.is_foreign() => {
                    text.push_str(&format!(
                        "the registry store is not the one that the active routes came from: \
                         ignoring it for {seconds} s so far and serving the last known routes \
                         (see the log for how to recover)\n"
                    ));
                }
                Some(seconds) => text.push_str(&format!(
                    "the route registry has been unreachable for {seconds} s: serving the last \
                     known routes\n"
                )),
            }
        }
        self.tell_refused(&mut text);
        let uncovered = self.control.uncovered();
        tell_uncovered(&uncovered.files, &mut text);
        if has("verbose") {
            tell_uncovered(&uncovered.registry, &mut text);
        }
        answer(StatusCode::OK, TEXT, text)
    }

    /// Files that are not in force as they are, each with the first reason.
    fn tell_refused(&self, text: &mut String) {
        let status = self.control.status();
        let refused: &[Refused] = match &status.outcome {
            Outcome::Loaded(report) => &report.refused,
            Outcome::Refused(errors) => {
                let first = &errors.errors()[0];
                text.push_str(&format!(
                    "configuration rejected, the last good configuration stays active: {first}\n"
                ));
                &[]
            }
        };
        for it in refused.iter().take(MAX_TOLD) {
            let (file, first, served) = (it.file.display(), &it.errors.errors()[0], it.served());
            text.push_str(&format!("skipped: {file}: serving {served}: {first}\n"));
        }
        let more = refused.len().saturating_sub(MAX_TOLD);
        if more > 0 {
            text.push_str(&format!("skipped: {more} more (see /config)\n"));
        }
    }

    /// What happens to a URL here and now, routes of the registry included.
    fn explain(&self, request: &Request) -> Response {
        #[derive(Deserialize)]
        struct Asked {
            url: String,
        }
        let asked = Query::<Asked>::try_from_uri(request.uri());
        let Ok(Query(Asked { url })) = asked else {
            let text = "missing url parameter: use /explain?url=https://www.example.org/\n";
            return answer(StatusCode::BAD_REQUEST, TEXT, text);
        };
        match Question::new(&url) {
            Err(wrong) => answer(StatusCode::BAD_REQUEST, TEXT, format!("{wrong}\n")),
            Ok(question) => {
                let snapshot = self.control.published().load_full();
                let explanation = explain(&snapshot, &question, SystemTime::now());
                answer(StatusCode::OK, TEXT, explanation.to_string())
            }
        }
    }

    /// The rules in force, at most so many. What is not listed is counted.
    fn routes(&self, most: usize) -> Value {
        let snapshot = self.control.published().load_full();
        let routes = listing::first_routes(&snapshot, most);
        let total = snapshot.routes.len();
        json!({
            "total": total,
            "not_listed": total - routes.len(),
            "routes": routes,
        })
    }
}

fn tell_uncovered(uncovered: &Names, text: &mut String) {
    if uncovered.total == 0 {
        return;
    }
    let names: Vec<_> = uncovered.shown.iter().map(ToString::to_string).collect();
    let more = match uncovered.total - names.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    text.push_str(&format!(
        "no certificate covers {}{more}: clients get a TLS error\n",
        names.join(", ")
    ));
}

/// The configuration in force, the last load, and what of the registry is not in force.
fn describe(status: &Status, registry: &RegistryStatus) -> Value {
    let nothing: &[Refused] = &[];
    let (outcome, errors, needs_restart, warnings, refused) = match &status.outcome {
        Outcome::Loaded(report) => (
            if report.refused.is_empty() {
                "loaded"
            } else {
                "partly"
            },
            Refused::all_errors(&report.refused).map_or_else(|| json!([]), |it| it.to_json()),
            json!(report.needs_restart),
            json!(report.warnings),
            &*report.refused,
        ),
        Outcome::Refused(errors) => ("refused", errors.to_json(), json!([]), json!([]), nothing),
    };
    let left_out_files = refused.iter().map(|it| {
        let file = it.file.display().to_string();
        json!({ "file": file, "last_good_active": it.stays })
    });
    let skipped_files: Vec<_> = left_out_files.collect();
    let skipped_routes: Vec<_> = registry.shown.iter().map(left_out).collect();
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "generation": status.generation,
        "published_at": rfc3339(status.published_at),
        "last_reload": {
            "at": rfc3339(status.loaded_at),
            "outcome": outcome,
            "errors": errors,
            "needs_restart": needs_restart,
            "warnings": warnings,
            "skipped": skipped_files,
        },
        "registry": {
            "routes": registry.routes,
            "skipped": registry.left_out,
            "skipped_routes": skipped_routes,
        },
    })
}

fn left_out(left_out: &LeftOut) -> Value {
    json!({
        "host": left_out.host.to_string(),
        "tenant": *left_out.tenant,
        "what": match left_out.why {
            LeftOutReason::Endpoints(_) => "endpoints",
            LeftOutReason::File(_) | LeftOutReason::NoEndpoint(_) => "route",
        },
        "why": left_out.why.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use config::route::UpstreamProtocol;
    use registry::route::{RegistryEndpoint, RegistryRoute, RegistryUpdate, RouteChange};

    use super::*;
    use crate::control::tests::Files;

    fn admin(files: &Files) -> Admin {
        let metrics = Arc::new(Metrics::new(SystemTime::now()));
        let control = Arc::new(Control::start(&files.config(), Arc::clone(&metrics)).unwrap());
        Admin {
            control,
            metrics,
            routes: None,
            history: Arc::default(),
        }
    }

    /// Status and content of a page.
    fn ask(admin: &Admin, path: &str) -> (StatusCode, String) {
        let response = admin.respond(&Request::get(path).body(()).unwrap());
        let content = String::from_utf8(response.body().to_vec()).unwrap();
        (response.status(), content)
    }

    fn ask_json(admin: &Admin, path: &str) -> Value {
        serde_json::from_str(&ask(admin, path).1).unwrap()
    }

    #[test]
    fn each_page_answers() {
        let files = Files::new();
        let admin = admin(&files);
        let (status, metrics) = ask(&admin, "/metrics");
        assert_eq!(status, StatusCode::OK);
        assert!(metrics.contains("\nrouter_snapshot_generation 1\n"));
        assert!(ask(&admin, "/").1.contains("/metrics"));
        assert_eq!(ask(&admin, "/nothing").0, StatusCode::NOT_FOUND);
        let routes = ask_json(&admin, "/routes");
        assert_eq!(routes["routes"][0]["host"], "www.example.org");
        assert_eq!(routes["routes"][0]["endpoints"][0], "127.0.0.1:1");
    }

    fn announced(host: &str) -> RouteChange {
        RouteChange::Set(Arc::new(RegistryRoute {
            host: host.parse().unwrap(),
            tenant: "globex".into(),
            shared: false,
            protocol: UpstreamProtocol::Http1,
            endpoints: vec![RegistryEndpoint {
                address: "10.0.0.1:80".parse().unwrap(),
                tls: None,
                weight: 1,
            }],
            check: None,
            policy: Default::default(),
        }))
    }

    #[test]
    fn routes_of_the_registry_show_and_those_left_out_with_the_reason() {
        let files = Files::new();
        let admin = admin(&files);
        let changes = ["www.example.org", "shop.example.org", "*.shop.example.org"];
        let changes = changes.map(announced).to_vec();
        admin
            .control
            .apply_registry(RegistryUpdate::Changes(changes));
        let routes = ask_json(&admin, "/routes");
        assert_eq!(
            (&routes["total"], &routes["not_listed"]),
            (&json!(3), &json!(0))
        );
        let sources: Vec<_> = routes["routes"].as_array().unwrap().iter().collect();
        let shown = |at: usize| {
            (
                &sources[at]["host"],
                &sources[at]["source"],
                sources[at].get("line"),
            )
        };
        assert_eq!(
            shown(0),
            (&json!("shop.example.org"), &json!("registry"), None)
        );
        assert_eq!(
            shown(1),
            (&json!("www.example.org"), &json!("file"), Some(&json!(6)))
        );
        assert_eq!(
            shown(2),
            (&json!("*.shop.example.org"), &json!("registry"), None)
        );
        let capped = admin.routes(2);
        assert_eq!(
            (&capped["total"], &capped["not_listed"]),
            (&json!(3), &json!(1))
        );
        assert_eq!(
            capped["routes"].as_array().unwrap()[..],
            routes["routes"].as_array().unwrap()[..2]
        );

        let config = ask_json(&admin, "/config");
        assert_eq!(config["generation"], 2);
        let registry = &config["registry"];
        assert_eq!(
            (&registry["routes"], &registry["skipped"]),
            (&json!(2), &json!(1))
        );
        let left_out = &registry["skipped_routes"][0];
        assert_eq!(left_out["host"], "www.example.org");
        assert_eq!(left_out["tenant"], "globex");
        let why = left_out["why"].as_str().unwrap();
        assert!(
            why.starts_with("it is already defined in a route file: ")
                && why.ends_with("acme.yaml:6 (tenant acme)"),
            "{why}"
        );
    }

    #[test]
    fn a_url_is_explained_with_what_the_registry_announces() {
        let files = Files::new();
        files.certificate("site", &["*.example.org"]);
        let admin = admin(&files);
        admin
            .control
            .apply_registry(RegistryUpdate::Reset(vec![Arc::new(RegistryRoute {
                host: "app.example.org".parse().unwrap(),
                tenant: "zeta".into(),
                shared: false,
                protocol: UpstreamProtocol::Http1,
                endpoints: vec![RegistryEndpoint {
                    address: "10.0.0.9:31380".parse().unwrap(),
                    tls: None,
                    weight: 1,
                }],
                check: None,
                policy: Default::default(),
            })]));
        let (status, text) = ask(&admin, "/explain?url=https%3A%2F%2Fapp.example.org%2F");
        assert_eq!(status, StatusCode::OK);
        assert!(
            text.contains("zeta") && text.contains("10.0.0.9:31380"),
            "{text}"
        );
        for wrong in ["/explain", "/explain?url=ftp://x"] {
            assert_eq!(ask(&admin, wrong).0, StatusCode::BAD_REQUEST, "{wrong}");
        }
    }

    #[test]
    fn a_drain_shows_in_the_health_checks() {
        let files = Files::new();
        let admin = admin(&files);
        for path in ["/healthz", "/readyz"] {
            assert_eq!(ask(&admin, path).0, StatusCode::OK);
        }
        admin.control.begin_drain();
        for path in ["/healthz", "/readyz"] {
            assert_eq!(ask(&admin, path).0, StatusCode::SERVICE_UNAVAILABLE);
        }
    }

    #[test]
    fn a_refused_reload_shows_with_its_errors() {
        let files = Files::new();
        let admin = admin(&files);
        files.write("routes.d/acme.yaml", "tenant: [\n");
        admin.control.reload().unwrap();
        let config = ask_json(&admin, "/config");
        assert_eq!(config["generation"], 1);
        assert_eq!(config["last_reload"]["outcome"], "partly");
        let error = &config["last_reload"]["errors"][0];
        assert!(error["file"].as_str().unwrap().ends_with("acme.yaml"));
        let reload = &config["last_reload"];
        assert_eq!(reload["skipped"][0]["last_good_active"], true);
        let (status, text) = ask(&admin, "/readyz");
        assert_eq!(status, StatusCode::OK);
        assert!(
            text.starts_with("ok\nskipped: ") && text.contains("acme.yaml:1:9: "),
            "{text}"
        );
        let metrics = ask(&admin, "/metrics").1;
        for line in ["router_files_refused 1", "router_last_reload_failed 1"] {
            assert!(metrics.contains(&format!("\n{line}\n")), "{line}");
        }

        files.router("workers: none\n");
        admin.control.reload().unwrap_err();
        assert_eq!(
            ask_json(&admin, "/config")["last_reload"]["outcome"],
            "refused"
        );
        let (status, text) = ask(&admin, "/readyz");
        assert_eq!(status, StatusCode::OK);
        assert!(text.contains("router.yaml:4:10: workers: "), "{text}");
    }

    #[test]
    fn routes_without_certificates_show_and_announced_ones_to_who_asks_for_more() {
        let files = Files::new();
        files.write(
            "routes.d/bare.yaml",
            &crate::control::tests::routes("bare", "*.bare.example.net", "127.0.0.1:1"),
        );
        let admin = admin(&files);
        let text = ask(&admin, "/readyz").1;
        assert!(
            text.contains("no certificate covers *.bare.example.net: "),
            "{text}"
        );
        files.certificate("bare", &["one.bare.example.net"]);
        let changes = vec![announced("www.globex.example.net")];
        admin
            .control
            .apply_registry(RegistryUpdate::Changes(changes));
        admin.control.reload().unwrap();
        assert_eq!(ask(&admin, "/readyz"), (StatusCode::OK, "ok\n".to_owned()));
        let text = ask(&admin, "/readyz?verbose").1;
        assert!(
            text.contains("no certificate covers www.globex.example.net: "),
            "{text}"
        );
    }
}
