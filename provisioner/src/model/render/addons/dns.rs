//! Cluster DNS: CoreDNS, as its own deployment for Kubernetes has it (coredns/deployment).

use agent::sha256;
use config::cluster::ClusterSpec;
use serde_json::{Value, json};

use super::{Addon, Enabled};
use crate::model::render::manifest::{
    CLUSTER_ROLE, CLUSTER_ROLE_BINDING, CONFIG_MAP, Manifest, SERVICE, SERVICE_ACCOUNT, binding,
    object, rule,
};
use crate::model::render::{DNS_SERVICE, nth};
use crate::model::stack::Stack;

const NAMESPACE: Option<&str> = Some("kube-system");
const NAME: &str = "coredns";
/// The first minor release of Kubernetes in which spread constraints have `matchLabelKeys` by default.
const WITH_LABEL_KEYS: u16 = 27;

pub(super) const ADDON: Addon = Addon {
    name: NAME,
    enabled: Enabled::Always,
    components: &[NAME],
    manifest: |it| Some(manifest(it.spec, it.stack, it.image("images/dns.tar"))),
};

fn manifest(spec: &ClusterSpec, stack: &Stack, image: &str) -> Manifest {
    let labels = json!({"k8s-app": "kube-dns"});
    let watch = ["list", "watch"];
    let roles = [
        rule("", &["endpoints", "services", "pods", "namespaces"], &watch),
        rule("discovery.k8s.io", &["endpointslices"], &watch),
    ];
    let address = nth(&spec.networks.services, DNS_SERVICE).to_string();
    let service = json!({"spec": {
        "clusterIP": address,
        "selector": labels,
        "ports": [
            {"name": "dns", "port": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
            {"name": "metrics", "port": 9153, "protocol": "TCP"},
        ],
    }});
    let mut service = object(SERVICE, NAMESPACE, "kube-dns", service);
    // Monitoring stacks find it by this label.
    service["metadata"]["labels"]["k8s-app"] = "kube-dns".into();
    // `policy/v1` came with 1.21, and what it replaced went with 1.25.
    let policy = if stack.kubernetes.minor < 21 {
        "policy/v1beta1"
    } else {
        "policy/v1"
    };
    let budget = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}});
    Manifest {
        name: "cluster DNS",
        objects: vec![
            object(SERVICE_ACCOUNT, NAMESPACE, NAME, json!({})),
            object(
                CLUSTER_ROLE,
                None,
                "system:coredns",
                json!({"rules": roles}),
            ),
            binding(CLUSTER_ROLE_BINDING, "kube-system", NAME, "system:coredns"),
            object(
                CONFIG_MAP,
                NAMESPACE,
                NAME,
                json!({"data": {"Corefile": corefile(spec)}}),
            ),
            service,
            object([policy, "PodDisruptionBudget"], NAMESPACE, NAME, budget),
            object(
                ["apps/v1", "Deployment"],
                NAMESPACE,
                NAME,
                deployment(spec, stack, image, &labels),
            ),
        ],
    }
}

/// Users choose only a host name and socket addresses in it.
fn corefile(spec: &ClusterSpec) -> String {
    let servers = spec.dns.name_servers.iter().map(ToString::to_string);
    let upstreams = match spec.dns.name_servers.is_empty() {
        true => "/etc/resolv.conf".to_owned(),
        false => servers.collect::<Vec<_>>().join(" "),
    };
    format!(
        ".:53 {{
    errors
    health {{
        lameduck 5s
    }}
    ready
    kubernetes {} in-addr.arpa ip6.arpa {{
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }}
    prometheus :9153
    forward . {upstreams} {{
        max_concurrent 1000
    }}
    cache 30
    loop
    reload
    loadbalance
}}
",
        spec.dns.cluster_domain
    )
}

fn deployment(spec: &ClusterSpec, stack: &Stack, image: &str, labels: &Value) -> Value {
    // A cordoned worker still counts, so an evicted replica waits for it instead of joining the other replica for good.
    let mut spread = json!({
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": labels},
    });
    if stack.kubernetes.minor >= WITH_LABEL_KEYS {
        spread["matchLabelKeys"] = json!(["pod-template-hash"]);
    }
    let (replicas, rolling) = match spec.workers.len() {
        0 | 1 => (1, json!({"maxUnavailable": 0, "maxSurge": 1})),
        _ => (2, json!({"maxUnavailable": 1, "maxSurge": 0})),
    };
    let container = json!({
        "name": NAME,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "args": ["-conf", "/etc/coredns/Corefile"],
        "ports": [
            {"name": "dns", "containerPort": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"},
            {"name": "metrics", "containerPort": 9153, "protocol": "TCP"},
        ],
        "resources": {
            "limits": {"memory": "170Mi"},
            "requests": {"cpu": "100m", "memory": "70Mi"},
        },
        "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns", "readOnly": true}],
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
        },
        "livenessProbe": {
            "httpGet": {"path": "/health", "port": 8080},
            "initialDelaySeconds": 60,
            "timeoutSeconds": 5,
            "failureThreshold": 5,
        },
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 2},
    });
    json!({"spec": {
        "replicas": replicas,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
        "selector": {"matchLabels": labels},
        "template": {
            // CoreDNS would take up to two minutes to notice a new Corefile.
            "metadata": {"labels": labels, "annotations": {"gatehouse/corefile": sha256::of(corefile(spec))}},
            "spec": {
                "priorityClassName": "system-cluster-critical",
                "serviceAccountName": NAME,
                "topologySpreadConstraints": [spread],
                // Gives CoreDNS the host's name servers.
                "dnsPolicy": "Default",
                "containers": [container],
                "volumes": [{"name": "config", "configMap": {"name": NAME}}],
            },
        },
    }})
}
