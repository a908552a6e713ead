//! F5's NGINX Ingress Controller (nginx/kubernetes-ingress). It serves Ingress objects alone: its own kinds of objects
//! would have to be declared to the API first.

pub mod template;

use agent::ingress_guard;
use config::cluster::{ClusterSpec, IngressController};
use serde_json::{Value, json};

use super::mutual_tls::{HTTP_INCLUDE, SERVER_INCLUDE};
use super::{
    CLASS, CONNECT_SECONDS, HEAD_SIZE, IDLE_SECONDS, NAMESPACE, class, daemon_set, fallback, field,
    forwarded, mutual_tls, objects,
};
use crate::model::render::manifest::{CONFIG_MAP, Manifest, cluster_rights, object, rule};
use crate::model::render::registrar::api_name;
use crate::model::stack::{self, Stack};

pub(super) const NAME: &str = "nginx-ingress";
const CONTROLLER: &str = "nginx.org/ingress-controller";
/// The ConfigMap with the patched template, and where it is mounted.
const TEMPLATE: &str = "nginx-ingress-template";
const TEMPLATE_DIRECTORY: &str = "/etc/gatehouse";
const SNIPPETS: &str = "http-snippets";
/// The key of the sources that may set the client's address.
pub(super) const TRUSTED: &str = "set-real-ip-from";
/// Servers of Ingress objects listen there, whatever its flags say of the default one.
const HTTP: u16 = 80;
const HTTPS: u16 = 443;
const READY: u16 = 8081;

pub(super) fn manifest(spec: &ClusterSpec, stack: &Stack, image: &str) -> Manifest {
    let roles = [everywhere(), at_home()];
    let mut objects = objects(NAME, roles, config(spec, stack), Some(class(CONTROLLER)));
    objects.extend(guard_rights());
    // Filled in when it is applied: extracting the template from the image is too slow for every plan.
    let empty = json!({"data": {template::FILE: ""}});
    objects.push(object(CONFIG_MAP, NAMESPACE, TEMPLATE, empty));
    if super::canary::is_wanted(stack) {
        objects.extend(super::canary::objects(NAME, READY));
    }
    let mut set = daemon_set(
        NAME,
        stack,
        &spec.ingress_config.f5,
        &container(stack, image),
    );
    let pod = &mut set["spec"]["template"];
    pod["spec"]["volumes"] = json!([{"name": "template", "configMap": {"name": TEMPLATE}}]);
    // It reads the template only at startup.
    pod["metadata"]["annotations"]["gatehouse/template"] = template::revision().into();
    // A running controller would hide a configuration that NGINX rejects.
    if let Some(server) = fallback::server(spec, HTTP) {
        pod["metadata"]["annotations"]["gatehouse/gateway"] = agent::sha256::of(server).into();
    }
    objects.extend(mutual_tls::with_listener(set, IngressController::F5, stack));
    Manifest {
        name: "F5 ingress controller",
        objects,
    }
}

/// Limits and timeouts that match the router's defaults, and the operator's own keys.
fn config(spec: &ClusterSpec, stack: &Stack) -> Value {
    let mut defaults = json!({
        // The router terminates TLS and redirects plain HTTP. `ssl-redirect` would loop without mutual TLS;
        // `redirect-to-https` makes X-Forwarded-Proto https.
        "ssl-redirect": "false",
        "redirect-to-https": "true",
        "stream-snippets": mutual_tls::RELAY_INCLUDE,
        "keepalive-requests": mutual_tls::REQUESTS_PER_CONNECTION,
        "client-max-body-size": "0",
        "proxy-buffering": "false",
        "proxy-buffer-size": HEAD_SIZE,
        "proxy-buffers": format!("4 {HEAD_SIZE}"),
        "proxy-connect-timeout": format!("{CONNECT_SECONDS}s"),
        // NGINX answers 502 while all pods of a Service count as failed, so the default turns a short outage into one of 10 s.
        "fail-timeout": "3s",
        "proxy-read-timeout": format!("{IDLE_SECONDS}s"),
        "proxy-send-timeout": format!("{IDLE_SECONDS}s"),
        "keepalive": "64",
        // Without it, `nginx.org/grpc-services` is ignored.
        "http2": "true",
        "worker-connections": "16384",
        // Each reload leaves workers behind for their open requests.
        "worker-shutdown-timeout": format!("{IDLE_SECONDS}s"),
        // The name that resolves to the routers in every cluster.
        "external-status-address": api_name(spec),
    });
    let passthrough = stack.mutual_tls.stage.is_passthrough(spec);
    let mut snippets = format!(
        "{}{HTTP_INCLUDE}\n\
         large_client_header_buffers 4 {HEAD_SIZE};\n\
         proxy_request_buffering off;\n\
         proxy_socket_keepalive on;\n\
         underscores_in_headers on;\n\
         ignore_invalid_headers off;\n\
         absolute_redirect off;\n",
        template::variables(passthrough)
    );
    let mut server_snippets = format!("{SERVER_INCLUDE}\n");
    // With passthrough, no router removes the headers that a client sends.
    if passthrough {
        snippets += forwarded::PASSTHROUGH_HTTP_SNIPPET;
    } else {
        defaults["real-ip-header"] = "X-Forwarded-For".into();
        defaults["real-ip-recursive"] = "true".into();
        defaults[TRUSTED] = forwarded::sources(spec).join(",").into();
        server_snippets += forwarded::SERVER_SNIPPET;
        snippets += &forwarded::http_snippet(spec);
        snippets.extend(fallback::server(spec, HTTP));
    }
    // Before 5.7, the key `http2` covers only servers with `tls:`. Later it writes this directive, and NGINX rejects a second one.
    let version = stack.version(stack::ingress::image(IngressController::F5));
    let lacks_http2 = version.is_some_and(|it| it < stack::at(5, 7, 0));
    if lacks_http2 && super::has_http2(IngressController::F5, stack) {
        snippets += "http2 on;\n";
    }
    snippets += keepalive_across_reloads(spec, stack);
    if let Some(buffer) = super::log_buffer(&spec.ingress_config.f5) {
        // Its key `access-log` accepts only syslog. A buffer belongs to the file, so this log, which stays empty, gives it one.
        snippets.extend(["access_log /dev/stdout combined ", buffer, " if=0;\n"]);
    }
    if stack.linkerd {
        // Linkerd's proxy accepts every connection and reports a dead pod by status. An application may send the same
        // statuses, so they must not mark its pods as failed.
        snippets += "proxy_next_upstream error timeout http_502 http_503 http_504;\nproxy_next_upstream_tries 3;\n";
        defaults["max-fails"] = "0".into();
    }
    defaults["server-snippets"] = server_snippets.into();
    defaults[SNIPPETS] = snippets.into();
    super::config(defaults, &spec.ingress_config.f5)
}

