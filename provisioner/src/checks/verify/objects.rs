//! The test application's Kubernetes objects. Pure.

use serde_json::{Value, json};

use super::image;

/// Marks the namespace and the volume, so that the next run finds what a killed one left.
pub(super) const LABEL: &str = "gatehouse/verify";
/// The Service in front of the plain pods, and the account that may `exec` into them.
pub(super) const PROBE: &str = "probe";
/// The pod with the volume, and where it is mounted.
pub(super) const WRITER: &str = "writer";
pub(super) const MOUNT: &str = "/data";
/// The meshed pods. The server has a Service, and an Ingress path, of the same name.
pub(super) const MESH_CLIENT: &str = "mesh-client";
pub(super) const MESH_SERVER: &str = "mesh-server";
/// The pods that a NetworkPolicy selects.
pub(super) const ISOLATED: &str = "isolated";
pub(super) const PORT: u16 = 8080;

/// The label that a pod's Service selects.
pub(super) const ROLE: &str = "role";
/// The pods stop by themselves if the provisioner is killed.
const LIFETIME_SECONDS: u32 = 600;

/// The name of the plain pod on the nth worker.
pub(super) fn probe_name(index: usize) -> String {
    format!("{PROBE}-{index}")
}

/// Makes the objects of one namespace.
pub(super) struct Objects<'a> {
    pub(super) namespace: &'a str,
}

