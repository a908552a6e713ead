//! metrics-server, for `kubectl top` and autoscaling. It verifies the kubelets' certificates, and the API servers verify its own.

use serde_json::{Value, json};

use super::{Addon, Enabled, Input};
use crate::model::render::manifest::{
    CLUSTER_ROLE, CLUSTER_ROLE_BINDING, Manifest, ROLE_BINDING, SERVICE, SERVICE_ACCOUNT, binding,
    object, rule,
};

/// The name of its objects, which must not collide with those of the upstream chart.
pub(crate) const NAME: &str = "gatehouse-metrics-server";
pub(crate) const NAMESPACE: &str = "kube-system";
const IMAGE: &str = "images/metrics-server.tar";
const PORT: u16 = 4443;

pub(crate) const ADDON: Addon = Addon {
    name: "metrics-server",
    enabled: Enabled::Switch { default: true },
    components: &["metrics-server"],
    manifest: |it| Some(manifest(it)),
};

/// The certificate is filled in when this is applied.
fn manifest(input: &Input<'_>) -> Manifest {
    let labels = json!({"k8s-app": NAME});
    let own = |kind, rest| object(kind, Some(NAMESPACE), NAME, rest);
    let api = json!({"spec": {
        "service": {"namespace": NAMESPACE, "name": NAME, "port": PORT},
        "group": "metrics.k8s.io",
        "version": "v1beta1",
        "groupPriorityMinimum": 100,
        "versionPriority": 100,
        "insecureSkipTLSVerify": false,
        "caBundle": "",
    }});
    let mut objects = rights();
    objects.extend([
        own(
            ["v1", "Secret"],
            json!({"data": {"tls.crt": "", "tls.key": ""}}),
        ),
        own(
            SERVICE,
            json!({"spec": {"selector": labels, "ports": [{"name": "https", "port": PORT}]}}),
        ),
        own(
            ["policy/v1", "PodDisruptionBudget"],
            json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}}),
        ),
        own(["apps/v1", "Deployment"], deployment(input, &labels)),
        object(
            ["apiregistration.k8s.io/v1", "APIService"],
            None,
            "v1beta1.metrics.k8s.io",
            api,
        ),
    ]);
    Manifest {
        name: ADDON.name,
        objects,
    }
}

fn rights() -> Vec<Value> {
    let read = ["get", "list", "watch"];
    let rules = [
        rule("", &["nodes", "pods"], &read),
        rule("", &["nodes/metrics"], &["get"]),
        rule("authentication.k8s.io", &["tokenreviews"], &["create"]),
        rule(
            "authorization.k8s.io",
            &["subjectaccessreviews"],
            &["create"],
        ),
    ];
    let mut front_proxy = binding(
        ROLE_BINDING,
        NAMESPACE,
        NAME,
        "extension-apiserver-authentication-reader",
    );
    front_proxy["metadata"]["name"] = NAME.into();
    let mut reader = object(
        CLUSTER_ROLE,
        None,
        "gatehouse-metrics-reader",
        json!({"rules": [rule("metrics.k8s.io", &["nodes", "pods"], &read)]}),
    );
    reader["metadata"]["labels"]["rbac.authorization.k8s.io/aggregate-to-view"] = "true".into();
    vec![
        object(SERVICE_ACCOUNT, Some(NAMESPACE), NAME, json!({})),
        object(CLUSTER_ROLE, None, NAME, json!({"rules": rules})),
        binding(CLUSTER_ROLE_BINDING, NAMESPACE, NAME, NAME),
        front_proxy,
        reader,
    ]
}

fn deployment(input: &Input<'_>, labels: &Value) -> Value {
    let probe = |path: &str, seconds: u32| json!({"httpGet": {"path": path, "port": PORT, "scheme": "HTTPS"}, "periodSeconds": seconds, "timeoutSeconds": 5});
    let container = json!({
        "name": "metrics-server",
        "image": input.image(IMAGE),
        "imagePullPolicy": "IfNotPresent",
        "args": [
            format!("--secure-port={PORT}"),
            "--tls-cert-file=/tls/tls.crt",
            "--tls-private-key-file=/tls/tls.key",
            "--kubelet-preferred-address-types=InternalIP",
            "--metric-resolution=15s",
        ],
        "ports": [{"name": "https", "containerPort": PORT}],
        "readinessProbe": probe("/readyz", 2),
        "livenessProbe": probe("/livez", 30),
        // Upstream's requests are for 100 nodes.
        "resources": {"requests": {"cpu": "10m", "memory": "50Mi"}},
        "volumeMounts": [{"name": "tls", "mountPath": "/tls", "readOnly": true}],
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": true,
            "runAsNonRoot": true,
            "runAsUser": 65534,
        },
    });
    let spread = json!({"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": labels}});
    // While the metrics API is down, no namespace can be deleted.
    json!({"spec": {
        "replicas": input.spec.workers.len().clamp(1, 2),
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": {
                "priorityClassName": "system-cluster-critical",
                "serviceAccountName": NAME,
                "topologySpreadConstraints": [spread],
                "containers": [container],
                "volumes": [{"name": "tls", "secret": {"secretName": NAME}}],
            },
        },
    }})
}
