//! Stands in for Linkerd, which no package registry has: for its command line, and for the injector that this installs.
//!
//! Of the real one (edge-26.8) it has the flags that the provisioner gives, the names of its objects, and the webhook that adds
//! a proxy to pods whose namespace or who themselves ask for it. By default there is one injector, and pods start
//! without a proxy while it is down. That proxy does nothing, and nobody identifies anybody.

#![allow(clippy::print_stdout, reason = "objects are what it says")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::cluster::admission;
use harness::cluster::watch::Api;
use serde_json::{Value, json};

const NAME: &str = "linkerd-proxy-injector";
const INJECT: &str = "linkerd.io/inject";

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (command, rest) = arguments.split_first().context("which command?")?;
    let objects = match command.as_str() {
        "install" if rest.iter().any(|it| it == "--crds") => {
            let gateway = rest.iter().any(|it| it == "--set=installGatewayAPI=true");
            [definition()]
                .into_iter()
                .chain(gateway.then(gateway_definition))
                .collect()
        }
        "install" => control_plane(&Flags::parse(rest)?)?,
        "uninstall" => vec![namespace(), webhook("", "Ignore"), definition()],
        "proxy-injector" => return inject(),
        other => bail!("no such command (or not in this double): {other}"),
    };
    for object in objects {
        println!("---\n{object}");
    }
    Ok(())
}

/// `--set` among them.
struct Flags(BTreeMap<String, String>);

impl Flags {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut flags = BTreeMap::new();
        for argument in arguments.iter().filter(|it| *it != "--ignore-cluster") {
            let flag = argument.strip_prefix("--set=");
            let flag = flag.or_else(|| argument.strip_prefix("--identity-"));
            let flag = flag.and_then(|it| it.split_once('='));
            let (name, value) = flag.with_context(|| format!("unknown flag: {argument}"))?;
            flags.insert(name.to_owned(), value.to_owned());
        }
        Ok(Self(flags))
    }

    fn get(&self, name: &str) -> Result<&str> {
        let value = self.0.get(name).with_context(|| format!("no {name}"))?;
        Ok(value)
    }

    fn file(&self, name: &str) -> Result<String> {
        let path = self.get(name)?;
        fs::read_to_string(path).with_context(|| path.to_owned())
    }
}

fn definition() -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1alpha2", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"plural": "serviceprofiles", "singular": "serviceprofile", "kind": "ServiceProfile"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "serviceprofiles.linkerd.io"},
        "spec": {"group": "linkerd.io", "scope": "Namespaced", "names": names, "versions": [version]},
    })
}

fn gateway_definition() -> Value {
    let mut definition = definition();
    definition["metadata"] = json!({
        "name": "httproutes.gateway.networking.k8s.io",
        "annotations": {"api-approved.kubernetes.io": "unapproved", "linkerd.io/created-by": "double"},
    });
    definition["spec"]["group"] = "gateway.networking.k8s.io".into();
    definition["spec"]["names"] = json!({"plural": "httproutes", "kind": "HTTPRoute"});
    definition
}

fn namespace() -> Value {
    let labels = json!({"pod-security.kubernetes.io/enforce": "privileged", "linkerd.io/is-control-plane": "true", "linkerd.io/control-plane-ns": "linkerd"});
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "linkerd", "labels": labels}})
}

fn webhook(authority: &str, failure_policy: &str) -> Value {
    let service = json!({"name": NAME, "namespace": "linkerd", "path": "/"});
    let kept_out = json!({"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system", "linkerd"]});
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "linkerd-proxy-injector-webhook-config"},
        "webhooks": [{
            "name": "linkerd-proxy-injector.linkerd.io",
            "clientConfig": {"service": service, "caBundle": STANDARD.encode(authority)},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "services"]}],
            "namespaceSelector": {"matchExpressions": [kept_out]},
            "failurePolicy": failure_policy,
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }],
    })
}

