//! Pods that should have Linkerd's proxy and run without one, so that their traffic is not encrypted.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::checks::health;
use crate::host::site::Site;
use crate::model::kube::{self, Pod, Summary};
use crate::model::plan::View;
use crate::model::problem::{Code, Owner, Problem};
use crate::model::render::ingress;
use crate::model::untrusted;

/// One problem for each such pod.
///
/// # Errors
/// If pods or namespaces cannot be listed.
pub(crate) fn problems(site: &Site<'_>, view: &View<'_>) -> Result<Vec<Problem>> {
    let api = site.kube().on(health::api_master(view)?);
    let pods = api.list(&kube::pods())?;
    let annotations = api.list(&kube::values(
        "namespaces,pods",
        &["metadata", "annotations", "linkerd.io/inject"],
    ))?;
    let problem = |pod: &Pod| {
        let name = untrusted::line(&pod.full_name());
        let what = format!("pod {name} has no proxy, so its traffic is not encrypted: restart it");
        Code::MeshProxy
            .problem(what)
            .owned_by(Owner::tenant_if(pod.namespace != ingress::NAME))
    };
    Ok(unmeshed(&annotations, &pods)
        .into_iter()
        .map(problem)
        .collect())
}

/// By the injector's own rules (linkerd2, `pkg/inject/report.go`): a pod's annotation overrides its namespace's.
fn unmeshed<'a>(annotations: &[Summary], pods: &'a [Pod]) -> Vec<&'a Pod> {
    let inject = BTreeMap::from_iter(
        annotations
            .iter()
            .map(|it| ((&*it.namespace, &*it.name), &*it.value)),
    );
    let lacks_proxy = |pod: &'a Pod| {
        let inject = match *inject.get(&(&pod.namespace, &pod.name))? {
            "" => *inject.get(&("", &pod.namespace))?,
            own => own,
        };
        let is_exempt = pod.is_finished || pod.is_terminating || pod.is_host_network;
        let has_proxy = pod.containers.iter().any(|it| it == "linkerd-proxy");
        (matches!(inject, "enabled" | "ingress") && !is_exempt && !has_proxy).then_some(pod)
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
        let found = Vec::from_iter(
            unmeshed(&annotations, &Vec::from_iter(pods))
                .into_iter()
                .map(Pod::full_name),
        );
        assert_eq!(found, ["meshed/bare", "plain/opted-in"]);
    }
}
