//! The registrar, which tells the edge what is healthy here.

use agent::component::{Authority, Component};
use agent::layout;
use config::cluster::{ClusterSpec, EdgeRoute, Ingress, Monitoring};
use config::ports::{API_SERVER, INGRESS_HTTP, INGRESS_HTTPS};
use serde_json::{Value, json};

use super::ingress_certificate::SERVER_NAME;
use super::{Context, at, authority, empty, item, live, text, unit, unit_file, yaml};
use crate::model::stack::mutual_tls::Stage;

/// The host's token for the registry. Whoever makes it writes it there, with mode 0600.
pub const TOKEN: &str = layout::REGISTRAR_TOKEN;

/// The copy that systemd makes when the registrar starts. It never changes while the registrar runs.
pub const TOKEN_IN_USE: &str = "/run/credentials/gatehouse-registrar.service/token";

/// The authorities of the registries, if `cluster.yaml` names a file of them. Whoever writes the token copies it there.
pub const REGISTRY_CA: &str = "/etc/gatehouse/registry-ca.pem";

/// kube-proxy sends a host's own requests to any worker's ingress, a dead one's included, until Kubernetes gives that node up after
/// about 50 s. A healthy worker's checks may all fail for that long, and it must not withdraw its route then.
const INGRESS_FAILURES: u32 = 14;

const CONFIG: &str = layout::REGISTRAR_CONFIG;
/// The unit that announces a host.
pub const UNIT: &str = "gatehouse-registrar.service";

/// Where the cluster's API servers are reached from outside.
#[must_use]
pub fn api_name(spec: &ClusterSpec) -> String {
    format!("api-{}.{}", spec.name, spec.dns.zone)
}

/// Where its applications are.
#[must_use]
pub fn apps_pattern(spec: &ClusterSpec) -> String {
    format!("*-apps-{}.{}", spec.name, spec.dns.zone)
}

/// The ports of a worker that routers connect to.
#[must_use]
pub fn ingress_ports(context: &Context<'_>) -> Vec<u16> {
    match context.stack.mutual_tls.stage {
        Stage::Enforced => vec![INGRESS_HTTPS],
        _ => vec![INGRESS_HTTP, INGRESS_HTTPS],
    }
}

pub(super) fn component(context: &Context<'_>) -> Component {
    let dropin = format!(
        "# The user exists while the service runs, and its token belongs to root.\n\
         [Service]\n\
         DynamicUser=yes\n\
         OOMScoreAdjust=-999\n\
         LoadCredential=token:{TOKEN}\n"
    );
    Component {
        files: vec![
            item("router"),
            live(CONFIG, config(context)),
            unit_file(
                UNIT,
                unit::ours(include_str!(
                    "../../../../router/systemd/gatehouse-registrar.service"
                )),
            ),
            text(
                format!("{}/{UNIT}.d/provisioner.conf", layout::UNITS),
                dropin,
            ),
        ],
        commands: vec![kill()],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        ..empty("registrar")
    }
}

/// Ends the registrar, if it runs, before a restart. After SIGTERM it would withdraw its routes; now they stay until the next
/// one announces them.
#[must_use]
pub fn kill() -> Vec<String> {
    let script = format!("systemctl kill --signal=KILL {UNIT} || :");
    vec!["sh".to_owned(), "-c".to_owned(), script]
}

fn config(context: &Context<'_>) -> String {
    let (spec, host) = (context.spec, context.host);
    let mut routes: Vec<Value> = Vec::new();
    if context.role.is_worker() && spec.components.ingress != Ingress::Off {
        let stage = context.stack.mutual_tls.stage;
        let mut route = json!({
            "host": apps_pattern(spec),
            "endpoint": at(host.address, stage.port(spec)),
            "check": check(&format!("http://{}/healthz", at(host.address, INGRESS_HTTP)), INGRESS_FAILURES),
        });
        if stage.is_announced() {
            route["tls"] = json!({
                "server_name": SERVER_NAME,
                "ca": authority(Authority::Cluster),
                "client_certificate": true,
            });
        }
        let options = EdgeRoute {
            passthrough: stage.is_passthrough(spec),
            ..spec.edge.apps.clone()
        };
        routes.push(with_options(route.clone(), &options));
        for domain in &context.stack.domains {
            route["host"] = json!(domain);
            routes.push(with_options(route.clone(), &options));
        }
    }
    if context.role.is_master() {
        let route = json!({
            "host": api_name(spec),
            "endpoint": at(host.address, API_SERVER),
            "protocol": "http2",
            "tls": {
                "server_name": "kubernetes.default.svc",
                "ca": authority(Authority::Cluster),
            },
            "check": check(&format!("{}/readyz", super::api()), 3),
        });
        routes.push(with_options(route, &spec.edge.api));
    }
    let mut config = json!({
        "tenant": spec.name,
        "instance": host.name,
        "registries": spec.registry.iter().flat_map(|registry| &registry.addresses).collect::<Vec<_>>(),
        "credentials": {"token": TOKEN_IN_USE},
        "routes": routes,
    });
    if spec.registry.iter().any(|registry| registry.ca.is_some()) {
        config["ca"] = REGISTRY_CA.into();
    }
    if let Some(monitoring) = &spec.monitoring {
        config["admin"] = at(host.address, Monitoring::REGISTRAR_PORT).into();
        config["admin_allow"] = json!(monitoring.from);
    }
    yaml::document(&config)
}

/// Adds only what is set, so that a new option does not change the files of other clusters.
fn with_options(mut route: Value, options: &EdgeRoute) -> Value {
    if let (true, Some(fields)) = (options.passthrough, route.as_object_mut()) {
        fields.retain(|name, _| name != "protocol" && name != "tls");
        fields.insert("passthrough".to_owned(), true.into());
    }
    for (name, value) in options.policy.entries() {
        // A route stays in passthrough for a while after the file has turned that off.
        if !(options.passthrough && options.policy.http_only().any(|it| it == name)) {
            route[name] = value;
        }
    }
    route
}

/// Routers go past an endpoint that is gone by themselves. What a check is for is one that is up and does not work, and a busy
/// host is neither.
fn check(url: &str, failures: u32) -> Value {
    json!({"kind": "http", "url": url, "interval": "5s", "timeout": "5s", "failures": failures})
}
