//! Waiting for the pods of a workload.

use agent::call::resource_of;
use anyhow::Result;

use crate::host::site::Site;
use crate::model::kube::{self, Event, Node, Pod, Workload};
use crate::model::untrusted;

/// How long a rollout is waited for. After each period, the pods show whether waiting longer is of any use.
const PERIODS_SECONDS: [u64; 3] = [30, 30, 120];
/// The DaemonSet's annotation and the pods' label with which Kubernetes counts the changes to the pod template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const POD_GENERATION: &str = "pod-template-generation";

/// Waits until the pods of a workload are those that it asks for, and ready.
///
/// # Errors
/// If they are not in time, with what the cluster says of it.
pub(crate) fn wait(site: &Site<'_>, workload: &Workload) -> Result<()> {
    let master = site.kube().master()?;
    let mut result = Ok(());
    for seconds in PERIODS_SECONDS {
        result = site.kube().on(&master).wait_for_rollout(workload, seconds);
        if result.is_ok() {
            break;
        }
        site.environment.cancel.check()?;
        if only_drains(site, workload).unwrap_or(false) {
            let notice = "is updated; its old pods still finish their open connections";
            site.say(&master, &format!("{} {notice}", workload.reference()));
            return Ok(());
        }
        if lacks_a_worker(site, workload).unwrap_or(false) {
            let warning =
                "runs with fewer replicas until a cordoned or tainted worker is schedulable again";
            site.say(&master, &format!("{} {warning}", workload.reference()));
            return Ok(());
        }
    }
    result.map_err(
        |error| match last_warning(site, &workload.metadata.namespace) {
            Some(warning) => error.context(warning),
            None => error,
        },
    )
}

/// Whether a DaemonSet's rollout only waits for terminating pods. Kubernetes counts a node as outdated until its old pod is gone,
/// and one open WebSocket keeps an ingress pod for its whole grace period of five minutes.
fn only_drains(site: &Site<'_>, workload: &Workload) -> Result<bool> {
    if workload.kind != "DaemonSet" {
        return Ok(false);
    }
    let namespace = &workload.metadata.namespace;
    let selection = kube::objects::<Workload>("daemonsets.apps").namespace(namespace);
    let Some(set) = site.kube().get(&selection.name(&workload.metadata.name))? else {
        return Ok(false);
    };
    let Some(generation) = set.metadata.annotations.get(TEMPLATE_GENERATION) else {
        return Ok(false);
    };
    let pods = |operator: &str| {
        let label = format!("{POD_GENERATION}{operator}{generation}");
        site.kube()
            .list(&kube::pods().namespace(namespace).label(&label))
    };
    Ok(is_replaced(&set, &pods("!=")?, &pods("=")?))
}

/// Whether all `outdated` pods of a DaemonSet are terminating, and each of its nodes has a ready one of the `current` pods.
fn is_replaced(set: &Workload, outdated: &[Pod], current: &[Pod]) -> bool {
    let stays = |pod: &&Pod| pod.controller_uid == set.metadata.uid && !pod.is_terminating;
    let ready = current.iter().filter(stays).filter(|pod| pod.is_ready);
    let desired = set.status.desired_number_scheduled;
    desired > 0 && ready.count() == desired && !outdated.iter().any(|pod| stays(&pod))
}

/// Whether a Deployment serves, and only waits for a worker that is down or closed to pods: its replicas must not share one.
fn lacks_a_worker(site: &Site<'_>, workload: &Workload) -> Result<bool> {
    let (namespace, name) = (&workload.metadata.namespace, &workload.metadata.name);
    let nodes = site.kube().list(&kube::nodes())?;
    let live = site.kube().get(
        &kube::objects::<Workload>(&format!("{}.apps", resource_of(&workload.kind)))
            .namespace(namespace)
            .name(name),
    )?;
    let mut pods = site.kube().list(&kube::pods().namespace(namespace))?;
    pods.retain(|it| it.name.starts_with(name));
    Ok(nodes
        .iter()
        .flat_map(|it| &it.spec.taints)
        .any(|it| it.effect == "NoSchedule")
        && live.is_some_and(|it| it.status.available_replicas > 0)
        && (pods.iter().any(|it| it.is_unschedulable) || is_stranded(&nodes, &pods)))
}

/// Whether a workload has unready pods, and all are on nodes that are down. Kubernetes evicts those only after five minutes.
fn is_stranded(nodes: &[Node], pods: &[Pod]) -> bool {
    let is_on_dead_node = |pod: &Pod| {
        nodes
            .iter()
            .any(|it| it.metadata.name == pod.node && !it.is_ready())
    };
    let mut unready = pods.iter().filter(|it| !it.is_ready).peekable();
    unready.peek().is_some() && unready.all(is_on_dead_node)
}

/// Why pods do not start is said nowhere else: `FailedMount: secret "x" not found`.
fn last_warning(site: &Site<'_>, namespace: &str) -> Option<String> {
    let warnings = site
        .kube()
        .list(&kube::events().namespace(namespace).field("type=Warning"))
        .ok()?;
    let last = warnings.into_iter().max_by_key(Event::order)?;
    Some(untrusted::line(&format!(
        "{}: {}",
        last.reason, last.message
    )))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_does_not_wait_for_terminating_pods() {
        let set = json!({"metadata": {"uid": "ours"}, "status": {"desiredNumberScheduled": 2}});
        let set: Workload = serde_json::from_value(set).unwrap();
        let pod = |owner: &str, is_ready, is_terminating| Pod {
            controller_uid: owner.into(),
            is_ready,
            is_terminating,
            ..Pod::default()
        };
        let ready = || pod("ours", true, false);
        let draining = || pod("ours", true, true);
        let foreign = || pod("other", true, false);
        assert!(is_replaced(
            &set,
            &[draining(), foreign()],
            &[ready(), ready()]
        ));
        assert!(!is_replaced(
            &set,
            &[draining(), ready()],
            &[ready(), ready()]
        ));
        for second in [pod("ours", false, false), draining(), foreign()] {
            assert!(!is_replaced(&set, &[draining()], &[ready(), second]));
        }
    }

    #[test]
    fn only_pods_on_a_dead_worker_are_excused() {
        let nodes = [("w1", "Unknown"), ("w2", "True")].map(|(name, status)| {
            let status = json!({"conditions": [{"type": "Ready", "status": status}]});
            serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
        });
        let pod = |node: &str, is_ready| Pod {
            node: node.into(),
            is_ready,
            ..Pod::default()
        };
        assert!(is_stranded(&nodes, &[pod("w1", false), pod("w2", true)]));
        assert!(!is_stranded(&nodes, &[pod("w1", false), pod("w2", false)]));
        assert!(!is_stranded(&nodes, &[pod("w2", true)]));
    }
}
