//! Whether the pods that leave a node are replaced, judged from a list of pods and their controllers. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

/// What is listed. Pods of other controllers, such as Jobs, are not expected to come back ready.
pub(super) const KINDS: &str = "pods,replicasets,statefulsets,replicationcontrollers";

/// How many objects a message names.
pub(super) const MOST_NAMED: usize = 20;

/// The output of `kubectl get` for [`KINDS`].
#[derive(Debug, Deserialize)]
pub(super) struct Workloads {
    items: Vec<Value>,
}

impl Workloads {
    /// Controllers of the node's pods that already fail to create pods, with the reason: a webhook, a quota.
    pub(super) fn cannot_create(&self, node: &str) -> Vec<String> {
        let here = self.controllers_on(node);
        let affected = self.items.iter().filter(|it| here.contains(uid(it)));
        affected
            .filter_map(|it| Some(format!("{}: {}", name(it), create_failure(it)?)))
            .collect()
    }

    /// Controllers that had pods on the node `before` and have fewer ready pods now.
    pub(super) fn not_replaced(&self, before: &Self, node: &str) -> Vec<String> {
        let here = before.controllers_on(node);
        let (had, has) = (before.pods_by_controller(), self.pods_by_controller());
        let ready = |pods: Option<&Vec<&Value>>| {
            pods.into_iter().flatten().filter(|it| is_ready(it)).count() as u64
        };
        let problem = |controller: &Value| {
            let pods = has.get(uid(controller));
            // Its volume or its anti-affinity may need this very node.
            let is_unschedulable = |pod: &&Value| {
                condition(pod, "PodScheduled").is_some_and(|it| it["reason"] == "Unschedulable")
            };
            let needed =
                ready(had.get(uid(controller))).min(controller["spec"]["replicas"].as_u64()?);
            let found = ready(pods);
            if found >= needed || pods.into_iter().flatten().any(is_unschedulable) {
                return None;
            }
            let cause =
                create_failure(controller).or_else(|| pods?.iter().find_map(|it| waits_for(it)));
            let cause = cause.map(|it| format!(": {it}")).unwrap_or_default();
            Some(format!(
                "{} has {found} of {needed} pods ready{cause}",
                name(controller)
            ))
        };
        self.items
            .iter()
            .filter(|it| here.contains(uid(it)))
            .filter_map(problem)
            .collect()
    }

    /// Deleted pods on the node that a finalizer keeps.
    pub(super) fn finalizers(&self, node: &str) -> Vec<String> {
        let deleted = self
            .items
            .iter()
            .filter(|it| it["spec"]["nodeName"] == node && is_deleted(it));
        let held = |pod: &Value| {
            let finalizers = pod["metadata"]["finalizers"]
                .as_array()?
                .iter()
                .filter_map(Value::as_str);
            Some(format!(
                "{} is held by the finalizer {}",
                name(pod),
                Vec::from_iter(finalizers).join(", ")
            ))
        };
        deleted.filter_map(held).collect()
    }

    /// A pod for a dry run in place of each controller's replacement, with the labels that webhooks select by.
    pub(super) fn samples(&self, node: &str) -> Option<Value> {
        let here = self.controllers_on(node);
        let sample = |controller: &Value| {
            let mut pod = controller["spec"]["template"].clone();
            pod["apiVersion"] = "v1".into();
            pod["kind"] = "Pod".into();
            pod["metadata"]["name"] = "gatehouse-dry-run".into();
            pod["metadata"]["namespace"] = controller["metadata"]["namespace"].clone();
            pod
        };
        let pods: Vec<Value> = self
            .items
            .iter()
            .filter(|it| here.contains(uid(it)))
            .map(sample)
            .collect();
        (!pods.is_empty()).then(|| json!({"apiVersion": "v1", "kind": "List", "items": pods}))
    }

    fn pods(&self) -> impl Iterator<Item = &Value> {
        self.items
            .iter()
            .filter(|it| it["kind"] == "Pod" && !is_deleted(it))
    }

    fn controllers_on(&self, node: &str) -> BTreeSet<&str> {
        self.pods()
            .filter(|it| it["spec"]["nodeName"] == node)
            .filter_map(controller)
            .collect()
    }

