//! The policy: who may reach what, decided from the files and from nothing else.
//!
//! It is a value that can be stored: the last good one is what a node enforces before its network
//! comes up ([`crate::state`]).

pub mod access;
pub mod inbound;

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::guard::{Protocol, Role, Tunnel};
use config::net::IpRange;
use config::ports;
use serde::{Deserialize, Serialize};

use access::{Access, Trial};
use inbound::{Inbound, contains, within};

/// Who may reach which ports of which nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The cluster's name.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    /// What this node is for; decides which ports are isolated here.
    pub role: Role,
    /// Every isolated port, of this node and of the other nodes, by port and name.
    pub ports: Vec<GuardedPort>,
    /// The cluster's nodes by name, this one among them.
    pub nodes: BTreeMap<String, Node>,
    /// Edge routers by name.
    pub routers: BTreeMap<String, Vec<IpRange>>,
    /// The cluster's pod networks.
    pub pods: Vec<IpRange>,
    /// Isolated ports that the cluster's pods may reach.
    pub pod_ports: Vec<u16>,
    /// Whether a peer's packet must come by a device that an answer could leave by.
    pub reverse_path: bool,
    /// Addresses that move between nodes, by name, each with the role of those that may hold it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub virtual_addresses: BTreeMap<String, Node>,
    /// Peers that this node is the gateway to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateway_for: Vec<IpRange>,
    /// Default deny on uplinks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbound: Option<Inbound>,
}

/// A port that is isolated somewhere.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GuardedPort {
    /// The port.
    pub port: u16,
    /// The protocol; all three when absent.
    pub protocol: Option<Protocol>,
    /// Short name, as in `config::ports`.
    pub name: String,
    /// On which nodes.
    pub on: Owner,
}

/// Whose port it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// Masters' (and a single node's).
    Masters,
    /// Workers' (and a single node's).
    Workers,
    /// Every node's: the extra ports of the file. Other nodes are taken to have them as well.
    Nodes,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// What it is for.
    pub role: Role,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
}

impl Owner {
    /// Whether nodes of this role have the port.
    #[must_use]
    pub fn covers(self, role: Role) -> bool {
        match self {
            Self::Masters => role.is_master(),
            Self::Workers => role.is_worker(),
            Self::Nodes => true,
        }
    }
}

impl GuardedPort {
    /// The protocols it is isolated for.
    pub fn protocols(&self) -> impl Iterator<Item = Protocol> + use<> {
        let only = self.protocol;
        let all = Protocol::ALL.into_iter();
        all.filter(move |protocol| only.is_none_or(|only| only == *protocol))
    }
}

impl Policy {
    /// What a node enforces that has no policy yet: everything isolated is shut, but to the node
    /// itself. Without a known role, that of both.
    #[must_use]
    pub fn shut(cluster: &str, node: &str, role: Option<Role>) -> Self {
        let role = role.unwrap_or(Role::Single);
        let vxlan = GuardedPort {
            port: ports::FLANNEL_VXLAN,
            protocol: Some(Protocol::Udp),
            name: "flannel-vxlan".to_owned(),
            on: Owner::Nodes,
        };
        Self {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            role,
            ports: role_ports(role)
                .chain((role != Role::Edge).then_some(vxlan))
                .collect(),
            nodes: BTreeMap::new(),
            routers: BTreeMap::new(),
            pods: Vec::new(),
            pod_ports: Vec::new(),
            reverse_path: true,
            virtual_addresses: BTreeMap::new(),
            gateway_for: Vec::new(),
            inbound: None,
        }
    }

    /// The same with more isolated ports, as far as they are not isolated already.
    #[must_use]
    pub fn with_ports(mut self, ports: impl IntoIterator<Item = GuardedPort>) -> Self {
        for port in ports {
            let covers = |it: &GuardedPort| {
                (it.port, it.on) == (port.port, port.on)
                    && (it.protocol.is_none() || it.protocol == port.protocol)
            };
            if !self.ports.iter().any(covers) {
                self.ports.push(port);
            }
        }
        self
    }

    /// The nodes, and the addresses that one of them has at a time, by name.
    pub fn holders(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter().chain(&self.virtual_addresses)
    }

