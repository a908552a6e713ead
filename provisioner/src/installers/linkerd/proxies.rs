//! Pods that should have Linkerd's proxy and run without one, so that their traffic is not encrypted.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::host::site::Site;
use crate::model::kube::{self, Pod, Summary};
use crate::model::untrusted;

/// One message for each such pod.
///
/// # Errors
/// If pods or namespaces cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str) -> Result<Vec<String>> {
    let api = site.kube().on(master);
    let pods = api.list(&kube::pods())?;
    let annotations = api.list(&kube::values(
        "namespaces,pods",
        &["metadata", "annotations", "linkerd.io/inject"],
    ))?;
    let message =
        |pod| format!("pod {pod} has no proxy, so its traffic is not encrypted: restart it");
    Ok(unmeshed(&annotations, &pods)
        .into_iter()
        .map(message)
        .collect())
}

/// By the injector's own rules (linkerd2, `pkg/inject/report.go`): a pod's annotation overrides its namespace's.
fn unmeshed(annotations: &[Summary], pods: &[Pod]) -> Vec<String> {
    let inject = BTreeMap::from_iter(
        annotations
            .iter()
            .map(|it| ((&*it.namespace, &*it.name), &*it.value)),
    );
    let lacks_proxy = |pod: &Pod| {
        let inject = match *inject.get(&(&pod.namespace, &pod.name))? {
            "" => *inject.get(&("", &pod.namespace))?,
            own => own,
        };
        let is_exempt = pod.is_finished || pod.is_terminating || pod.is_host_network;
        let has_proxy = pod.containers.iter().any(|it| it == "linkerd-proxy");
        (matches!(inject, "enabled" | "ingress") && !is_exempt && !has_proxy)
            .then(|| untrusted::line(&pod.full_name()))
    };
    pods.iter().filter_map(lacks_proxy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_needs_a_proxy_if_it_or_its_namespace_asks_for_one() {
        let annotations = [
            ("", "meshed", "enabled"),
            ("", "plain", ""),
            ("meshed", "bare", ""),
            ("meshed", "linkerd-proxy", ""),
            ("meshed", "opted-out", "disabled"),
            ("meshed", "host-network", ""),
            ("meshed", "terminating", ""),
            ("plain", "other", ""),
            ("plain", "opted-in", "enabled"),
        ]
        .map(|(namespace, name, value)| Summary {
            namespace: namespace.into(),
            name: name.into(),
            value: value.into(),
            ..Summary::default()
        });
        let pods = annotations[2..].iter().map(|it| Pod {
            namespace: it.namespace.clone(),
            name: it.name.clone(),
            containers: vec![it.name.clone()],
            is_host_network: it.name == "host-network",
            is_terminating: it.name == "terminating",
            ..Pod::default()
        });
        let found = unmeshed(&annotations, &Vec::from_iter(pods));
        assert_eq!(found, ["meshed/bare", "plain/opted-in"]);
    }
}
