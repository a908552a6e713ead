//! The listener for routers: a `stream` server in the controller's NGINX that verifies their certificate and relays the connection
//! to the HTTP port. HTTP servers verify clients per host name, which would leave that to each Ingress. The relay does not parse
//! what it carries, so it also suits HTTP/2.

use agent::sha256;
use config::cluster::IngressController;
use serde_json::{Value, json};

use super::{IDLE_SECONDS, NAMESPACE};
use crate::model::render::ingress_certificate::{CERTIFICATE_MOUNT, DIRECTORY, FILE};
use crate::model::render::manifest::{CONFIG_MAP, object};
use crate::model::stack::Stack;
use crate::model::stack::mutual_tls::Stage;

/// The source address of relayed connections. Sidecars and `kubectl port-forward` use 127.0.0.1.
pub(super) const RELAY: &str = "127.0.0.2";
const PORT: u16 = 8444;
const CONFIG_MOUNT: &str = "/etc/gatehouse-routers";

/// For the `stream` block. Old and new pods share the ConfigMap during a rollout; in a pod without the listener this matches no file.
pub(super) fn stream_snippet() -> String {
    format!("include {CONFIG_MOUNT}/*.conf;\n")
}

/// A controller's container ports. The Service leads to the one named `https`.
pub(super) fn ports(stack: &Stack, http: u16, https: u16) -> Value {
    let port = |name: &str, number: u16| json!({"name": name, "containerPort": number});
    match stack.mutual_tls.stage {
        Stage::Off => json!([port("http", http), port("https", https)]),
        _ => json!([port("http", http), port("https", PORT), port("tls", https)]),
    }
}

/// A controller's DaemonSet, with the listener and its ConfigMap if the cluster has one.
pub(super) fn with_listener(
    mut set: Value,
    controller: IngressController,
    stack: &Stack,
    http: u16,
) -> Vec<Value> {
    if stack.mutual_tls.stage == Stage::Off {
        return vec![set];
    }
    let name = format!("{}-routers", super::name(controller));
    let listener = listener(http, super::has_http2(controller, stack));
    let data = json!({"data": {"ca.crt": stack.mutual_tls.router_ca, "listener.conf": listener}});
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

/// With a variable for its path, NGINX reads the certificate at each handshake, so a renewal needs no reload.
/// It cannot be a `map`: F5's template sets `map_hash_max_size` after the snippets, which NGINX then rejects.
fn listener(http: u16, has_http2: bool) -> String {
    let alpn = if has_http2 {
        " ssl_alpn h2 http/1.1;"
    } else {
        ""
    };
    // The timeouts of the router and of the HTTP server come first, even if the operator raises them.
    let timeout = 24 * IDLE_SECONDS;
    format!(
        "geo $gatehouse_certificate {{ default {CERTIFICATE_MOUNT}/{FILE}; }}
server {{
    listen {PORT} ssl;
    ssl_protocols TLSv1.3;{alpn}
    ssl_certificate $gatehouse_certificate;
    ssl_certificate_key $gatehouse_certificate;
    ssl_client_certificate {CONFIG_MOUNT}/ca.crt;
    ssl_verify_client on;
    ssl_handshake_timeout 10s;
    access_log off;
    proxy_bind {RELAY};
    proxy_pass 127.0.0.1:{http};
    proxy_timeout {timeout}s;
}}
"
    )
}