    /// The addresses of all nodes, virtual ones included.
    pub fn node_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.holders()
            .flat_map(|(_, node)| node.addresses.iter().copied())
    }

    /// The name of the node or virtual address that has this address.
    #[must_use]
    pub fn node_at(&self, address: IpAddr) -> Option<&String> {
        let found = self
            .holders()
            .find(|(_, node)| node.addresses.contains(&address));
        found.map(|(name, _)| name)
    }

    /// Whether the deny list closes a port to a source. It never applies to nodes and routers.
    #[must_use]
    pub fn denies(&self, source: IpAddr, protocol: Protocol, port: u16) -> bool {
        self.inbound.as_ref().is_some_and(|inbound| {
            inbound.deny_list.find(source).is_some()
                && contains(&inbound.deny_list_ports(protocol), port)
                && self.node_at(source).is_none()
                && !self.routers.values().any(|ranges| within(ranges, source))
        })
    }

    /// Whether a port is isolated on this node.
    #[must_use]
    pub fn isolates_here(&self, protocol: Protocol, port: u16) -> bool {
        let mut own = self.ports.iter().filter(|it| it.on.covers(self.role));
        own.any(|it| it.port == port && it.protocols().any(|its| its == protocol))
    }

    /// Whether the rules use connection tracking, and so can recognise replies.
    #[must_use]
    pub fn tracks_connections(&self) -> bool {
        self.role.is_worker() || self.inbound.is_some()
    }

    /// Whether packets for this host are checked again after DNAT. On an edge host only root redirects packets, and the check's
    /// NAT hooks would slow every one.
    #[must_use]
    pub fn checks_delivery(&self) -> bool {
        self.role != Role::Edge || self.inbound.is_none()
    }

    /// The isolated UDP ports that carry VXLAN: flannel's default, and those whose name says so.
    pub fn vxlan_ports(&self) -> impl Iterator<Item = u16> {
        let udp = self
            .ports
            .iter()
            .filter(|it| it.protocols().any(|its| its == Protocol::Udp));
        udp.filter(|it| it.port == ports::FLANNEL_VXLAN || it.name.contains("vxlan"))
            .map(|it| it.port)
    }

    /// The tunnel between nodes.
    #[must_use]
    pub fn tunnel(&self) -> Option<&Tunnel> {
        self.inbound.as_ref()?.tunnel.as_ref()
    }

    /// The settings that await confirmation.
    #[must_use]
    pub fn pending(&self) -> Option<&Access> {
        let inbound = self.inbound.as_ref()?;
        matches!(inbound.trial, Some(Trial::Pending { .. })).then_some(&inbound.access)
    }

    /// The same with any pending change undone.
    #[must_use]
    pub fn rolled_back(mut self) -> Self {
        self.inbound.iter_mut().for_each(Inbound::roll_back);
        self
    }

    /// The addresses of the files by which this node may be reached.
    pub fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let this = self.nodes.get(&self.node);
        let floating = self.virtual_addresses.values();
        let floating = floating.filter(|it| {
            it.role == self.role
                || it.role.is_master() && self.role.is_master()
                || it.role.is_worker() && self.role.is_worker()
        });
        this.into_iter()
            .chain(floating)
            .flat_map(|it| it.addresses.iter().copied())
    }

    /// The policy in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let inbound = self.inbound.as_ref().map_or(String::new(), |it| {
            let trial = match it.trial {
                None => "",
                Some(Trial::Pending { .. }) => ", awaiting `nodeguard confirm`",
                Some(Trial::RolledBack { .. }) => ", after a rollback",
            };
            let deny_list = match it.deny_list.ranges().len() {
                0 => String::new(),
                count => format!("; the deny list has {}", counted(count, "range")),
            };
            format!(
                "; default deny is in {} mode{trial}{deny_list}",
                it.access.mode
            )
        });
        format!(
            "{} and {} of {} may reach the isolated ports of {}, {}{inbound}",
            counted(self.nodes.len(), "node"),
            counted(self.routers.len(), "router"),
            self.cluster,
            self.node,
            self.role.noun(),
        )
    }

    /// How many addresses and ranges are let in as nodes or routers.
    #[must_use]
    pub fn peers(&self) -> usize {
        let nodes = self.holders().map(|(_, node)| node.addresses.len());
        let routers = self.routers.values().map(Vec::len);
        nodes.chain(routers).sum()
    }

    /// Every isolated protocol and port once, sorted, with who has it. Where an extra port is also
    /// a role's, both owners have it.
    #[must_use]
    pub fn isolated(&self) -> BTreeMap<(Protocol, u16), Vec<Owner>> {
        let mut isolated: BTreeMap<_, Vec<Owner>> = BTreeMap::new();
        for port in &self.ports {
            for protocol in port.protocols() {
                let owners = isolated.entry((protocol, port.port)).or_default();
                if !owners.contains(&port.on) {
                    owners.push(port.on);
                }
            }
        }
        isolated
    }

    /// The name of a port, for reports.
    #[must_use]
    pub fn port_name(&self, protocol: Protocol, port: u16) -> Option<&str> {
        let of = |it: &&GuardedPort| it.port == port && it.protocols().any(|its| its == protocol);
        self.ports.iter().find(of).map(|it| it.name.as_str())
    }
}

/// A number of things in words.
pub(crate) fn counted(count: usize, one: &str) -> String {
    match count {
        1 => format!("1 {one}"),
        count => format!("{count} {one}s"),
    }
}

/// The ports of a host with this role and of its peers.
pub(crate) fn role_ports(role: Role) -> impl Iterator<Item = GuardedPort> {
    let tables: &[(&[ports::IsolatedPort], _, _)] = match role {
        Role::Edge => &[(&ports::EDGE, Some(Protocol::Tcp), Owner::Nodes)],
        _ => &[
            (&ports::MASTER, None, Owner::Masters),
            (&ports::WORKER, None, Owner::Workers),
        ],
    };
    tables.iter().flat_map(|&(table, protocol, on)| {
        table.iter().map(move |entry| GuardedPort {
            port: entry.port,
            protocol,
            name: entry.name.to_owned(),
            on,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_files_everything_isolated_is_shut() {
        let policy = Policy::shut("acme", "w1", None);
        assert_eq!((policy.peers(), policy.pods.len()), (0, 0));
        // Eleven ports of three protocols, and VXLAN.
        assert_eq!(policy.isolated().len(), 34);
        assert!(policy.isolated().values().all(|owners| owners.len() == 1));
    }

    #[test]
    fn a_policy_survives_being_stored() {
        let mut policy = Policy::shut("acme", "w1", Some(Role::Worker));
        policy.pods.push(IpRange::parse("10.244.0.0/16").unwrap());
        policy.nodes.insert(
            "m1".to_owned(),
            Node {
                role: Role::Master,
                addresses: vec!["fd00::1".parse().unwrap()],
            },
        );
        let text = serde_json::to_string(&policy).unwrap();
        assert_eq!(serde_json::from_str::<Policy>(&text).unwrap(), policy);
    }
}
