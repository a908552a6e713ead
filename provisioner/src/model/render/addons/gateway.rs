//! The Gateway API: Traefik behind the ingress, with one Gateway that every namespace can use.

use config::cluster::{ClusterSpec, Gateway};
use serde_json::{Value, json};

use super::{Addon, Enabled, Input, ingress};
use crate::model::render::manifest::{
    CLUSTER_ROLE, CLUSTER_ROLE_BINDING, Manifest, SERVICE, SERVICE_ACCOUNT, binding, object, rule,
};
use crate::model::render::registrar::api_name;

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";
const API: &str = "gateway.networking.k8s.io/v1";
/// The bundle item with the CRDs.
pub(crate) const DEFINITIONS: &str = "manifests/gateway-api.yaml";
const IMAGE: &str = "images/traefik.tar";
pub(crate) const NAMESPACE: &str = "gateway-system";
/// The name of the Gateway and of its class.
pub(crate) const GATEWAY: &str = "gatehouse";
/// The name of Traefik's objects, which must not collide with those of its chart.
const NAME: &str = "gatehouse-traefik";
/// Traefik serves a listener only on an entry point with the same port.
const HTTP: u16 = 80;
const PING: u16 = 8080;

pub(crate) const ADDON: Addon = Addon {
    name: "gateway",
    enabled: Enabled::Field(|spec, _| spec.gateway == Gateway::Builtin),
    components: &["traefik", "gateway-api"],
    manifest: |it| Some(manifest(it)),
};

/// The host name and port to which the ingress sends the requests that no Ingress has.
pub(super) fn backend(spec: &ClusterSpec) -> Option<String> {
    let (namespace, name, port) = match &spec.gateway {
        Gateway::Off => return None,
        Gateway::Builtin => (NAMESPACE, NAME, HTTP),
        Gateway::Service {
            namespace,
            name,
            port,
        } => (namespace.as_str(), name.as_str(), *port),
    };
    Some(format!(
        "{name}.{namespace}.svc.{}:{port}",
        spec.dns.cluster_domain
    ))
}

/// Whether an object exists only with the CRDs.
pub(crate) fn needs_definitions(object: &Value) -> bool {
    object["apiVersion"] == API
}

fn manifest(input: &Input<'_>) -> Manifest {
    let labels = json!({ingress::LABEL: NAME});
    let own = |kind, spec| object(kind, Some(NAMESPACE), NAME, json!({"spec": spec}));
    // Traefik believes the forwarded headers of all pods, so only the ingress may connect.
    let from_ingress = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": ingress::NAME}}});
    let policy = json!({"podSelector": {"matchLabels": labels}, "policyTypes": ["Ingress", "Egress"], "ingress": [{"from": [from_ingress]}], "egress": [{}]});
    let listener = json!({"name": "http", "protocol": "HTTP", "port": HTTP, "allowedRoutes": {"namespaces": {"from": "All"}}});
    let objects = vec![
        object(["v1", "Namespace"], None, NAMESPACE, json!({})),
        object(SERVICE_ACCOUNT, Some(NAMESPACE), NAME, json!({})),
        object(CLUSTER_ROLE, None, NAME, json!({"rules": rights()})),
        binding(CLUSTER_ROLE_BINDING, NAMESPACE, NAME, NAME),
        aggregated("edit", &["*"]),
        aggregated("view", &["get", "list", "watch"]),
        own(["networking.k8s.io/v1", "NetworkPolicy"], policy),
        // Headless, so that NGINX knows each pod and can skip a dead one.
        own(
            SERVICE,
            json!({"clusterIP": "None", "selector": labels, "ports": [{"name": "http", "port": HTTP}]}),
        ),
        own(
            ["policy/v1", "PodDisruptionBudget"],
            json!({"maxUnavailable": 1, "selector": {"matchLabels": labels}}),
        ),
        own(["apps/v1", "Deployment"], deployment(input, &labels)),
        object(
            [API, "GatewayClass"],
            None,
            GATEWAY,
            json!({"spec": {"controllerName": "traefik.io/gateway-controller"}}),
        ),
        object(
            [API, "Gateway"],
            Some(NAMESPACE),
            GATEWAY,
            json!({"spec": {"gatewayClassName": GATEWAY, "listeners": [listener]}}),
        ),
    ];
    Manifest {
        name: ADDON.name,
        objects,
    }
}

fn rights() -> Vec<Value> {
    let read = ["get", "list", "watch"];
    vec![
        rule(
            "",
            &["configmaps", "namespaces", "secrets", "services"],
            &read,
        ),
        rule("discovery.k8s.io", &["endpointslices"], &read),
        rule(GROUP, &["*"], &read),
        rule(GROUP, &["*/status"], &["update"]),
    ]
}

/// Gives a built-in role the rights over routes that it has over Ingresses.
fn aggregated(role: &str, verbs: &[&str]) -> Value {
    let rules = [rule(
        GROUP,
        &["grpcroutes", "httproutes", "referencegrants"],
        verbs,
    )];
    let mut object = object(
        CLUSTER_ROLE,
        None,
        &format!("gatehouse-routes-{role}"),
        json!({"rules": rules}),
    );
    object["metadata"]["labels"][format!("rbac.authorization.k8s.io/aggregate-to-{role}")] =
        "true".into();
    object
}

fn deployment(input: &Input<'_>, labels: &Value) -> Value {
    let web = "--entrypoints.web";
    let container = json!({
        "name": "traefik",
        "image": input.image(IMAGE),
        "imagePullPolicy": "IfNotPresent",
        "args": [
            format!("{web}.address=:{HTTP}"),
            format!("{web}.forwardedheaders.trustedips={}", input.spec.networks.pods),
            // Applications get the same X-Forwarded-For as behind an Ingress.
            format!("{web}.forwardedheaders.notappendxforwardedfor=true"),
            // The default ends uploads and gRPC streams after a minute. The router has the timeouts.
            format!("{web}.transport.respondingtimeouts.readtimeout=0"),
            format!("{web}.transport.lifecycle.gracetimeout=280s"),
            format!("--entrypoints.traefik.address=:{PING}"),
            "--ping=true",
            "--providers.kubernetesgateway=true",
            format!("--providers.kubernetesgateway.statusaddress.hostname={}", api_name(input.spec)),
            // By default, it learns of a stopping pod up to 2 s late.
            "--providers.providersthrottleduration=100ms",
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
        ],
        "ports": [{"name": "http", "containerPort": HTTP}],
        "readinessProbe": {"httpGet": {"path": "/ping", "port": PING}, "initialDelaySeconds": 3, "periodSeconds": 2, "timeoutSeconds": 5},
        // Until NGINX has resolved the Service again.
        "lifecycle": {"preStop": {"sleep": {"seconds": 15}}},
        "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": true},
    });
    let spread = json!({"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": labels}});
    json!({
        "replicas": input.spec.workers.len().clamp(1, 2),
        "minReadySeconds": 5,
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": {
                "priorityClassName": "system-cluster-critical",
                "serviceAccountName": NAME,
                "terminationGracePeriodSeconds": 300,
                "topologySpreadConstraints": [spread],
                "securityContext": {
                    "runAsNonRoot": true,
                    "runAsUser": 65532,
                    "seccompProfile": {"type": "RuntimeDefault"},
                    "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}],
                },
                "containers": [container],
            },
        },
    })
}