impl Objects<'_> {
    /// The namespace, and an account with just the rights that the checks through the router need.
    pub(super) fn base(&self) -> Vec<Value> {
        const RBAC: &str = "rbac.authorization.k8s.io";
        let version = format!("{RBAC}/v1");
        let rule = json!({"apiGroups": [""], "resources": ["pods/exec", "pods/log"], "verbs": ["get", "create"]});
        let binding = json!({
            "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": PROBE},
            "subjects": [{"kind": "ServiceAccount", "name": PROBE, "namespace": self.namespace}],
        });
        vec![
            self.cluster_scoped("Namespace", json!({})),
            self.object("v1", "ServiceAccount", PROBE, json!({})),
            self.object(&version, "Role", PROBE, json!({"rules": [rule]})),
            self.object(&version, "RoleBinding", PROBE, binding),
        ]
    }

    /// One pod on each worker, behind a Service.
    pub(super) fn probes(&self, workers: &[&str]) -> Vec<Value> {
        let pods = workers.iter().enumerate();
        let pods = pods.map(|(index, worker)| self.pod(&probe_name(index), PROBE, worker));
        let mut service = self.service(PROBE);
        // For the firewall check.
        service["spec"]["type"] = "NodePort".into();
        pods.chain([service]).collect()
    }

    /// A local volume of its own, its claim, and a pod that mounts it. A tenant's volume would stay `Released` afterwards.
    pub(super) fn volume(&self, worker: &str, directory: &str) -> Vec<Value> {
        let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [worker]});
        let volume = json!({"spec": {
            "capacity": {"storage": "1Mi"},
            "accessModes": ["ReadWriteOnce"],
            "claimRef": {"namespace": self.namespace, "name": WRITER},
            "local": {"path": directory},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }});
        let claim = json!({"spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "",
            "volumeName": self.namespace,
            "resources": {"requests": {"storage": "1Mi"}},
        }});
        let mut pod = self.pod(WRITER, WRITER, worker);
        let spec = &mut pod["spec"];
        spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": WRITER}}]);
        spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": MOUNT}]);
        vec![
            self.cluster_scoped("PersistentVolume", volume),
            self.object("v1", "PersistentVolumeClaim", WRITER, claim),
            pod,
        ]
    }

    /// One pod on each worker, and a NetworkPolicy that opens them only to each other.
    pub(super) fn isolated(&self, workers: &[&str]) -> Vec<Value> {
        let selector = json!({"matchLabels": {ROLE: ISOLATED}});
        let spec = json!({"spec": {"podSelector": selector, "ingress": [{"from": [{"podSelector": selector}]}]}});
        // A single worker gets two.
        let workers = workers
            .iter()
            .cycle()
            .take(workers.len().max(2))
            .enumerate();
        let pods = workers
            .map(|(index, worker)| self.pod(&format!("{ISOLATED}-{index}"), ISOLATED, worker));
        [self.object("networking.k8s.io/v1", "NetworkPolicy", ISOLATED, spec)]
            .into_iter()
            .chain(pods)
            .collect()
    }

    /// Two pods that ask for Linkerd's proxy.
    pub(super) fn mesh(&self, client: &str, server: &str) -> Vec<Value> {
        let pods = [(MESH_CLIENT, client), (MESH_SERVER, server)].map(|(name, worker)| {
            let mut pod = self.pod(name, name, worker);
            pod["metadata"]["annotations"] = json!({"linkerd.io/inject": "enabled"});
            pod
        });
        pods.into_iter()
            .chain([self.service(MESH_SERVER)])
            .collect()
    }

    /// Two Ingresses without class or annotations, as a tenant writes them; the second has `tls:`, and with TLS passthrough both
    /// do. A third is for gRPC. `pem` is the certificate and key.
    pub(super) fn ingresses(
        &self,
        [plain, secure, grpc]: [&str; 3],
        pem: [&str; 2],
        is_meshed: bool,
        passthrough: bool,
    ) -> Vec<Value> {
        let path = |path: &str, service: &str| {
            let backend = json!({"service": {"name": service, "port": {"number": PORT}}});
            json!({"path": path, "pathType": "Prefix", "backend": backend})
        };
        let mut paths = vec![path("/", PROBE)];
        paths.extend(is_meshed.then(|| path(&format!("/{MESH_SERVER}"), MESH_SERVER)));
        let ingress = |name: &str, host: &str, has_tls: bool| {
            let mut spec = json!({"spec": {"rules": [{"host": host, "http": {"paths": paths}}]}});
            if has_tls {
                spec["spec"]["tls"] = json!([{"hosts": [host], "secretName": "tls"}]);
            }
            self.object("networking.k8s.io/v1", "Ingress", name, spec)
        };
        let mut grpc = ingress("grpc", grpc, true);
        grpc["metadata"]["annotations"] = json!({"nginx.org/grpc-services": PROBE, "nginx.ingress.kubernetes.io/backend-protocol": "GRPC"});
        let secret = json!({"type": "kubernetes.io/tls", "stringData": {"tls.crt": pem[0], "tls.key": pem[1]}});
        vec![
            self.object("v1", "Secret", "tls", secret),
            ingress("plain", plain, passthrough),
            ingress("tls", secure, true),
            grpc,
        ]
    }

    /// It bypasses the scheduler, so that cordoned and tainted workers are checked too.
    fn pod(&self, name: &str, role: &str, worker: &str) -> Value {
        let container = json!({
            "name": PROBE,
            "image": image::NAME,
            "imagePullPolicy": "Never",
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "readOnlyRootFilesystem": true,
                "runAsNonRoot": true,
                "runAsUser": 65534,
            },
        });
        let spec = json!({"spec": {
            "nodeName": worker,
            "tolerations": [{"operator": "Exists"}],
            "serviceAccountName": PROBE,
            "securityContext": {"fsGroup": 65534},
            "activeDeadlineSeconds": LIFETIME_SECONDS,
            "terminationGracePeriodSeconds": 1,
            // A broken resolver fails in seconds.
            "dnsConfig": {"options": [{"name": "timeout", "value": "1"}]},
            "containers": [container],
        }});
        let mut pod = self.object("v1", "Pod", name, spec);
        pod["metadata"]["labels"] = json!({ROLE: role});
        pod
    }

    fn service(&self, role: &str) -> Value {
        let spec = json!({"spec": {"selector": {ROLE: role}, "ports": [{"port": PORT}]}});
        self.object("v1", "Service", role, spec)
    }

    fn object(&self, version: &str, kind: &str, name: &str, mut rest: Value) -> Value {
        rest["apiVersion"] = version.into();
        rest["kind"] = kind.into();
        rest["metadata"] = json!({"name": name, "namespace": self.namespace});
        rest
    }

    fn cluster_scoped(&self, kind: &str, rest: Value) -> Value {
        let mut object = self.object("v1", kind, self.namespace, rest);
        object["metadata"] = json!({"name": self.namespace, "labels": {LABEL: "true", "pod-security.kubernetes.io/enforce": "privileged"}});
        object
    }
}