fn control_plane(flags: &Flags) -> Result<Vec<Value>> {
    let networks = flags.get("clusterNetworks")?;
    ensure!(networks.contains("\\,"), "half of {networks} is lost");
    let object = |version: &str, kind: &str, name: &str, rest: Value| {
        let mut object = rest;
        object["apiVersion"] = version.into();
        object["kind"] = kind.into();
        object["metadata"] = json!({"name": name, "namespace": "linkerd"});
        object
    };
    let anchors = flags.file("trust-anchors-file")?;
    let issuer = json!({
        "crt.pem": flags.file("issuer-certificate-file")?,
        "key.pem": flags.file("issuer-key-file")?,
    });
    // Another one each time, as the real one does.
    let own = rcgen::generate_simple_self_signed([format!("{NAME}.linkerd.svc")])?;
    let tls = json!({"tls.crt": own.cert.pem(), "tls.key": own.signing_key.serialize_pem()});
    let image = |name: &str, version: &str| -> Result<String> {
        Ok(format!("{}:{}", flags.get(name)?, flags.get(version)?))
    };
    let anchors_of_proxies = json!({"configMapKeyRef": {"name": "linkerd-identity-trust-roots", "key": "ca-bundle.crt"}});
    let container = json!({
        "name": "proxy-injector",
        "image": image("controllerImage", "controllerImageVersion")?,
        "imagePullPolicy": "IfNotPresent",
        "args": ["proxy-injector"],
        "env": [
            {"name": "PROXY_IMAGE", "value": image("proxy.image.name", "proxy.image.version")?},
            {"name": "ANCHORS", "valueFrom": anchors_of_proxies},
        ],
        "readinessProbe": {"tcpSocket": {"port": 8443}, "periodSeconds": 1},
        "volumeMounts": [{"name": "tls", "mountPath": "/tls"}],
    });
    let labels = json!({"linkerd.io/control-plane-component": "proxy-injector"});
    // By it the pods begin anew when there is something else in the Secret.
    let sum = json!({"checksum/config": STANDARD.encode(own.signing_key.public_key_raw())});
    let mut pod = json!({
        "serviceAccountName": NAME,
        "containers": [container],
        "volumes": [{"name": "tls", "secret": {"secretName": "linkerd-proxy-injector-k8s-tls"}}],
    });
    let is_on = |name| flags.get(name).is_ok_and(|it| it == "true");
    if is_on("enablePodAntiAffinity") {
        let term = json!({"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"});
        pod["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    }
    let unavailable = flags.get("deploymentStrategy.rollingUpdate.maxUnavailable");
    let unavailable: u32 = unavailable.unwrap_or("0").parse()?;
    let budget = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}});
    let budget = is_on("enablePodDisruptionBudget")
        .then(|| object("policy/v1", "PodDisruptionBudget", NAME, budget));
    let role =
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"});
    let subject = json!({"kind": "ServiceAccount", "name": NAME, "namespace": "linkerd"});
    let mut objects = vec![
        namespace(),
        object(
            "v1",
            "Secret",
            "linkerd-identity-issuer",
            json!({"stringData": issuer}),
        ),
        object(
            "v1",
            "ConfigMap",
            "linkerd-identity-trust-roots",
            json!({"data": {"ca-bundle.crt": anchors}}),
        ),
        object(
            "v1",
            "Secret",
            "linkerd-proxy-injector-k8s-tls",
            json!({"stringData": tls}),
        ),
        object("v1", "ServiceAccount", NAME, json!({})),
        object(
            "rbac.authorization.k8s.io/v1",
            "ClusterRoleBinding",
            NAME,
            json!({"roleRef": role, "subjects": [subject]}),
        ),
        object(
            "v1",
            "Service",
            NAME,
            json!({"spec": {"selector": labels, "ports": [{"port": 443, "targetPort": 8443}]}}),
        ),
        object(
            "apps/v1",
            "Deployment",
            NAME,
            json!({"spec": {
                "replicas": flags.get("controllerReplicas").unwrap_or("1").parse::<u32>()?,
                "strategy": {"rollingUpdate": {"maxUnavailable": unavailable}},
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels, "annotations": sum}, "spec": pod},
            }}),
        ),
        webhook(
            &own.cert.pem(),
            flags.get("webhookFailurePolicy").unwrap_or("Ignore"),
        ),
    ];
    objects.extend(budget);
    Ok(objects)
}

/// Adds the proxy to pods that ask for it, or whose namespace does.
fn inject() -> Result<()> {
    let (image, anchors) = (std::env::var("PROXY_IMAGE")?, std::env::var("ANCHORS")?);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut namespaces =
        runtime.block_on(async { anyhow::Ok(Api::of_pod()?.follow("/api/v1/namespaces")) })?;
    runtime.block_on(namespaces.wait_for(Option::is_some))?;
    let asks = |it: &Value| it["metadata"]["annotations"][INJECT] == "enabled";
    let decide = move |request: &Value| {
        let own = request["namespace"].as_str().unwrap_or_default();
        let known = namespaces.borrow().clone().unwrap_or_default();
        let namespace = known.iter().find(|(key, _)| key.1 == own);
        let is_wanted = asks(&request["object"]) || namespace.is_some_and(|(_, it)| asks(it));
        if !is_wanted || request["kind"]["kind"] != "Pod" {
            return json!({"allowed": true});
        }
        let environment =
            json!([{"name": "LINKERD2_PROXY_IDENTITY_TRUST_ANCHORS", "value": anchors}]);
        let proxy = json!({"name": "linkerd-proxy", "image": image, "imagePullPolicy": "IfNotPresent", "env": environment});
        let mut labels = request["object"]["metadata"]["labels"].clone();
        labels["linkerd.io/control-plane-ns"] = "linkerd".into();
        // The real one redirects the pod's traffic with these capabilities.
        let mut init = request["object"]["spec"]["initContainers"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        init.push(json!({
            "name": "linkerd-init", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["true"],
            "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}},
        }));
        let patch = json!([
            {"op": "add", "path": "/spec/initContainers", "value": init},
            {"op": "add", "path": "/spec/containers/-", "value": proxy},
            {"op": "add", "path": "/metadata/labels", "value": labels},
        ]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
    };
    // Beside it the list of namespaces stays what it is.
    let serve = runtime.spawn_blocking(|| admission::serve(Path::new("/tls"), decide));
    runtime.block_on(serve)?
}