/// The controller reloads NGINX whenever pods change. By default, the old workers then close idle connections at once, and lose
/// the requests that are already on their way. The time is short because these workers still send requests to the old pods.
fn keepalive_across_reloads(spec: &ClusterSpec, stack: &Stack) -> &'static str {
    // 4.0.1 is the first release with NGINX 1.27.4. No release of ingress-nginx has it.
    let version = stack.version(stack::ingress::image(IngressController::F5));
    let is_supported = version.is_none_or(|it| it >= stack::at(4, 0, 1));
    // NGINX rejects a duplicate.
    let mut overrides = spec.ingress_config.f5.iter();
    let is_set =
        overrides.any(|(key, value)| key == SNIPPETS && value.contains("keepalive_min_timeout"));
    if is_supported && !is_set {
        "keepalive_min_timeout 2s;\n"
    } else {
        ""
    }
}

/// What it has to see of the whole cluster.
fn everywhere() -> Vec<Value> {
    let read = ["get", "list", "watch"];
    let networking = "networking.k8s.io";
    vec![
        rule("", &["namespaces", "pods", "secrets", "services"], &read),
        rule("discovery.k8s.io", &["endpointslices"], &read),
        rule(networking, &["ingresses", "ingressclasses"], &read),
        rule(networking, &["ingresses/status"], &["update"]),
        rule("", &["events"], &["create", "patch", "list"]),
    ]
}

fn guard_rights() -> [Value; 2] {
    let rules = [
        rule(
            "networking.k8s.io",
            &["ingresses"],
            &["list", "watch", "patch", "create", "delete"],
        ),
        rule("", &["events"], &["create", "list", "watch"]),
    ];
    cluster_rights("User", ingress_guard::USER, &rules)
}

/// Its configuration, and the labels with which it notes its version on its own pods.
fn at_home() -> Vec<Value> {
    vec![
        rule("", &["configmaps"], &["get", "list", "watch"]),
        rule("", &["pods"], &["update"]),
        rule("apps", &["daemonsets"], &["get"]),
    ]
}

fn container(stack: &Stack, image: &str) -> Value {
    let mut container = json!({
        "name": "controller",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "args": [
            format!("-nginx-configmaps=$(POD_NAMESPACE)/{NAME}"),
            format!("-ingress-class={CLASS}"),
            format!("-ingress-template-path={TEMPLATE_DIRECTORY}/{}", template::FILE),
            "-report-ingress-status=true",
            "-enable-custom-resources=false",
            // All of them write the same address, so a dead leader would only delay it.
            "-enable-leader-election=false",
            "-enable-telemetry-reporting=false",
            "-nginx-status=false",
            // Pods have no addresses of IPv6.
            "-disable-ipv6=true",
            "-health-status=true",
            "-health-status-uri=/healthz",
            format!("-ready-status-port={READY}"),
        ],
        "env": [
            field("POD_NAME", "metadata.name"),
            field("POD_NAMESPACE", "metadata.namespace"),
        ],
        "ports": mutual_tls::ports(stack, HTTP, HTTPS),
        "volumeMounts": [{"name": "template", "mountPath": TEMPLATE_DIRECTORY, "readOnly": true}],
        // Until every worker's kube-proxy has heard that it goes.
        "lifecycle": {"preStop": {"exec": {"command": ["/bin/sleep", "5"]}}},
        "readinessProbe": {
            "httpGet": {"path": super::canary::PATH, "port": READY},
            "periodSeconds": 1,
        },
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
            "runAsNonRoot": true,
            "runAsUser": 101,
        },
    });
    let version = stack.version(stack::ingress::image(IngressController::F5));
    for (minor, flag) in [
        // Without it, one Ingress that NGINX rejects makes every reload fail.
        (4, "-enable-config-safety=true"),
        (5, "-allow-empty-ingress-host=true"),
    ] {
        if let Some(arguments) = container["args"].as_array_mut()
            && version.is_none_or(|it| it >= stack::at(5, minor, 0))
        {
            arguments.push(flag.into());
        }
    }
    container
}
