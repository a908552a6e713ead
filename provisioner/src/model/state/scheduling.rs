//! Whether a node suits a pod or a volume, by the scheduler's rules. Pure.

use agent::storage::volume::quantity;
use serde_json::Value;

use super::ClusterState;
use super::nodes::Node;
use crate::model::kube::{Pod, Taint};

/// Starts the keys of the taints that follow a node's condition, which pass or are considered elsewhere.
const CONDITION: &str = "node.kubernetes.io/";

impl ClusterState {
    /// Whether a node's labels, taints and free resources let a pod run there, once `arrivals` have moved there too. What is unknown
    /// does not count against it, and neither does affinity to other pods.
    pub(crate) fn suits(&self, name: &str, pod: &Pod, arrivals: &[&Pod]) -> bool {
        let joining = Node {
            labels: [
                ("kubernetes.io/hostname", name),
                ("kubernetes.io/os", "linux"),
            ]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
            ..Node::default()
        };
        let node = self.node(name).unwrap_or(&joining);
        let present = self
            .pods
            .iter()
            .flatten()
            .filter(|it| it.node == name && !it.is_finished);
        let pods = Vec::from_iter(present.chain(arrivals.iter().copied()).chain([pod]));
        let has_enough = |resource: &str, requests: fn(&Pod) -> &Vec<String>| {
            let total: f64 = pods
                .iter()
                .flat_map(|it| requests(it))
                .filter_map(|it| quantity(it))
                .sum();
            let available = node.allocatable.get(resource).and_then(|it| quantity(it));
            requests(pod).is_empty() || available.is_none_or(|it| total <= it)
        };
        pod.node == name
            || accepts(pod, name, node)
                && has_enough("cpu", |it| &it.cpu_requests)
                && has_enough("memory", |it| &it.memory_requests)
    }
}

fn accepts(pod: &Pod, name: &str, node: &Node) -> bool {
    let mut selector = pod.selector.as_object().into_iter().flatten();
    let is_tolerated = |taint: &Taint| {
        let tolerates = |it: &Value| {
            let [key, value, effect] =
                ["key", "value", "effect"].map(|field| it[field].as_str().unwrap_or_default());
            (key.is_empty() || key == taint.key)
                && (effect.is_empty() || effect == taint.effect)
                && (it["operator"] == "Exists" || value == taint.value)
        };
        taint.effect == "PreferNoSchedule"
            || taint.key.starts_with(CONDITION)
            || list(&pod.tolerations).iter().any(tolerates)
    };
    selector.all(|(key, value)| node.labels.get(key).is_some_and(|it| value == it))
        && matches(list(&pod.terms), name, node)
        && node.taints.iter().all(is_tolerated)
}

/// Whether a node matches one of these node selector terms, or there are none.
pub(crate) fn matches(terms: &[Value], name: &str, node: &Node) -> bool {
    let holds = |requirement: &Value| {
        let value = match requirement["key"].as_str().unwrap_or_default() {
            "metadata.name" => Some(name),
            label => node.labels.get(label).map(String::as_str),
        };
        let is_listed =
            value.is_some_and(|value| list(&requirement["values"]).iter().any(|it| it == value));
        match requirement["operator"].as_str() {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            Some("DoesNotExist") => value.is_none(),
            // `Gt` and `Lt` count as `Exists`, which errs towards keeping a volume's host.
            _ => value.is_some(),
        }
    };
    terms.is_empty() || terms.iter().any(|it| requirements(it).all(holds))
}

pub(crate) fn requirements(term: &Value) -> impl Iterator<Item = &Value> {
    list(&term["matchExpressions"])
        .iter()
        .chain(list(&term["matchFields"]))
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_suits_by_its_labels_taints_and_free_resources() {
        let taint = Taint {
            key: "team".into(),
            value: "db".into(),
            effect: "NoSchedule".into(),
        };
        let node = Node {
            labels: [("disk".into(), "ssd".into())].into(),
            taints: vec![taint],
            allocatable: [("memory".into(), "4Gi".into())].into(),
            ..Node::default()
        };
        let mut cluster = ClusterState::parse(&[]);
        cluster.nodes = Some([("w1".to_owned(), node)].into());
        let mut pod = Pod {
            namespace: "a".into(),
            name: "b".into(),
            memory_requests: vec!["3Gi".into()],
            ..Pod::default()
        };
        let all = r#"[{"operator":"Exists"}]"#;
        for (selector, terms, tolerations, expected) in [
            ("", "", "", false),
            ("", "", r#"[{"key":"team","value":"web"}]"#, false),
            (
                r#"{"disk":"ssd"}"#,
                "",
                r#"[{"key":"team","value":"db"}]"#,
                true,
            ),
            (r#"{"disk":"hdd"}"#, "", all, false),
            (
                "",
                r#"[{"matchExpressions":[{"key":"disk","operator":"NotIn","values":["ssd"]}]}]"#,
                all,
                false,
            ),
            ("", "", all, true),
        ] {
            let fields = [selector, terms, tolerations];
            [pod.selector, pod.terms, pod.tolerations] =
                fields.map(|it| it.parse().unwrap_or_default());
            assert_eq!(cluster.suits("w1", &pod, &[]), expected, "{fields:?}");
        }
        assert!(!cluster.suits("w1", &pod, &[&pod]));
    }
}