    fn pods_by_controller(&self) -> BTreeMap<&str, Vec<&Value>> {
        let mut pods = BTreeMap::<_, Vec<_>>::new();
        for pod in self.pods() {
            pods.entry(controller(pod).unwrap_or_default())
                .or_default()
                .push(pod);
        }
        pods
    }
}

fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

fn name(object: &Value) -> String {
    let metadata = &object["metadata"];
    let [kind, namespace, name] = [&object["kind"], &metadata["namespace"], &metadata["name"]]
        .map(|it| it.as_str().unwrap_or_default());
    format!("{kind} {namespace}/{name}")
}

fn controller(pod: &Value) -> Option<&str> {
    let mut owners = pod["metadata"]["ownerReferences"].as_array()?.iter();
    owners.find(|it| it["controller"] == true)?["uid"].as_str()
}

fn is_deleted(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    object["status"]["conditions"]
        .as_array()?
        .iter()
        .find(|it| it["type"] == kind)
}

fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready").is_some_and(|it| it["status"] == "True")
}

fn create_failure(controller: &Value) -> Option<&str> {
    let failure =
        condition(controller, "ReplicaFailure").filter(|it| it["reason"] == "FailedCreate");
    failure?["message"].as_str()
}

fn waits_for(pod: &Value) -> Option<&str> {
    let mut containers = pod["status"]["containerStatuses"].as_array()?.iter();
    containers.find_map(|it| it["state"]["waiting"]["reason"].as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(node: &str, status: &Value) -> Value {
        let metadata = json!({"namespace": "a", "name": "shop-1", "ownerReferences": [{"controller": true, "uid": "1"}]});
        json!({"kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}, "status": status})
    }

    fn ready(node: &str) -> Value {
        pod(
            node,
            &json!({"conditions": [{"type": "Ready", "status": "True"}]}),
        )
    }

    fn shop(replicas: u32, failure: Option<&str>, mut items: Vec<Value>) -> Workloads {
        let failure = failure
            .map(|it| json!({"type": "ReplicaFailure", "reason": "FailedCreate", "message": it}));
        items.push(json!({
            "kind": "ReplicaSet",
            "metadata": {"namespace": "a", "name": "shop", "uid": "1"},
            "spec": {"replicas": replicas},
            "status": {"conditions": Vec::from_iter(failure)},
        }));
        Workloads { items }
    }

    #[test]
    fn a_controller_that_does_not_get_its_ready_pods_back_is_named_with_the_cause() {
        let before = shop(2, None, vec![ready("w1"), ready("w2")]);
        let problems = |after: Workloads| after.not_replaced(&before, "w1").join("");
        let pulling =
            json!({"containerStatuses": [{"state": {"waiting": {"reason": "ImagePullBackOff"}}}]});
        let unschedulable =
            json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]});
        assert_eq!(problems(shop(2, None, vec![ready("w2"), ready("w2")])), "");
        assert_eq!(problems(shop(1, None, vec![ready("w2")])), "");
        assert_eq!(
            problems(shop(2, None, vec![ready("w2"), pod("", &unschedulable)])),
            ""
        );
        assert_eq!(
            problems(shop(2, Some("webhook policy denied"), vec![ready("w2")])),
            "ReplicaSet a/shop has 1 of 2 pods ready: webhook policy denied"
        );
        assert!(
            problems(shop(2, None, vec![ready("w2"), pod("w2", &pulling)]))
                .ends_with("ImagePullBackOff")
        );
    }

    #[test]
    fn pods_that_were_not_ready_before_are_not_waited_for() {
        let broken = || shop(1, None, vec![pod("w1", &json!({}))]);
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
        held["metadata"]["finalizers"] = json!(["example.org/keep"]);
        assert!(
            shop(1, None, vec![held.clone()])
                .finalizers("w1")
                .is_empty()
        );
        held["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(
            shop(1, None, vec![held]).finalizers("w1"),
            ["Pod a/shop-1 is held by the finalizer example.org/keep"]
        );
    }
}
