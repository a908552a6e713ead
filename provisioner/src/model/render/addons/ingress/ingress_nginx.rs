//! ingress-nginx (kubernetes/ingress-nginx, 1.3 to 1.15), which nobody has maintained since March 2026.

use config::cluster::{ClusterSpec, IngressController};
use serde_json::{Value, json};

use super::mutual_tls::{HTTP_INCLUDE, SERVER_INCLUDE};
use super::{
    CLASS, CONNECT_SECONDS, CONNECTION_HEADER, HEAD_SIZE, IDLE_SECONDS, class, daemon_set, field,
    forwarded, mutual_tls, objects,
};
use crate::model::render::manifest::{Manifest, rule};
use crate::model::render::registrar::api_name;
use crate::model::stack::{self, Stack};

pub(super) const NAME: &str = "ingress-nginx";
const CONTROLLER: &str = "k8s.io/ingress-nginx";
const SNIPPET: &str = "http-snippet";
/// The key of the sources that may set the client's address.
pub(super) const TRUSTED: &str = "proxy-real-ip-cidr";
/// Which of them writes the addresses into Ingress objects.
const LEADER: &str = "ingress-controller-leader";
/// Where it listens in its pod. Above 1023, so that it needs no right to do so.
const HTTP: u16 = 8080;
const HTTPS: u16 = 8443;

pub(super) fn manifest(spec: &ClusterSpec, stack: &Stack, image: &str) -> Manifest {
    // Both serve the same class, and F5's insists that it is its own.
    let class = (!stack.ingress.contains(&IngressController::F5)).then(|| class(CONTROLLER));
    let mut objects = objects(NAME, [everywhere(), at_home()], config(spec, stack), class);
    let overrides = &spec.ingress_config.ingress_nginx;
    let set = daemon_set(NAME, stack, overrides, &container(spec, stack, image));
    objects.extend(mutual_tls::with_listener(
        set,
        IngressController::IngressNginx,
        stack,
    ));
    Manifest {
        name: "ingress controller",
        objects,
    }
}

/// Limits and timeouts that match the router's defaults, and the operator's own keys.
fn config(spec: &ClusterSpec, stack: &Stack) -> Value {
    let mut defaults = json!({
        "use-forwarded-headers": "false",
        "stream-snippet": mutual_tls::RELAY_INCLUDE,
        "keep-alive-requests": mutual_tls::REQUESTS_PER_CONNECTION,
        "allow-snippet-annotations": "false",
        "proxy-body-size": "0",
        "proxy-request-buffering": "off",
        "proxy-buffer-size": HEAD_SIZE,
        "large-client-header-buffers": format!("4 {HEAD_SIZE}"),
        "enable-underscores-in-headers": "true",
        "ignore-invalid-headers": "false",
        "relative-redirects": "true",
        "proxy-connect-timeout": CONNECT_SECONDS.to_string(),
        "proxy-read-timeout": IDLE_SECONDS.to_string(),
        "proxy-send-timeout": IDLE_SECONDS.to_string(),
        // By default a reload closes WebSockets after four minutes.
        "worker-shutdown-timeout": format!("{IDLE_SECONDS}s"),
    });
    let mut snippet = format!("proxy_socket_keepalive on;\n{CONNECTION_HEADER}{HTTP_INCLUDE}\n");
    // Its template takes the `Connection` header from this variable.
    let mut server_snippet =
        format!("{SERVER_INCLUDE}\nset $connection_upgrade $gatehouse_connection;\n");
    // With passthrough, no router removes the headers that a client sends.
    if stack.mutual_tls.stage.is_passthrough(spec) {
        snippet += forwarded::PASSTHROUGH_HTTP_SNIPPET;
    } else {
        // It would add the header to every response over mutual TLS. The routers have their own setting.
        defaults["hsts"] = "false".into();
        defaults["use-forwarded-headers"] = "true".into();
        defaults[TRUSTED] = forwarded::sources(spec).join(",").into();
        server_snippet += forwarded::SERVER_SNIPPET;
        snippet += &forwarded::http_snippet(spec);
    }
    defaults["server-snippet"] = server_snippet.into();
    defaults[SNIPPET] = snippet.into();
    let version = stack.version(stack::ingress::image(IngressController::IngressNginx));
    if version.is_some_and(|it| (stack::at(1, 13, 0)..stack::at(1, 13, 3)).contains(&it)) {
        // These releases default to 8k, which NGINX rejects beside larger buffers.
        defaults["proxy-busy-buffers-size"] = HEAD_SIZE.into();
    }
    if let Some(buffer) = super::log_buffer(&spec.ingress_config.ingress_nginx) {
        defaults["access-log-params"] = buffer.into();
    }
    if stack.linkerd {
        // Linkerd's proxy accepts every connection and reports a dead pod by status.
        defaults["proxy-next-upstream"] = "error timeout http_502 http_503 http_504".into();
    }
    super::config(defaults, &spec.ingress_config.ingress_nginx)
}

