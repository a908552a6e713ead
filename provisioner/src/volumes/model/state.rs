//! Persistent volumes whose data is on a node's disk, whoever created them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::model::state::nodes::Node;
use crate::model::state::scheduling::{list, matches, requirements};

/// A volume that has, or had, a claim.
#[derive(Clone, Debug)]
pub(crate) struct Volume {
    /// The name of the PersistentVolume.
    pub name: String,
    /// `namespace/name`
    pub claim: String,
    /// Whether the claim still exists.
    pub is_bound: bool,
    /// Whether it is a path on a node. A CSI volume may or may not be.
    is_local: bool,
    /// Its node affinity. One term must match.
    terms: Vec<Value>,
    /// Its worker, if Gatehouse provides it.
    node: Option<String>,
}

impl Volume {
    pub(crate) fn parse(item: &Value) -> Option<Self> {
        let spec = &item["spec"];
        let claim = spec.get("claimRef")?;
        let text = |field: &str| claim[field].as_str().unwrap_or_default();
        Some(Self {
            claim: crate::model::untrusted::line(&format!(
                "{}/{}",
                text("namespace"),
                text("name")
            )),
            name: item["metadata"]["name"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            is_bound: !matches!(
                item["status"]["phase"].as_str(),
                Some("Released" | "Failed")
            ),
            node: agent::storage::volume::Volume::parse(item).map(|it| it.node),
            is_local: spec["local"].is_object() || spec["hostPath"].is_object(),
            terms: list(&spec["nodeAffinity"]["required"]["nodeSelectorTerms"]).to_vec(),
        })
    }

    /// Whether it may have data on this host, whose Node may be gone. A path that several nodes can serve counts for each.
    pub(crate) fn is_on(&self, host: &str, nodes: &BTreeMap<String, Node>) -> bool {
        if let Some(node) = &self.node {
            return node == host;
        }
        let names_it =
            |it: &Value| it["operator"] == "In" && list(&it["values"]).iter().any(|it| it == host);
        let is_only_one = || {
            !self.terms.is_empty()
                && nodes
                    .iter()
                    .filter(|(name, node)| matches(&self.terms, name, node))
                    .count()
                    == 1
        };
        self.terms.iter().flat_map(requirements).any(names_it)
            || nodes
                .get(host)
                .is_some_and(|it| matches(&self.terms, host, it))
                && (self.is_local || is_only_one())
    }
}

/// Counts a volume as released if its claim, whose UID is in `deleted`, waits only for a worker that is down. Kubernetes keeps
/// such a claim until that worker confirms that its pods have stopped.
pub(crate) fn release_deleted(
    objects: &mut [Value],
    deleted: &BTreeSet<String>,
    nodes: &BTreeMap<String, Node>,
) {
    for object in objects.iter_mut().filter(|_| !deleted.is_empty()) {
        let is_given_up = agent::storage::volume::Volume::parse(object).is_some_and(|volume| {
            deleted.contains(volume.claim_field("uid"))
                && nodes.get(&volume.node).is_none_or(|node| !node.is_up)
        });
        if is_given_up {
            object["status"] = serde_json::json!({"phase": "Released"});
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deleted_claim_is_given_up_only_on_a_worker_that_is_down() {
        let nodes = [("up", true), ("down", false)].map(|(name, is_up)| {
            (
                name.to_owned(),
                Node {
                    is_up,
                    ..Node::default()
                },
            )
        });
        let mut objects = [("up", "1"), ("down", "2"), ("down", "3")].map(|(node, uid)| {
            agent::storage::volume::Volume::new(
                "pvc",
                node,
                0,
                1 << 30,
                json!({"claimRef": {"uid": uid}}),
            )
            .object
        });
        release_deleted(
            &mut objects,
            &["1", "2"].map(str::to_owned).into(),
            &nodes.into(),
        );
        assert_eq!(
            objects.map(|it| Volume::parse(&it).unwrap().is_bound),
            [true, false, true]
        );
    }

    #[test]
    fn a_retained_image_counts_among_its_workers_claims() {
        use agent::storage::volume::Volume as Provided;
        let objects = [
            ("bound", "Bound", "Delete"),
            ("retained", "Released", "Retain"),
            ("deleted", "Released", "Retain"),
            ("reclaimed", "Released", "Delete"),
        ]
        .map(|(name, phase, policy)| {
            let claim = json!({"namespace": "shop", "name": name, "uid": "1"});
            let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": policy});
            let mut object = Provided::new(name, "w1", 0, 1 << 30, spec).object;
            object["status"]["phase"] = phase.into();
            object["metadata"]["deletionTimestamp"] = json!((name == "deleted").then_some("now"));
            object
        });
        let state = crate::model::state::ClusterState {
            nodes: Some(BTreeMap::new()),
            volumes: Some(objects.iter().filter_map(Volume::parse).collect()),
            provided: Some(objects.iter().filter_map(Provided::parse).collect()),
            ..crate::model::state::ClusterState::parse(&[])
        };
        let claims = |host| {
            state
                .bound_claims(config::roles::Role::Worker, host)
                .unwrap()
        };
        assert_eq!(claims("w1"), ["shop/bound", "retained", "deleted"]);
        assert!(claims("w2").is_empty());
    }

    #[test]
    fn a_volume_is_on_every_host_that_may_have_its_data() {
        let node = |disk: &str| Node {
            labels: [("disk", disk), ("zone", "a")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Node::default()
        };
        let nodes = [
            ("w1".to_owned(), node("ssd")),
            ("w2".to_owned(), node("hdd")),
        ]
        .into();
        for (source, affinity, expected) in [
            ("local", "kubernetes.io/hostname In w2", "w2"),
            ("local", "kubernetes.io/hostname In gone", "gone"),
            ("local", "disk In ssd", "w1"),
            ("local", "disk NotIn ssd", "w2"),
            ("local", "metadata.name NotIn w2", "w1"),
            ("local", "zone In a", "w1 w2"),
            ("hostPath", "", "w1 w2"),
            ("csi", "disk In hdd", "w2"),
            ("csi", "zone In a", ""),
            ("nfs", "", ""),
        ] {
            let mut item =
                json!({"spec": {source: {}, "claimRef": {"namespace": "shop", "name": "db"}}});
            if let [key, operator, value] = Vec::from_iter(affinity.split(' '))[..] {
                let term = json!({"matchExpressions": [{"key": key, "operator": operator, "values": [value]}]});
                item["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
            }
            let volume = Volume::parse(&item).unwrap();
            let hosts = ["w1", "w2", "gone"]
                .into_iter()
                .filter(|it| volume.is_on(it, &nodes));
            assert_eq!(
                Vec::from_iter(hosts).join(" "),
                expected,
                "{source}: {affinity}"
            );
        }
    }
}
