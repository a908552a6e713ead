//! Ingress controllers on each worker, behind the NodePorts that routers send to. All of them live in one namespace, so that the
//! Service with these ports can change from one to the other.

pub(crate) mod annotations;
pub(crate) mod canary;
mod f5;
mod fallback;
mod forwarded;
mod ingress_nginx;
pub(crate) mod mutual_tls;

pub use agent::ingress_guard::CLASS;
use agent::sha256;
use config::cluster::{ClusterSpec, IngressController};
use config::ports::{INGRESS_HTTP, INGRESS_HTTPS};
pub use f5::template;
use serde_json::{Value, json};

use super::{Addon, Enabled};
use crate::model::render::manifest::{
    CLUSTER_ROLE, CLUSTER_ROLE_BINDING, CONFIG_MAP, Manifest, ROLE, ROLE_BINDING, SERVICE,
    SERVICE_ACCOUNT, binding, object,
};
use crate::model::stack::ingress::image;
use crate::model::stack::{Stack, at};

/// The namespace of all ingress controllers, and the Service before them.
pub const NAME: &str = agent::ingress_guard::NAMESPACE;
/// The label of a node that is about to go off: the ingress leaves it.
pub const WITHOUT_INGRESS: &str = "gatehouse/without-ingress";
/// The label that tells whose a pod is.
pub const LABEL: &str = "app.kubernetes.io/name";
/// The name of the manifest that leads the NodePorts to a controller.
pub const NODE_PORTS: &str = "NodePorts of the ingress";
/// Sysctls of a controller's pod, by which its pooled connections to a dead pod fail in seconds instead of 15 minutes: one that
/// carries a request after 3 s, an idle one after 5 s.
pub const SYSCTLS: [(&str, &str); 4] = [
    ("net.ipv4.tcp_retries2", "3"),
    ("net.ipv4.tcp_keepalive_time", "2"),
    ("net.ipv4.tcp_keepalive_intvl", "1"),
    ("net.ipv4.tcp_keepalive_probes", "3"),
];
const NAMESPACE: Option<&str> = Some(NAME);

/// The router's default `limits.head_bytes`, in NGINX's notation.
pub(super) const HEAD_SIZE: &str = "32k";
/// The router's default `timeouts.response_idle` and `timeouts.upgraded_idle`.
const IDLE_SECONDS: u32 = 3600;
/// How long a dead pod delays a request. It outlasts one lost SYN, which is sent again after 1 s.
const CONNECT_SECONDS: u32 = 2;
/// The first minor release of Kubernetes in which DaemonSets have `maxSurge` by default.
const WITH_SURGE: u16 = 22;
/// Defines the `Connection` header of requests to pods. NTLM and Negotiate authenticate the connection (RFC 4559, section 6),
/// so one that carried them must not return to the pool, where the next client would inherit the login.
const CONNECTION_HEADER: &str = "\
map $http_upgrade:$http_authorization $gatehouse_connection {
: '';
~*^:(NTLM|Negotiate) close;
~^: '';
~*:(NTLM|Negotiate) 'upgrade, close';
default upgrade;
}
";

pub(super) const INGRESS_NGINX: Addon = Addon {
    name: ingress_nginx::NAME,
    enabled: Enabled::When(|_, stack| stack.ingress.contains(&IngressController::IngressNginx)),
    components: &["ingress-nginx"],
    manifest: |it| {
        let image = it.image(image(IngressController::IngressNginx));
        Some(ingress_nginx::manifest(it.spec, it.stack, image))
    },
};

pub(super) const F5: Addon = Addon {
    name: f5::NAME,
    enabled: Enabled::When(|_, stack| stack.ingress.contains(&IngressController::F5)),
    components: &["nginx-ingress"],
    manifest: |it| {
        let image = it.image(image(IngressController::F5));
        Some(f5::manifest(it.spec, it.stack, image))
    },
};

pub(super) const SERVICE_PORTS: Addon = Addon {
    name: "ingress-ports",
    enabled: Enabled::When(|_, stack| !stack.ingress.is_empty()),
    components: &[],
    manifest: |it| Some(node_ports(*it.stack.ingress.first()?)),
};

/// The name of a controller's pods, by [`LABEL`].
#[must_use]
pub const fn name(controller: IngressController) -> &'static str {
    match controller {
        IngressController::F5 => f5::NAME,
        IngressController::IngressNginx => ingress_nginx::NAME,
    }
}

/// Whether gRPC reaches the pods. The router negotiates HTTP/2 by ALPN, so it needs TLS to the ingress.
#[must_use]
pub fn serves_grpc(spec: &ClusterSpec, stack: &Stack) -> bool {
    let stage = stack.mutual_tls.stage;
    stack
        .ingress
        .first()
        .is_some_and(|it| has_http2(*it, stack))
        && (stage.is_announced() || stage.is_passthrough(spec))
}

/// Whether a controller has NGINX 1.25.1, which serves both HTTP versions on one plain port.
fn has_http2(controller: IngressController, stack: &Stack) -> bool {
    let since = match controller {
        IngressController::F5 => at(3, 2, 0),
        IngressController::IngressNginx => at(1, 10, 1),
    };
    stack
        .version(image(controller))
        .is_none_or(|it| it >= since)
}

/// A controller with everything but the way to it.
#[must_use]
pub fn controller(
    controller: IngressController,
    spec: &ClusterSpec,
    stack: &Stack,
    image: &str,
) -> Manifest {
    match controller {
        IngressController::F5 => f5::manifest(spec, stack, image),
        IngressController::IngressNginx => ingress_nginx::manifest(spec, stack, image),
    }
}

