//! The port for routers, on which the HTTP servers of the controller's NGINX terminate mutual TLS.
//!
//! NGINX selects one server for the handshake by SNI, and another for each request by `Host`. The server that routers name in the
//! handshake verifies their certificate, and every server on the port checks the result.
//!
//! Old and new pods share the controller's ConfigMap during a rollout. So it only includes files by patterns, which match
//! nothing in a pod that does not mount them.

use agent::sha256;
use config::cluster::IngressController;
use serde_json::{Value, json};

use super::NAMESPACE;
use crate::model::render::ingress_certificate::{CERTIFICATE_MOUNT, DIRECTORY, FILE, SERVER_NAME};
use crate::model::render::manifest::{CONFIG_MAP, object};
use crate::model::stack::Stack;
use crate::model::stack::mutual_tls::Stage;

/// For the `http` block, before any other server on the port.
pub(super) const HTTP_INCLUDE: &str = "include /etc/gatehouse-mutual-tls/http*.conf;";
/// For every `server` block.
pub(super) const SERVER_INCLUDE: &str = "include /etc/gatehouse-mutual-tls/server*.conf;";
/// Replaces [`SERVER_INCLUDE`] in the default server of F5's controller.
pub(super) const DEFAULT_INCLUDE: &str = "include /etc/gatehouse-mutual-tls/default*.conf;";
const CONFIG_MOUNT: &str = "/etc/gatehouse-mutual-tls";
pub(crate) const PORT: u16 = 8444;

/// For the `stream` block. The previous release may have left pods whose relay terminates mutual TLS, and they must serve until they
/// are replaced.
pub(super) const RELAY_INCLUDE: &str = "include /etc/gatehouse-routers/*.conf;\n";
/// The source address of that relay's connections. Sidecars and `kubectl port-forward` use 127.0.0.1.
pub(super) const RELAY: &str = "127.0.0.2";

/// Routers cannot resume sessions, so their connections last ten times as long as by default. NGINX keeps the client address of
/// each request until the connection closes.
pub(super) const REQUESTS_PER_CONNECTION: &str = "10000";

/// A resumed session keeps the verification result of the server that created it, which may trust another CA (CVE-2025-23419).
const NO_RESUMPTION: &str = "ssl_session_cache off;\nssl_session_tickets off;\n";
/// 444 closes the connection, so a router tries another worker. A status would reach the visitor, or an `error_page` in a pod.
const CHECK: &str = "if ($gatehouse_refused) { return 444; }\n";
/// With a variable for its path, NGINX reads the certificate at each handshake, so a renewal needs no reload.
const CERTIFICATE: &str =
    "ssl_certificate $gatehouse_certificate;\nssl_certificate_key $gatehouse_certificate;\n";

/// The port that the Service's `https` leads to: the routers' port, or else the controller's own.
pub(super) fn https_port(stack: &Stack, own: u16) -> u16 {
    match stack.mutual_tls.stage {
        Stage::Off => own,
        _ => PORT,
    }
}

/// A controller's container ports, if it listens on `http` and `https` by itself.
pub(super) fn ports(stack: &Stack, http: u16, https: u16) -> Value {
    let port = |name: &str, number: u16| json!({"name": name, "containerPort": number});
    let public = https_port(stack, https);
    let own = (public != https).then(|| port("tls", https));
    [port("http", http), port("https", public)]
        .into_iter()
        .chain(own)
        .collect()
}

/// A controller's DaemonSet, with the listener and its ConfigMap if the cluster has one.
pub(super) fn with_listener(
    mut set: Value,
    controller: IngressController,
    stack: &Stack,
) -> Vec<Value> {
    if stack.mutual_tls.stage == Stage::Off {
        return vec![set];
    }
    let name = format!("{}-mutual-tls", super::name(controller));
    let data = json!({"data": files(controller, stack)});
    let pod = &mut set["spec"]["template"];
    // The controller does not reload NGINX when a mounted file changes.
    pod["metadata"]["annotations"]["gatehouse/routers"] = sha256::of(data.to_string()).into();
    for (volume, path) in [
        (
            json!({"name": "routers", "configMap": {"name": name}}),
            CONFIG_MOUNT,
        ),
        (
            json!({"name": "certificate", "hostPath": {"path": DIRECTORY, "type": "DirectoryOrCreate"}}),
            CERTIFICATE_MOUNT,
        ),
    ] {
        let mount = json!({"name": volume["name"], "mountPath": path, "readOnly": true});
        push(&mut pod["spec"]["containers"][0]["volumeMounts"], mount);
        push(&mut pod["spec"]["volumes"], volume);
    }
    vec![object(CONFIG_MAP, NAMESPACE, &name, data), set]
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

/// The content of the mounted directory.
fn files(controller: IngressController, stack: &Stack) -> Value {
    let has_http2 = super::has_http2(controller, stack);
    let mut files = json!({"ca.crt": stack.mutual_tls.router_ca, "http.conf": http(has_http2)});
    let server = format!("{NO_RESUMPTION}{CHECK}");
    match controller {
        IngressController::F5 => {
            files["server.conf"] = format!("listen {PORT} ssl;\n{server}").into();
            // NGINX demands a certificate of a port's default server.
            files["default.conf"] =
                format!("listen {PORT} ssl default_server;\n{CERTIFICATE}{server}").into();
        }
        // The port is its HTTPS port, on which all its servers listen.
        IngressController::IngressNginx => files["server.conf"] = server.into(),
    }
    files
}

/// The condition of [`CHECK`], and two servers that answer health checks.
///
/// The second one verifies certificates. It cannot be the port's default server, because NGINX would then answer 421 for unknown
/// hosts. So the first one is the default unless the controller declares its own, which F5's does from 5.5.
///
/// NGINX takes a client's address only from the sources in `set_real_ip_from`. A router at any other address is refused too, or
/// allow lists would apply to the router's address.
fn http(has_http2: bool) -> String {
    let http2 = if has_http2 { "http2 on;\n" } else { "" };
    let shared = format!(
        "listen {PORT} ssl;
{http2}ssl_protocols TLSv1.3;
{CERTIFICATE}{NO_RESUMPTION}{CHECK}access_log off;
location = /healthz {{ return 200; }}
location / {{ return 404; }}
"
    );
    // A dot stands for a full handshake. ingress-nginx lowers `ssl_buffer_size`, the size of TLS records, to 4k.
    format!(
        "geo $gatehouse_certificate {{ default {CERTIFICATE_MOUNT}/{FILE}; }}
map $server_port:$gatehouse_untrusted:$ssl_client_verify:$ssl_session_reused:$ssl_server_name $gatehouse_refused {{
{PORT}:0:SUCCESS:.:{SERVER_NAME} 0;
~^{PORT}: 1;
default 0;
}}
server {{
server_name default.{SERVER_NAME};
{shared}}}
server {{
server_name {SERVER_NAME};
ssl_client_certificate {CONFIG_MOUNT}/ca.crt;
ssl_verify_client on;
ssl_buffer_size 16k;
{shared}}}
"
    )
}
