//! Linkerd, the service mesh. [`installers`](crate::installers) runs its own command line.

use std::collections::BTreeMap;

use config::cluster::ClusterSpec;
use config::ports::API_SERVER;

use super::{Addon, Enabled, IMAGES};
use crate::model::stack::Stack;

const NAME: &str = "linkerd";

pub(crate) const ADDON: Addon = Addon {
    name: NAME,
    enabled: Enabled::Switch { default: false },
    components: &[NAME],
    manifest: |_| None,
};

/// The arguments of `linkerd install` for this cluster, other than its credentials.
pub(crate) fn settings(
    spec: &ClusterSpec,
    stack: &Stack,
    images: &BTreeMap<String, String>,
) -> Vec<String> {
    let networks = &spec.networks;
    let image = |item: &str| {
        let reference = images.get(item).map_or("", String::as_str);
        reference.rsplit_once(':').unwrap_or((reference, ""))
    };
    let (controller, proxy) = (
        image("images/linkerd-controller.tar"),
        image("images/linkerd-proxy.tar"),
    );
    let mut settings = vec![
        // A comma would begin another setting.
        format!("clusterNetworks={}\\,{}", networks.pods, networks.services),
        format!("clusterDomain={}", spec.dns.cluster_domain),
        format!("proxyInit.kubeAPIServerPorts=443\\,{API_SERVER}"),
        format!("controllerImage={}", controller.0),
        format!("controllerImageVersion={}", controller.1),
        format!("proxy.image.name={}", proxy.0),
        format!("proxy.image.version={}", proxy.1),
        // It would tell its makers about the cluster every day.
        "disableHeartBeat=true".to_owned(),
        // While no injector answers, pods are refused instead of started without a proxy. The webhook skips kube-system and
        // Linkerd's own namespace, so DNS and the injector itself can always start.
        "webhookFailurePolicy=Fail".to_owned(),
        "priorityClassName=system-cluster-critical".to_owned(),
        "enablePodDisruptionBudget=true".to_owned(),
        // An autoscaler by utilization needs a request in every container.
        "proxy.resources.cpu.request=10m".to_owned(),
        "proxy.resources.memory.request=20Mi".to_owned(),
    ];
    // With a prefix, so that it is never read as a number.
    settings.extend(
        ADDON
            .image_digest(stack)
            .map(|it| format!("podAnnotations.{IMAGES}=sha256-{it}")),
    );
    if spec.workers.len() > 1 {
        // Linkerd's `--ha` wants three replicas, and reserves about a CPU on each worker.
        let replicated = [
            "controllerReplicas=2",
            "enablePodAntiAffinity=true",
            "deploymentStrategy.rollingUpdate.maxUnavailable=1",
        ];
        settings.extend(replicated.map(str::to_owned));
    }
    settings.iter().map(|it| format!("--set={it}")).collect()
}
