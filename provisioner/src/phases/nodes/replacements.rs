//! Whether the pods that leave a node are replaced, judged from a list of pods and their controllers. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::model::kube::{Pod, Workload};

/// The controllers that count. Pods of others, such as Jobs, are not expected to come back ready.
pub(super) const KINDS: &str = "replicasets.apps,statefulsets.apps,replicationcontrollers";

/// All pods, and all controllers of [`KINDS`].
#[derive(Debug, Default)]
pub(super) struct Workloads {
    pub pods: Vec<Pod>,
    pub controllers: Vec<Workload>,
}

impl Workloads {
    /// Controllers of the node's pods that already fail to create pods, with the reason: a webhook, a quota.
    pub(super) fn cannot_create(&self, node: &str) -> Vec<String> {
        self.controllers_of(self, node)
            .filter_map(|it| Some(format!("{}: {}", name(it), create_failure(it)?)))
            .collect()
    }

    /// Controllers that had pods on the node `before` and have fewer ready pods now.
    pub(super) fn not_replaced(&self, before: &Self, node: &str) -> Vec<String> {
        let (had, has) = (before.pods_by_controller(), self.pods_by_controller());
        let ready = |pods: &[&Pod]| pods.iter().filter(|it| it.is_ready).count();
        let problem = |controller: &Workload| {
            let uid = controller.metadata.uid.as_str();
            let pods = has.get(uid).map_or(&[][..], Vec::as_slice);
            let (found, needed) = (
                ready(pods),
                ready(had.get(uid)?).min(controller.spec.replicas),
            );
            // Its volume or its anti-affinity may need this very node.
            if found >= needed || pods.iter().any(|it| it.is_unschedulable) {
                return None;
            }
            let cause = create_failure(controller)
                .or_else(|| pods.iter().find_map(|it| it.waiting_reason.as_deref()));
            let cause = cause.map(|it| format!(": {it}")).unwrap_or_default();
            Some(format!(
                "{} has {found} of {needed} pods ready{cause}",
                name(controller)
            ))
        };
        self.controllers_of(before, node)
            .filter_map(problem)
            .collect()
    }

    /// Deleted pods on the node that a finalizer keeps.
    pub(super) fn finalizers(&self, node: &str) -> Vec<String> {
        let held = self
            .pods
            .iter()
            .filter(|it| it.node == node && it.is_terminating && !it.finalizers.is_empty());
        held.map(|it| {
            format!(
                "Pod {} is held by the finalizer {}",
                it.full_name(),
                it.finalizers.join(", ")
            )
        })
        .collect()
    }

    /// A pod for a dry run in place of each controller's replacement, with the labels that webhooks select by.
    pub(super) fn samples(&self, node: &str) -> Vec<Value> {
        let sample = |controller: &Workload| {
            let mut pod = controller.spec.template.clone();
            pod["apiVersion"] = "v1".into();
            pod["kind"] = "Pod".into();
            pod["metadata"]["name"] = "gatehouse-dry-run".into();
            pod["metadata"]["namespace"] = controller.metadata.namespace.as_str().into();
            pod
        };
        self.controllers_of(self, node).map(sample).collect()
    }

    fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|it| !it.is_terminating)
    }

    /// The controllers of the pods that `listed` has on a node.
    fn controllers_of<'a>(
        &'a self,
        listed: &'a Self,
        node: &str,
    ) -> impl Iterator<Item = &'a Workload> {
        let uids = BTreeSet::from_iter(
            listed
                .pods()
                .filter(|it| it.node == node)
                .map(|it| &it.controller_uid),
        );
        self.controllers
            .iter()
            .filter(move |it| uids.contains(&it.metadata.uid))
    }

    fn pods_by_controller(&self) -> BTreeMap<&str, Vec<&Pod>> {
        let mut pods = BTreeMap::<&str, Vec<_>>::new();
        for pod in self.pods() {
            pods.entry(&pod.controller_uid).or_default().push(pod);
        }
        pods
    }
}

fn name(controller: &Workload) -> String {
    format!("{} {}", controller.kind, controller.metadata.full_name())
}

fn create_failure(controller: &Workload) -> Option<&str> {
    let mut conditions = controller.status.conditions.iter();
    Some(
        &conditions
            .find(|it| it.kind == "ReplicaFailure" && it.reason == "FailedCreate")?
            .message,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(node: &str) -> Pod {
        Pod {
            namespace: "a".into(),
            name: "shop-1".into(),
            node: node.into(),
            controller_uid: "1".into(),
            ..Pod::default()
        }
    }

    fn ready(node: &str) -> Pod {
        Pod {
            is_ready: true,
            ..pod(node)
        }
    }

    fn shop(replicas: u32, failure: Option<&str>, pods: Vec<Pod>) -> Workloads {
        let failure = failure
            .map(|it| json!({"type": "ReplicaFailure", "reason": "FailedCreate", "message": it}));
        let controller = json!({
            "kind": "ReplicaSet",
            "metadata": {"namespace": "a", "name": "shop", "uid": "1"},
            "spec": {"replicas": replicas},
            "status": {"conditions": Vec::from_iter(failure)},
        });
        Workloads {
            pods,
            controllers: vec![serde_json::from_value(controller).unwrap()],
        }
    }

    #[test]
    fn a_controller_that_does_not_get_its_ready_pods_back_is_named_with_the_cause() {
        let before = shop(2, None, vec![ready("w1"), ready("w2")]);
        let problems = |after: Workloads| after.not_replaced(&before, "w1").join("");
        let pulling = Pod {
            waiting_reason: Some("ImagePullBackOff".into()),
            ..pod("w2")
        };
        let unschedulable = Pod {
            is_unschedulable: true,
            ..pod("")
        };
        assert_eq!(problems(shop(2, None, vec![ready("w2"), ready("w2")])), "");
        assert_eq!(problems(shop(1, None, vec![ready("w2")])), "");
        assert_eq!(
            problems(shop(2, None, vec![ready("w2"), unschedulable])),
            ""
        );
        assert_eq!(
            problems(shop(2, Some("webhook policy denied"), vec![ready("w2")])),
            "ReplicaSet a/shop has 1 of 2 pods ready: webhook policy denied"
        );
        assert!(problems(shop(2, None, vec![ready("w2"), pulling])).ends_with("ImagePullBackOff"));
    }

    #[test]
    fn pods_that_were_not_ready_before_are_not_waited_for() {
        let broken = || shop(1, None, vec![pod("w1")]);
        assert!(broken().not_replaced(&broken(), "w1").is_empty());
    }

    #[test]
    fn the_last_pod_of_a_controller_that_cannot_create_any_is_not_evicted() {
        let workloads = shop(2, Some("exceeded quota"), vec![ready("w2")]);
        assert_eq!(
            workloads.cannot_create("w2"),
            ["ReplicaSet a/shop: exceeded quota"]
        );
        assert!(workloads.cannot_create("w1").is_empty());
    }

    #[test]
    fn a_finalizer_is_named_once_it_holds_a_deleted_pod() {
        let mut held = ready("w1");
        held.finalizers.push("example.org/keep".into());
        assert!(
            shop(1, None, vec![held.clone()])
                .finalizers("w1")
                .is_empty()
        );
        held.is_terminating = true;
        assert_eq!(
            shop(1, None, vec![held]).finalizers("w1"),
            ["Pod a/shop-1 is held by the finalizer example.org/keep"]
        );
    }
}
