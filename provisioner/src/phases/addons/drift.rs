//! How the add-ons' objects in the cluster differ from what was applied. Tenants may change them: a change stays until it
//! breaks the add-on or a new version is applied, and the plan names it then. Pure.

use serde_json::Value;

use crate::model::render::Manifest;

/// Where `kubectl apply` keeps what it applied.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Objects of one manifest, as `Deployment kube-system/coredns`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Drift {
    /// Deleted, or replaced by an object without our label.
    pub missing: Vec<String>,
    /// A field that we set has another value.
    pub edited: Vec<String>,
    /// Workloads without an available pod.
    pub down: Vec<String>,
    /// Whether the API server rejects the pods of one of them, as a tenant's webhook or quota makes it do.
    pub is_rejected: bool,
}

impl Drift {
    /// Why the manifest has to be applied again.
    pub(crate) fn damage(&self) -> Option<String> {
        // Routers and kubelets depend on the Services' ports and addresses.
        let breaks =
            !self.down.is_empty() || self.edited.iter().any(|it| it.starts_with("Service "));
        match (self.missing.is_empty(), self.edited.is_empty()) {
            (false, _) => Some(format!(
                "these were deleted or replaced: {}",
                self.missing.join(", ")
            )),
            (true, false) if breaks => Some("it was edited and does not work".to_owned()),
            _ => None,
        }
    }

    /// What applying it undoes.
    pub(super) fn overwrites(&self) -> Option<String> {
        let edited = self.edited.join(", ");
        (!edited.is_empty())
            .then(|| format!("the tenant's changes to {edited}, which are overwritten"))
    }
}

/// Compares a manifest with the `live` objects. `is_current`: this version of it was the last one applied.
#[must_use]
pub(crate) fn of(manifest: &Manifest, is_current: bool, live: &[Value]) -> Drift {
    let mut drift = Drift::default();
    // A deleted volume may still hold data, which a new one would hand to the next claim.
    for wanted in manifest
        .objects
        .iter()
        .filter(|it| it["kind"] != "PersistentVolume")
    {
        let name = name(wanted);
        let Some(found) = live.iter().find(|it| self::name(it) == name) else {
            drift.missing.push(name);
            continue;
        };
        let available = match wanted["kind"].as_str() {
            Some("Deployment") => Some(&found["status"]["availableReplicas"]),
            Some("StatefulSet") => Some(&found["status"]["readyReplicas"]),
            Some("DaemonSet") => Some(&found["status"]["numberAvailable"]),
            _ => None,
        };
        if available.is_some_and(|it| it.as_u64().unwrap_or_default() == 0) {
            drift.down.push(name.clone());
            drift.is_rejected |= cannot_create_pods(&found["status"]);
        }
        if !contains(found, wanted) && (is_current || !is_as_applied(found)) {
            drift.edited.push(name);
        }
    }
    drift
}

/// A Deployment has a condition for it. A DaemonSet only counts the nodes that should have a pod, and those that have one.
fn cannot_create_pods(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let has_failed =
        conditions.any(|it| it["type"] == "ReplicaFailure" && it["reason"] == "FailedCreate");
    let is_wanted = status["desiredNumberScheduled"].as_u64() > Some(0);
    has_failed || (is_wanted && status["currentNumberScheduled"] == 0)
}

/// Whether nobody has changed an object since an earlier version of its manifest was applied.
fn is_as_applied(object: &Value) -> bool {
    let applied = object["metadata"]["annotations"][LAST_APPLIED].as_str();
    let applied: Option<Value> = applied.and_then(|it| serde_json::from_str(it).ok());
    // With a UID, it is what a tenant exported, edited and applied.
    applied.is_some_and(|it| it["metadata"]["uid"].is_null() && contains(object, &it))
}

fn name(object: &Value) -> String {
    let (kind, metadata) = (
        object["kind"].as_str().unwrap_or_default(),
        &object["metadata"],
    );
    let name = metadata["name"].as_str().unwrap_or_default();
    match metadata["namespace"].as_str() {
        Some(namespace) => format!("{kind} {namespace}/{name}"),
        None => format!("{kind} {name}"),
    }
}

