//! Pods that should have Linkerd's proxy and run without one, so that their traffic is not encrypted.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::health;
use crate::site::Site;
use crate::untrusted;

/// One message for each such pod.
///
/// # Errors
/// If pods or namespaces cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str) -> Result<Vec<String>> {
    // Not JSON: a meshed pod takes 30 kB of it.
    const INJECT: &str = r#"{.metadata.annotations.linkerd\.io/inject}{"\n"}{end}"#;
    const POD: &str = "{.metadata.namespace}|{.metadata.name}|{.spec.hostNetwork}|{.metadata.deletionTimestamp}|\
                       {.spec.containers[*].name} {.spec.initContainers[*].name}";
    let list = |arguments: &[&str], fields: &str| {
        let format = format!("-o=jsonpath={{range .items[*]}}{fields}|{INJECT}");
        health::get(site, master, &[arguments, &[&format]].concat())
    };
    let running = "--field-selector=status.phase!=Succeeded,status.phase!=Failed";
    let namespaces = list(&["namespaces"], "{.metadata.name}")?;
    let pods = list(&["pods", "-A", running], POD)?;
    let message =
        |pod| format!("pod {pod} has no proxy, so its traffic is not encrypted: restart it");
    Ok(unmeshed(&namespaces, &pods)
        .into_iter()
        .map(message)
        .collect())
}

/// By the injector's own rules (linkerd2, `pkg/inject/report.go`): a pod's annotation overrides its namespace's.
fn unmeshed(namespaces: &str, pods: &str) -> Vec<String> {
    let namespaces = namespaces.lines().filter_map(|it| it.split_once('|'));
    let namespaces: BTreeMap<&str, &str> = namespaces.collect();
    let lacks_proxy = |line: &str| {
        let fields: Vec<&str> = line.split('|').collect();
        let [namespace, name, "" | "false", "", containers, own] = fields[..] else {
            return None;
        };
        let inject = if own.is_empty() {
            namespaces.get(namespace)?
        } else {
            own
        };
        let has_proxy = containers.split(' ').any(|it| it == "linkerd-proxy");
        (matches!(inject, "enabled" | "ingress") && !has_proxy)
            .then(|| untrusted::line(&format!("{namespace}/{name}")))
    };
    pods.lines().filter_map(lacks_proxy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_needs_a_proxy_if_it_or_its_namespace_asks_for_one() {
        let pods = "\
            meshed|bare|||app |\n\
            meshed|sidecar|||app linkerd-proxy |\n\
            meshed|native|||app linkerd-init linkerd-proxy|\n\
            meshed|opted-out|||app |disabled\n\
            meshed|host-network|true||app |\n\
            meshed|terminating||2026-01-01T00:00:00Z|app |\n\
            plain|other|||app |\n\
            plain|opted-in|||app |enabled\n";
        let found = unmeshed("meshed|enabled\nplain|\n", pods);
        assert_eq!(found, ["meshed/bare", "plain/opted-in"]);
    }
}