/// What it has to see of the whole cluster.
fn everywhere() -> Vec<Value> {
    let read = ["get", "list", "watch"];
    let networking = "networking.k8s.io";
    vec![
        rule(
            "",
            &[
                "configmaps",
                "endpoints",
                "namespaces",
                "nodes",
                "pods",
                "secrets",
                "services",
            ],
            &read,
        ),
        rule("discovery.k8s.io", &["endpointslices"], &read),
        rule(networking, &["ingresses", "ingressclasses"], &read),
        rule(networking, &["ingresses/status"], &["update"]),
        rule("", &["events"], &["create", "patch"]),
        rule("coordination.k8s.io", &["leases"], &["list", "watch"]),
    ]
}

/// The lock by which one of them becomes the leader: a ConfigMap before 1.4, a Lease since.
fn at_home() -> Vec<Value> {
    [("", "configmaps"), ("coordination.k8s.io", "leases")]
        .into_iter()
        .flat_map(|(group, resource)| {
            let mut own = rule(group, &[resource], &["get", "update"]);
            own["resourceNames"] = json!([LEADER]);
            [own, rule(group, &[resource], &["create"])]
        })
        .collect()
}

fn container(spec: &ClusterSpec, stack: &Stack, image: &str) -> Value {
    let probe = json!({
        "httpGet": {"path": "/healthz", "port": 10254},
        "periodSeconds": 5,
        "timeoutSeconds": 2,
        "failureThreshold": 5,
    });
    // A snippet could not make its default server the default of another port, and does not reach its www redirects.
    let https = mutual_tls::https_port(stack, HTTPS);
    json!({
        "name": "controller",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "args": [
            "/nginx-ingress-controller",
            format!("--election-id={LEADER}"),
            format!("--controller-class={CONTROLLER}"),
            format!("--ingress-class={CLASS}"),
            // While another controller runs beside it, the class is that one's.
            "--ingress-class-by-name=true",
            "--watch-ingress-without-class=true",
            format!("--configmap=$(POD_NAMESPACE)/{NAME}"),
            format!("--http-port={HTTP}"),
            format!("--https-port={https}"),
            // The same address as F5's controller writes: both may run at once.
            format!("--publish-status-address={}", api_name(spec)),
            // It serves on until every worker's kube-proxy has heard that it goes.
            "--shutdown-grace-period=5",
        ],
        "env": [
            field("POD_NAME", "metadata.name"),
            field("POD_NAMESPACE", "metadata.namespace"),
        ],
        "ports": mutual_tls::ports(stack, HTTP, https),
        "lifecycle": {"preStop": {"exec": {"command": ["/wait-shutdown"]}}},
        "livenessProbe": probe,
        "readinessProbe": probe,
        "resources": {"requests": {"cpu": "100m", "memory": "90Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            // Its nginx asks for this one when it is executed, whether it needs it or not.
            "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
            "runAsNonRoot": true,
            "runAsUser": 101,
        },
    })
}