/// Whether `found` has every value of `wanted`. The API server adds defaults, and omits what is empty, zero or false.
fn contains(found: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => {
            let mut fields = fields.iter().filter(|(name, _)| *name != "apiVersion");
            fields.all(|(name, it)| contains(&found[name], it))
        }
        Value::Array(items) => {
            let found = found.as_array().map_or(&[][..], Vec::as_slice);
            items
                .iter()
                .all(|item| found.iter().any(|it| contains(it, item)))
        }
        // F5's template is empty in the manifest, and filled in when that is applied.
        _ if wanted.is_null() || wanted == "" => true,
        _ => found == wanted || (found.is_null() && (wanted == false || wanted == 0)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn manifest(corefile: &str) -> Manifest {
        let object = |kind: &str, field: &str, value: Value| json!({"kind": kind, "metadata": {"namespace": "n", "name": "dns"}, field: value});
        let objects = vec![
            object("ConfigMap", "data", json!({"Corefile": corefile})),
            object(
                "Service",
                "spec",
                json!({"ports": [{"port": 53}], "publishNotReadyAddresses": false}),
            ),
            object("Deployment", "spec", json!({"replicas": 2})),
        ];
        Manifest {
            name: "DNS",
            objects,
        }
    }

    /// As the API server returns it.
    fn live() -> Vec<Value> {
        let mut objects = manifest("ours").objects;
        for object in &mut objects {
            object["metadata"]["annotations"][LAST_APPLIED] = object.to_string().into();
            object["metadata"]["uid"] = "1".into();
        }
        objects[1]["spec"] = json!({"ports": [{"port": 53, "protocol": "TCP"}]});
        objects[2]["status"] = json!({"availableReplicas": 2});
        objects
    }

    #[test]
    fn what_was_deleted_or_broken_is_repaired_and_other_edits_stay() {
        let judged = |change: fn(&mut Vec<Value>)| {
            let mut live = live();
            change(&mut live);
            let drift = of(&manifest("ours"), true, &live);
            (drift.damage().is_some(), drift.overwrites().is_some())
        };
        assert_eq!(judged(|_| {}), (false, false));
        assert_eq!(judged(|it| drop(it.pop())), (true, false));
        assert_eq!(
            judged(|it| it[0]["data"]["Corefile"] = "theirs".into()),
            (false, true)
        );
        assert_eq!(
            judged(|it| it[1]["spec"]["ports"][0]["port"] = 54.into()),
            (true, true)
        );
        assert_eq!(judged(|it| it[2]["status"] = Value::Null), (false, false));
        let scaled_to_zero = judged(|it| {
            it[2]["spec"]["replicas"] = 0.into();
            it[2]["status"] = Value::Null;
        });
        assert_eq!(scaled_to_zero, (true, true));
    }

    #[test]
    fn rejected_pods_are_told_from_pods_that_do_not_start() {
        let failed = json!([{"type": "ReplicaFailure", "reason": "FailedCreate"}]);
        let nodes = |desired, current| json!({"desiredNumberScheduled": desired, "currentNumberScheduled": current});
        for (status, expected) in [
            (json!({"conditions": failed}), true),
            (json!({"conditions": failed, "availableReplicas": 1}), false),
            (json!({"conditions": [{"type": "Available"}]}), false),
            (nodes(2, 0), true),
            (nodes(2, 2), false),
            (nodes(0, 0), false),
        ] {
            let mut live = live();
            live[2]["status"] = status;
            let drift = of(&manifest("ours"), true, &live);
            assert_eq!(drift.is_rejected, expected, "{}", live[2]["status"]);
        }
    }

    #[test]
    fn a_new_version_names_only_the_tenants_changes() {
        let edited = |live: &[Value]| of(&manifest("newer"), false, live).edited;
        let mut live = live();
        assert!(edited(&live).is_empty());
        live[0]["data"]["Corefile"] = "theirs".into();
        assert_eq!(edited(&live), ["ConfigMap n/dns"]);
        live[0]["metadata"]["annotations"] = json!({});
        live[0]["metadata"]["annotations"][LAST_APPLIED] = live[0].to_string().into();
        assert_eq!(edited(&live), ["ConfigMap n/dns"]);
    }
}
