//! Versions that do not go together, each with its reason. Looked up or tried in 2026.

#[cfg(test)]
mod tests;

use config::cluster::{ClusterSpec, Gateway, IngressController, ProxyMode, Runtime};

use super::ingress::{OLDEST_FOR_F5, image};
use super::{Stack, WITHOUT_DOCKERSHIM, at, components, numbers};

/// The oldest minor release whose flags are known.
const OLDEST: u16 = 20;

/// The first whose kube-proxy has its nftables mode without a feature gate.
const WITH_NFTABLES: u16 = 31;

/// The first minor release of Kubernetes that Linkerd runs with (linkerd/linkerd2, `pkg/k8s/api.go`).
const OLDEST_FOR_LINKERD: u16 = 31;

/// Why Traefik would serve no route with this version of the Gateway API, although it reports itself healthy (traefik/traefik#12321).
pub(crate) fn gateway_mismatch(traefik: Option<&str>, api: Option<&str>) -> Option<String> {
    let (traefik, api) = traefik.zip(api)?;
    (numbers(traefik)? >= at(3, 8, 0) && numbers(api)? < at(1, 6, 1)).then(|| {
        format!("Traefik {traefik} needs the Gateway API 1.6.1 or newer, not {api}: create the bundle with `--with gateway-api=1.6`, or use Traefik 3.7")
    })
}

/// Everything that is wrong with a stack.
pub(super) fn wrong(spec: &ClusterSpec, stack: &Stack) -> Vec<String> {
    let mut wrong = Vec::new();
    let kubernetes = spec.version;
    let version = |item: &str| {
        let text = stack.versions.get(item)?;
        Some((text, numbers(text)?))
    };

    if kubernetes.major != 1 || kubernetes.minor < OLDEST {
        wrong.push(format!(
            "Kubernetes {kubernetes} is not supported: use 1.{OLDEST} or newer"
        ));
    }
    if !spec.networks.pods.base().is_ipv4() || !spec.networks.services.base().is_ipv4() {
        wrong
            .push("`networks.pods` and `networks.services` must be IPv4: pods have no IPv6".into());
    }
    wrong.extend(
        spec.too_new_for(kubernetes)
            .map(|(field, reason)| format!("`{field}` {reason}")),
    );
    if spec.networks.proxy == ProxyMode::Nftables && kubernetes.minor < WITH_NFTABLES {
        wrong.push(format!(
            "kube-proxy {kubernetes} has no nftables mode: use `proxy: iptables`, or Kubernetes \
             1.{WITH_NFTABLES} or newer"
        ));
    }
    let programs = [
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kubelet",
        "kube-proxy",
    ];
    let other_version = programs.into_iter().find_map(|item| {
        let (text, found) = version(item)?;
        (found != kubernetes).then_some((item, text))
    });
    if let Some((item, text)) = other_version {
        wrong.push(format!(
            "the bundle's {item} is {text}, but the file asks for Kubernetes {kubernetes}: use a bundle for {kubernetes}, \
             or change the version, which is `kubernetes` of a release in a catalog"
        ));
    }
    for (component, version) in components::among(&stack.versions) {
        let rejected = component
            .faults(version)
            .into_iter()
            .filter(|(fault, _)| fault.is_rejected);
        wrong.extend(rejected.map(|(_, message)| message));
    }
    if let Some((text, found)) = version("etcd") {
        if stack.needs_etcdutl() && !stack.versions.contains_key("etcdutl") {
            wrong.push(format!(
                "etcd {text} needs etcdutl for backup and restore, and the bundle has none: add it from etcd's release"
            ));
        }
        for tool in ["etcdctl", "etcdutl"] {
            if let Some((other, its)) = version(tool)
                && (its.major, its.minor) != (found.major, found.minor)
                && (tool == "etcdctl" || stack.needs_etcdutl())
            {
                wrong.push(format!(
                    "{tool} {other} cannot back up and restore etcd {text}: use both from the \
                     same release"
                ));
            }
        }
    }
    if stack.ingress.contains(&IngressController::F5) && kubernetes.minor < OLDEST_FOR_F5 {
        wrong.push(format!(
            "the F5 ingress controller does not support Kubernetes {kubernetes}: use `ingress: \
             ingress-nginx`, or Kubernetes 1.{OLDEST_FOR_F5} or newer"
        ));
    }
    if let Some((text, found)) = version(image(IngressController::IngressNginx))
        && found >= at(1, 4, 0)
        && kubernetes.minor < 22
    {
        wrong.push(format!(
            "the ingress controller {text} needs APIs that Kubernetes {kubernetes} does not \
             have: use 1.3.1, the last release that supports it"
        ));
    }
    // NGINX resolves the names of upstream servers since 1.27.3.
    if spec.gateway != Gateway::Off
        && let Some((text, found)) = version(image(IngressController::F5))
        && found < at(4, 0, 1)
    {
        wrong.push(format!(
            "`gateway` needs F5's ingress controller 4.0.1 or newer, not {text}"
        ));
    }
    if spec.gateway != Gateway::Off {
        let text = |item| stack.versions.get(item).map(String::as_str);
        wrong.extend(gateway_mismatch(
            text("images/traefik.tar"),
            text("manifests/gateway-api.yaml"),
        ));
    }
    if stack.linkerd && (kubernetes.minor < OLDEST_FOR_LINKERD || stack.runtime == Runtime::Docker)
    {
        wrong.push(format!(
            "Linkerd needs containerd and Kubernetes 1.{OLDEST_FOR_LINKERD} or newer: set \
             `linkerd: false`"
        ));
    }
    match stack.runtime {
        Runtime::Docker => {
            let has_path = |url: &String| url.trim_end_matches('/').matches('/').count() > 2;
            let mut mirrors = spec.image_pulls.mirrors.iter();
            if mirrors.any(|(name, urls)| name != "docker.io" || urls.iter().any(has_path)) {
                wrong.push(
                    "Docker supports `image_pulls.mirrors` only for docker.io and without a path: remove the others, or use \
                     `runtime: containerd`"
                        .into(),
                );
            }
            if kubernetes.minor >= WITHOUT_DOCKERSHIM {
                wrong.push(format!(
                    "Kubernetes {kubernetes} has no dockershim, which was removed in \
                     1.{WITHOUT_DOCKERSHIM}: use `runtime: containerd`"
                ));
            }
            if let Some((text, found)) = version("dockerd")
                && found.major >= 29
            {
                wrong.push(format!(
                    "Docker {text} requires API version 1.44, but dockershim uses 1.40: use \
                     Docker 20.10 to 28"
                ));
            }
        }
        Runtime::Containerd => {
            if let Some((text, found)) = version("containerd") {
                let instead = match kubernetes.minor {
                    // Tried: "unknown service runtime.v1alpha2.RuntimeService".
                    ..23 if found.major >= 2 => Some("1.6 or 1.7"),
                    26.. if found < at(1, 6, 0) => Some("2"),
                    38.. if found.major < 2 => Some("2"),
                    _ => None,
                };
                if let Some(instead) = instead {
                    wrong.push(format!(
                        "Kubernetes {kubernetes} and containerd {text} have no CRI version in \
                         common: use containerd {instead}"
                    ));
                }
            }
        }
    }
    wrong
}