/// The NodePorts, which lead to this controller.
fn node_ports(controller: IngressController) -> Manifest {
    let service = json!({"spec": {
        "type": "NodePort",
        // Routers notice a dead worker at once. Other workers would forward to it until Kubernetes does, 45 s later.
        "externalTrafficPolicy": "Local",
        "selector": {LABEL: name(controller)},
        "ports": [
            {"name": "http", "port": 80, "targetPort": "http", "nodePort": INGRESS_HTTP},
            {"name": "https", "port": 443, "targetPort": "https", "nodePort": INGRESS_HTTPS},
        ],
    }});
    Manifest {
        name: NODE_PORTS,
        objects: vec![object(SERVICE, NAMESPACE, NAME, service)],
    }
}

/// The parameters that buffer the access log, unless the operator's keys say where to log: NGINX rejects a buffer for syslog, and
/// two different buffers for one file. Up to 4 KiB, the writes of several workers to a pipe do not interleave.
fn log_buffer(overrides: &[(String, String)]) -> Option<&'static str> {
    let is_set = |(key, value): &(String, String)| {
        key.ends_with("access-log-path") || value.contains("access_log")
    };
    (!overrides.iter().any(is_set)).then_some("buffer=4k flush=1s")
}

/// What a controller is made of: rights in the whole cluster and at home, its configuration, and its class.
fn objects(
    name: &str,
    [everywhere, at_home]: [Vec<Value>; 2],
    config: Value,
    class: Option<Value>,
) -> Vec<Value> {
    let mut objects = vec![
        object(["v1", "Namespace"], None, NAME, json!({})),
        object(SERVICE_ACCOUNT, NAMESPACE, name, json!({})),
        object(CLUSTER_ROLE, None, name, json!({"rules": everywhere})),
        binding(CLUSTER_ROLE_BINDING, NAME, name, name),
        object(ROLE, NAMESPACE, name, json!({"rules": at_home})),
        binding(ROLE_BINDING, NAME, name, name),
        object(CONFIG_MAP, NAMESPACE, name, config),
    ];
    objects.extend(class);
    objects
}

/// A ConfigMap's content: the operator's keys override the defaults, except that snippets and trusted ranges are appended.
fn config(mut defaults: Value, overrides: &[(String, String)]) -> Value {
    for (key, value) in overrides {
        let value = match defaults[key].as_str() {
            Some(ours) if key.trim_end_matches('s').ends_with("-snippet") => {
                format!("{ours}{value}")
            }
            Some(ours) if [f5::TRUSTED, ingress_nginx::TRUSTED].contains(&key.as_str()) => {
                format!("{ours},{value}")
            }
            _ => value.clone(),
        };
        defaults[key] = value.into();
    }
    json!({ "data": defaults })
}

/// The class of whoever names no other. An Ingress without one gets it.
fn class(controller: &str) -> Value {
    let spec = json!({"spec": {"controller": controller}});
    let mut class = object(["networking.k8s.io/v1", "IngressClass"], None, CLASS, spec);
    class["metadata"]["annotations"] = json!({
        "ingressclass.kubernetes.io/is-default-class": "true",
    });
    class
}

/// A value out of the pod's own description.
fn field(name: &str, path: &str) -> Value {
    json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}})
}

/// One pod on each worker, unless the worker is about to go off. `overrides` are the operator's ConfigMap keys.
fn daemon_set(
    name: &str,
    stack: &Stack,
    overrides: &[(String, String)],
    container: &Value,
) -> Value {
    let mut annotations = mesh_annotations(stack, container);
    // Running pods would keep their configuration if NGINX rejects a key, and only their successors would fail, much later.
    annotations["gatehouse/config"] = sha256::of(json!(overrides).to_string()).into();
    let labels = json!({LABEL: name});
    let stays = json!({"key": WITHOUT_INGRESS, "operator": "DoesNotExist"});
    let sysctls = SYSCTLS.map(|(name, value)| json!({"name": name, "value": value}));
    // A worker's NodePorts lead to its own pod only, so the new pod starts before the old one stops.
    let rolling = match stack.kubernetes.minor >= WITH_SURGE {
        true => json!({"maxUnavailable": 0, "maxSurge": 1}),
        false => json!({"maxUnavailable": 1}),
    };
    let spec = json!({"spec": {
        "selector": {"matchLabels": labels},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
        "template": {
            "metadata": {"labels": labels, "annotations": annotations},
            "spec": {
                "priorityClassName": "system-cluster-critical",
                "serviceAccountName": name,
                "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [{"matchExpressions": [stays]}],
                }}},
                // Requests that are under way are answered first.
                "terminationGracePeriodSeconds": 300,
                "securityContext": {"sysctls": sysctls},
                "containers": [container],
            },
        },
    }});
    object(["apps/v1", "DaemonSet"], NAMESPACE, name, spec)
}

/// Puts the controller into the mesh, so that its requests to meshed pods are encrypted.
fn mesh_annotations(stack: &Stack, container: &Value) -> Value {
    if !stack.linkerd {
        return json!({});
    }
    let ports = container["ports"].as_array().into_iter().flatten();
    let ports: Vec<String> = ports.map(|it| it["containerPort"].to_string()).collect();
    json!({
        "linkerd.io/inject": "enabled",
        // Routers are outside the mesh; the proxy would add a hop and nothing else.
        "config.linkerd.io/skip-inbound-ports": ports.join(","),
        // A new Linkerd replaces these proxies too.
        "gatehouse/linkerd": stack.versions.get("linkerd"),
    })
}
