//! Everything that a node's rules are compiled from.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::objects::{NamespaceSpec, Object, Peer, Pod, Policy};

/// The cluster as one node sees it. Objects have the API's JSON form, under `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    pub(super) node: String,
    pub(super) namespaces: BTreeMap<String, Object<NamespaceSpec>>,
    pub(super) pods: BTreeMap<String, Pod>,
    pub(super) policies: BTreeMap<String, Policy>,
    /// The addresses that this node has assigned. The API learns of one only after the pod's containers have started.
    pub(super) sandboxes: BTreeMap<Ipv4Addr, Sandbox>,
    /// The API servers' source addresses. No selector can match them, so they are always admitted.
    pub(super) masters: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sandbox {
    pub pod: String,
    /// Docker does not record it.
    pub uid: Option<String>,
}

impl Snapshot {
    /// The address of the pod `NAMESPACE/NAME`.
    pub(crate) fn address_of(&self, pod: &str) -> Option<Ipv4Addr> {
        self.addresses()
            .into_iter()
            .find_map(|(address, it)| (it.metadata.key() == pod).then_some(address))
    }

    /// The pod at each address. A stale status may name an address that a newer pod has.
    pub(super) fn addresses(&self) -> BTreeMap<Ipv4Addr, &Pod> {
        let has_address = |it: &&Pod| {
            !it.spec.host_network && !matches!(it.status.phase.as_str(), "Succeeded" | "Failed")
        };
        let mut pods = Vec::from_iter(self.pods.values().filter(has_address));
        pods.sort_by_key(|it| {
            (
                it.metadata.deletion_timestamp.is_none(),
                &it.metadata.creation_timestamp,
            )
        });
        let mut addresses = BTreeMap::new();
        addresses.extend(
            pods.into_iter()
                .filter_map(|it| Some((it.status.pod_ip.parse::<Ipv4Addr>().ok()?, it))),
        );
        for (address, sandbox) in &self.sandboxes {
            let is_same = |pod: &&Pod| {
                pod.spec.node_name == self.node
                    && sandbox.uid.iter().all(|it| *it == pod.metadata.uid)
            };
            match self.pods.get(&sandbox.pod).filter(is_same) {
                Some(pod) => addresses.insert(*address, pod),
                None => addresses.remove(address),
            };
        }
        addresses
    }

    /// The UID of the pod at each address, for the pods of this node.
    pub(super) fn local_pods(&self) -> BTreeMap<Ipv4Addr, String> {
        let local = self
            .addresses()
            .into_iter()
            .filter(|(_, pod)| pod.spec.node_name == self.node);
        local
            .map(|(address, pod)| (address, pod.metadata.uid.clone()))
            .collect()
    }

    /// Whether a peer of a policy's rule selects a pod by labels.
    pub(super) fn selects(&self, policy: &Policy, peer: &Peer, pod: &Pod) -> bool {
        let namespace = &pod.metadata.namespace;
        let is_in_namespace = || match &peer.namespace_selector {
            Some(selector) => self
                .namespaces
                .get(namespace)
                .is_some_and(|it| selector.matches(&it.metadata.labels)),
            None => peer.pod_selector.is_some() && *namespace == policy.metadata.namespace,
        };
        peer.pod_selector
            .iter()
            .all(|it| it.matches(&pod.metadata.labels))
            && is_in_namespace()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reused_address_belongs_to_its_new_pod_or_to_none() {
        let pod = |name: &str, address: &str| json!({"metadata": {"namespace": "a", "name": name, "uid": "1"}, "status": {"podIP": address}});
        let owners = |sandboxes| {
            let snapshot = Snapshot::deserialize(json!({"pods": {"a/old": pod("old", "10.0.0.2"), "a/new": pod("new", "")}, "sandboxes": sandboxes})).unwrap();
            ["a/old", "a/new"].map(|it| snapshot.address_of(it).is_some())
        };
        assert_eq!(owners(json!({})), [true, false]);
        assert_eq!(owners(json!({"10.0.0.2": {"pod": "a/new"}})), [false, true]);
        assert_eq!(
            owners(json!({"10.0.0.2": {"pod": "a/old", "uid": "2"}})),
            [false, false]
        );
    }
}
