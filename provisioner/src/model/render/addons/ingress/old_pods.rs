//! The controllers' pods of 0.2.0, in which a `stream` server terminates mutual TLS and relays each connection to the HTTP port.
//!
//! Replacing a pod ends its WebSockets, which an upgrade of Gatehouse must not do. So a DaemonSet keeps the pod template of 0.2.0
//! for as long as its inputs stay the same. The first change that would replace the pods anyway, such as a new image or client CA,
//! brings the current template, and the DaemonSet never returns to the old one. Both kinds of pod load the same ConfigMap.
//!
//! The texts in this file are hashed into the pod template, so they must not change.

use std::collections::BTreeMap;

use config::cluster::{ClusterSpec, IngressController};
use serde_json::{Value, json};

use super::mutual_tls::{Mount, PORT, SERVER_INCLUDE};
use super::{F5, INGRESS_NGINX, NAME};
use crate::model::render::addons::Input;
use crate::model::render::ingress_certificate::{CERTIFICATE_MOUNT, FILE};
use crate::model::stack::Stack;

/// For the `stream` block. It matches no file in a current pod.
pub(super) const RELAY_INCLUDE: &str = "include /etc/gatehouse-routers/*.conf;\n";
/// The source address of the relay's connections. Sidecars and `kubectl port-forward` use 127.0.0.1.
pub(super) const RELAY: &str = "127.0.0.2";
/// The revision of the patches to F5's template in 0.2.0.
pub(super) const TEMPLATE_REVISION: &str =
    "61c88b15c29ede86099eb75acd3feb6bbb8be10d51b903d47e4edec959898efc";
const CONFIG_MOUNT: &str = "/etc/gatehouse-routers";

/// Returns the controllers whose DaemonSet in `live` has the pod template that 0.2.0 would render for this cluster now.
pub(crate) fn controllers(
    spec: &ClusterSpec,
    stack: &Stack,
    images: &BTreeMap<String, String>,
    live: &[Value],
) -> Vec<IngressController> {
    let mut old_stack = stack.clone();
    old_stack.old_ingress_pods.clone_from(&stack.ingress);
    let input = Input {
        spec,
        stack: &old_stack,
        images,
    };
    let has_old_pods = |controller: &IngressController| {
        let addon = match controller {
            IngressController::F5 => F5,
            IngressController::IngressNginx => INGRESS_NGINX,
        };
        let rendered = addon.render(&input).map(|it| it.objects);
        let rendered = rendered.unwrap_or_default();
        let running = pod_inputs(live, *controller);
        running.is_some() && running == pod_inputs(&rendered, *controller)
    };
    stack.ingress.iter().copied().filter(has_old_pods).collect()
}

/// Returns the image of a controller's pods, and the annotations with the hashes of everything else that replaces them.
fn pod_inputs(
    objects: &[Value],
    controller: IngressController,
) -> Option<(&Value, BTreeMap<&String, &Value>)> {
    let set = objects.iter().find(|object| {
        object["kind"] == "DaemonSet"
            && object["metadata"]["namespace"] == NAME
            && object["metadata"]["name"] == super::name(controller)
    })?;
    let pod = &set["spec"]["template"];
    let annotations = pod["metadata"]["annotations"].as_object()?.iter();
    let hashes = annotations.filter(|(key, _)| key.starts_with("gatehouse/"));
    Some((&pod["spec"]["containers"][0]["image"], hashes.collect()))
}

/// Returns the gateway's server as 0.2.0 hashed it.
pub(super) fn fallback_server(current: &str) -> String {
    current.replace(&format!("{SERVER_INCLUDE}\n"), "")
}

/// Returns the ConfigMap with the relay to the port `http`.
pub(super) fn relay(controller: IngressController, stack: &Stack, http: u16) -> Mount {
    let alpn = if super::has_http2(controller, stack) {
        " ssl_alpn h2 http/1.1;"
    } else {
        ""
    };
    let listener = format!(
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
    proxy_timeout 86400s;
}}
"
    );
    Mount {
        config_map: format!("{}-routers", super::name(controller)),
        directory: CONFIG_MOUNT,
        files: json!({"ca.crt": stack.mutual_tls.router_ca, "listener.conf": listener}),
    }
}
