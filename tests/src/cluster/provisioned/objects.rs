//! Objects that people put into clusters, as JSON for `kubectl apply`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::ca::Leaf;

/// Pods that answer with their names, and a Service before them.
#[must_use]
pub fn web(name: &str, replicas: u32) -> String {
    let container = json!({
        "name": "web",
        "image": "gatehouse.test/web:1",
        "imagePullPolicy": "Never",
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1},
        // It serves on until others are known to whoever leads people here.
        "lifecycle": {"preStop": {"exec": {"command": ["sleep", "3"]}}},
    });
    let port = json!({"port": 80});
    deployment(name, replicas, json!({"containers": [container]}), &port)
}

/// A pod that keeps what is written to `/data` on this node.
#[must_use]
pub fn ledger(name: &str, node: &str) -> String {
    let container = json!({
        "name": "web",
        "image": "gatehouse.test/web:1",
        "imagePullPolicy": "Never",
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Mi"}},
    }});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "serviceName": name,
        "selector": {"matchLabels": {"app": name}},
        "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [container], "nodeSelector": {"kubernetes.io/hostname": node}},
        },
        "volumeClaimTemplates": [claim],
    }})
    .to_string()
}

/// Lets pods of [`web`] leave their nodes only while so many others are ready.
#[must_use]
pub fn disruption_budget(name: &str, least: u32) -> String {
    let spec = json!({"minAvailable": least, "selector": {"matchLabels": {"app": name}}});
    json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

/// The double that refuses whatever it is asked about, its certificate, and a Service before it.
#[must_use]
pub fn webhook(name: &str, leaf: &Leaf) -> [String; 2] {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
        "stringData": {"tls.crt": leaf.chain, "tls.key": leaf.key},
    });
    let container = json!({
        "name": "webhook",
        "image": "gatehouse.test/webhook:1",
        "imagePullPolicy": "Never",
        "readinessProbe": {"tcpSocket": {"port": 8443}, "periodSeconds": 1},
        "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
    });
    let volume = json!({"name": "tls", "secret": {"secretName": name}});
    let pod = json!({"containers": [container], "volumes": [volume]});
    let port = json!({"port": 443, "targetPort": 8443});
    [secret.to_string(), deployment(name, 1, pod, &port)]
}

/// Has API servers ask a webhook's Service about each new ConfigMap in the namespace `asked`.
#[must_use]
pub fn ask(service: &str, ca: &str) -> String {
    let client = json!({
        "service": {"name": service, "namespace": "default", "path": "/"},
        "caBundle": STANDARD.encode(ca),
    });
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": service},
        "webhooks": [{
            "name": "asked.gatehouse.test",
            "clientConfig": client,
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
            "namespaceSelector": {"matchLabels": {"asked": "yes"}},
            "failurePolicy": "Fail",
            "sideEffects": "None",
            "timeoutSeconds": 5,
            "admissionReviewVersions": ["v1"],
        }],
    })
    .to_string()
}

/// A Deployment with this pod spec, and a Service of the same name with this port.
#[must_use]
pub fn deployment(
    name: &str,
    replicas: u32,
    pod: serde_json::Value,
    port: &serde_json::Value,
) -> String {
    let labels = json!({"app": name});
    json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {
            "selector": labels, "ports": [port],
        }},
    ]})
    .to_string()
}

/// Leads a public name to a Service.
#[must_use]
pub fn ingress(host: &str, service: &str) -> String {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "web"},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
    .to_string()
}

/// A StatefulSet whose one pod, not root, has a claim of this size at `/data`. `image` is `web` or `postgres`.
#[must_use]
pub fn stateful(name: &str, image: &str, size: &str) -> String {
    let command = (image == "web").then_some(["sleep", "86400"]);
    let container = json!({
        "name": "main",
        "image": format!("gatehouse.test/{image}:1"),
        "imagePullPolicy": "Never",
        "command": command,
        "env": [{"name": "PGHOST", "value": "/tmp"}, {"name": "PGUSER", "value": "postgres"}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let pod = json!({"terminationGracePeriodSeconds": 1, "securityContext": {"runAsUser": 65534, "fsGroup": 70}, "containers": [container]});
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    let spec = json!({
        "serviceName": name,
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    });
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}).to_string()
}
