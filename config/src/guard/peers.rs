//! A peer drop-in (`peers.d/*.yaml`): who else may reach this cluster's isolated ports.

use std::net::IpAddr;
use std::path::Path;

use serde_json::json;

use super::Role;
use crate::document::Position;
use crate::error::{ConfigErrors, InvalidValue};
use crate::net::IpRange;
use crate::net::kinds::{ip_address, ip_range, label};
use crate::reader::kinds::{Placed, list, mapping, placed, refuse_twice, values};
use crate::reader::{self, Fields, Mapping, declare_mapping};

/// Everything in one peer file. The provisioner writes `peers.d/cluster.yaml`; people may add
/// others beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFile {
    /// The cluster these peers belong to.
    pub cluster: String,
    /// Where that stands.
    pub position: Position,
    /// The cluster's own nodes, this one among them.
    pub nodes: Vec<Node>,
    /// Addresses that move between nodes, such as keepalived's or kube-vip's, each with the role of those that may hold it.
    pub virtual_addresses: Vec<Node>,
    /// Edge routers.
    pub routers: Vec<Router>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Where its name stands.
    pub position: Position,
    /// What it is for.
    pub role: Role,
    /// Its addresses; at least one. Never a range: a range would let strangers in.
    pub addresses: Vec<IpAddr>,
}

/// An edge router, or a range of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Router {
    /// Its name.
    pub name: String,
    /// Where its name stands.
    pub position: Position,
    /// Its addresses or ranges; at least one.
    pub addresses: Vec<IpRange>,
}

impl PeerFile {
    /// Reads a peer file. Pure: `file` only names the text in errors.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }
}

impl Mapping for PeerFile {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let cluster = f.required(
            "cluster",
            "The cluster these peers belong to.",
            placed(label()),
        );
        let nodes = f.defaulted(
            "nodes",
            "The cluster's own nodes, this one among them.",
            list(mapping::<ReadNode>()),
            json!([]),
        );
        let virtual_addresses = f.defaulted(
            "virtual_addresses",
            "Virtual IP addresses, such as those of keepalived or kube-vip, each with the role \
             of the nodes that may hold it.",
            list(mapping::<ReadNode>()),
            json!([]),
        );
        let routers = f.defaulted(
            "routers",
            "Edge routers.",
            list(mapping::<ReadRouter>()),
            json!([]),
        );
        if let (Some(nodes), Some(floating), Some(routers)) = (&nodes, &virtual_addresses, &routers)
        {
            if nodes.is_empty() && floating.is_empty() && routers.is_empty() {
                let reason = InvalidValue::new("lists no peers")
                    .help("list at least one node or router, or delete the file");
                f.refuse("nodes", reason);
            }
            let holders = || nodes.iter().chain(floating);
            let names: Vec<Placed<String>> = holders()
                .map(|node| &node.name)
                .chain(routers.iter().map(|router| &router.name))
                .cloned()
                .collect();
            refuse_twice(f, &names, "this name", Clone::clone);
            let addresses: Vec<Placed<IpAddr>> = holders()
                .flat_map(|node| &node.addresses)
                .cloned()
                .collect();
            refuse_twice(f, &addresses, "this address", |address| *address);
        }
        let cluster = cluster?;
        Some(Self {
            cluster: cluster.value,
            position: cluster.position,
            nodes: nodes?.into_iter().map(Node::from).collect(),
            virtual_addresses: virtual_addresses?.into_iter().map(Node::from).collect(),
            routers: routers?.into_iter().map(Router::from).collect(),
        })
    }
}

declare_mapping! {
    struct ReadNode {
        /// The peer's name.
        name: Placed<String> = required(placed(label())),
        /// The node's role.
        role: Role = required(Role::kind()),
        /// The node's IP addresses, at least one. Ranges are not allowed.
        addresses: Vec<Placed<IpAddr>> = required(list(placed(ip_address())).of_length(1..=64)),
    }
    check(f) {
        for item in addresses.iter().flatten() {
            if item.value.is_loopback() || item.value.is_unspecified() || item.value.is_multicast()
            {
                let message = format!("{} is not a valid source address for a node", item.value);
                f.refuse_item(item, InvalidValue::new(message));
            }
        }
    }
}

impl From<ReadNode> for Node {
    fn from(read: ReadNode) -> Self {
        Self {
            position: read.name.position,
            name: read.name.value,
            role: read.role,
            addresses: values(read.addresses),
        }
    }
}

declare_mapping! {
    /// A router with the place of its name.
    pub(crate) struct ReadRouter {
        /// The peer's name.
        pub(crate) name: Placed<String> = required(placed(label())),
        /// The router's IP addresses or CIDR ranges, at least one.
        pub(crate) addresses: Vec<Placed<IpRange>> = required(list(placed(ip_range())).of_length(1..=64)),
    }
    check(f) {
        if let Some(addresses) = &addresses {
            refuse_twice(f, addresses, "this range", |range| *range);
            for item in addresses.iter().filter(|item| item.value.prefix() == 0) {
                let reason = InvalidValue::new("a /0 range would trust every source");
                f.refuse_item(item, reason.help("list the routers' own addresses"));
            }
        }
    }
}

impl From<ReadRouter> for Router {
    fn from(read: ReadRouter) -> Self {
        Self {
            position: read.name.position,
            name: read.name.value,
            addresses: values(read.addresses),
        }
    }
}
