//! The fields of Kubernetes objects that NetworkPolicies depend on. The API server has validated them and set their defaults.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

pub(super) type Labels = BTreeMap<String, String>;

/// Declares structs that are read from the API's JSON, in which every field is optional.
macro_rules! api_structs {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        $item
    )*};
}

api_structs! {
    pub(super) struct Object<S: Default> {
        pub metadata: Metadata,
        pub spec: S,
        pub status: Status,
    }

    pub(super) struct Metadata {
        pub name: String,
        pub namespace: String,
        pub uid: String,
        pub labels: Labels,
        pub resource_version: String,
        pub creation_timestamp: Option<String>,
        pub deletion_timestamp: Option<String>,
    }

    pub(super) struct Status {
        pub phase: String,
        #[serde(rename = "podIP")]
        pub pod_ip: String,
    }

    pub(super) struct NamespaceSpec {}

    pub(super) struct PodSpec {
        pub node_name: String,
        pub host_network: bool,
        pub containers: Option<Vec<Container>>,
        pub init_containers: Vec<Container>,
    }

    pub(super) struct Container {
        pub ports: Vec<ContainerPort>,
        pub restart_policy: String,
    }

    pub(super) struct ContainerPort {
        pub name: String,
        pub container_port: u32,
        pub protocol: Protocol,
    }

    pub(super) struct PolicySpec {
        pub pod_selector: Selector,
        pub policy_types: Vec<Direction>,
        pub ingress: Vec<Rule>,
        pub egress: Vec<Rule>,
    }

    /// An empty list matches everything.
    pub(super) struct Rule {
        #[serde(alias = "from", alias = "to")]
        pub peers: Vec<Peer>,
        pub ports: Vec<Port>,
    }

    pub(super) struct Peer {
        pub pod_selector: Option<Selector>,
        pub namespace_selector: Option<Selector>,
        pub ip_block: Option<IpBlock>,
    }

    pub(super) struct IpBlock {
        pub cidr: String,
        pub except: Vec<String>,
    }

    pub(super) struct Port {
        pub protocol: Protocol,
        pub port: Option<NumberOrName>,
        pub end_port: Option<u32>,
    }

    pub(super) struct Selector {
        pub match_labels: Labels,
        pub match_expressions: Vec<Requirement>,
    }

    pub(super) struct Requirement {
        pub key: String,
        pub operator: String,
        pub values: Vec<String>,
    }
}

pub(super) type Pod = Object<PodSpec>;
pub(super) type Policy = Object<PolicySpec>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Direction {
    Egress,
    Ingress,
}

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Protocol {
    #[default]
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum NumberOrName {
    Number(u32),
    Name(String),
}

impl Metadata {
    /// `NAMESPACE/NAME`, or the name of a namespace.
    pub(super) fn key(&self) -> String {
        match self.namespace.as_str() {
            "" => self.name.clone(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }
}

impl Pod {
    /// The ports of its containers and sidecars.
    pub(super) fn ports(&self) -> impl Iterator<Item = &ContainerPort> {
        let sidecars = self
            .spec
            .init_containers
            .iter()
            .filter(|it| it.restart_policy == "Always");
        self.spec
            .containers
            .iter()
            .flatten()
            .chain(sidecars)
            .flat_map(|it| &it.ports)
    }
}

impl Policy {
    pub(super) fn isolates(&self, pod: &Pod, direction: Direction) -> bool {
        self.metadata.namespace == pod.metadata.namespace
            && self.spec.policy_types.contains(&direction)
            && self.spec.pod_selector.matches(&pod.metadata.labels)
    }

    pub(super) fn rules(&self, direction: Direction) -> &[Rule] {
        match direction {
            Direction::Egress => &self.spec.egress,
            Direction::Ingress => &self.spec.ingress,
        }
    }
}

impl Selector {
    pub(super) fn matches(&self, labels: &Labels) -> bool {
        self.match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(|it| {
                match (it.operator.as_str(), labels.get(&it.key)) {
                    ("In", Some(value)) => it.values.contains(value),
                    ("NotIn", Some(value)) => !it.values.contains(value),
                    ("Exists", Some(_)) | ("NotIn" | "DoesNotExist", None) => true,
                    _ => false,
                }
            })
    }
}

/// The first and last address of an IPv4 CIDR. Like the API server, it accepts host bits, leading zeros and the mapped form.
pub(super) fn bounds(cidr: &str) -> Option<(u32, u32)> {
    let (address, prefix) = cidr.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    let (address, prefix) = if let Ok(mapped) = address.parse::<std::net::Ipv6Addr>() {
        (mapped.to_ipv4_mapped()?, prefix.checked_sub(96)?)
    } else {
        let octets: Option<Vec<u8>> = address.split('.').map(|it| it.parse().ok()).collect();
        (Ipv4Addr::from(<[u8; 4]>::try_from(octets?).ok()?), prefix)
    };
    let host_bits = u32::MAX.unbounded_shr(prefix);
    Some((
        address.to_bits() & !host_bits,
        address.to_bits() | host_bits,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_that_the_api_accepts_is_read() {
        for cidr in [
            "10.1.0.0/16",
            "10.1.2.3/16",
            "010.001.0.0/016",
            "::ffff:10.1.0.0/112",
        ] {
            assert_eq!(bounds(cidr), Some((0x0a01_0000, 0x0a01_ffff)), "{cidr}");
        }
        assert_eq!(bounds("0.0.0.0/0"), Some((0, u32::MAX)));
        assert_eq!(bounds("::/0"), None);
    }

    #[test]
    fn operators_treat_a_missing_label_as_kubernetes_does() {
        for (operator, expected) in [
            ("In", [true, false, false]),
            ("NotIn", [false, true, true]),
            ("Exists", [true, true, false]),
            ("DoesNotExist", [false, false, true]),
        ] {
            let selector = Selector::deserialize(
                json!({"matchExpressions": [{"key": "a", "operator": operator, "values": ["1"]}]}),
            )
            .unwrap();
            let found = [("a", "1"), ("a", "2"), ("b", "1")]
                .map(|(key, value)| selector.matches(&[(key.into(), value.into())].into()));
            assert_eq!(found, expected, "{operator}");
        }
    }
}
