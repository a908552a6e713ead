//! The NetworkPolicy specification, applied to one connection. `explain` prints this, and the kernel is tested against it.

use std::net::Ipv4Addr;

use serde::Serialize;

use super::Snapshot;
use super::objects::{Direction, NumberOrName, Peer, Pod, Policy, Port, bounds};

/// The first packet of a connection, after DNAT.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    /// The client.
    pub source: Ipv4Addr,
    /// The server.
    pub destination: Ipv4Addr,
    /// The IP protocol number.
    pub protocol: u8,
    /// The server's port.
    pub port: u16,
}

/// The verdict at one end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Ruling {
    /// `egress` or `ingress`.
    pub direction: &'static str,
    /// The pod at this end, as `NAMESPACE/NAME`.
    pub pod: String,
    /// The node that enforces it.
    pub node: String,
    /// Whether the connection is allowed.
    pub allowed: bool,
    /// Why, with the names of the policies.
    pub reason: String,
}

/// One ruling for each end that is a pod. The connection needs all of them.
#[must_use]
pub fn judge(snapshot: &Snapshot, connection: Connection) -> Vec<Ruling> {
    let (
        pods,
        Connection {
            source,
            destination,
            ..
        },
    ) = (snapshot.addresses(), connection);
    let ends = [
        (Direction::Egress, "egress", source, destination),
        (Direction::Ingress, "ingress", destination, source),
    ];
    let rule = |(direction, label, own, other): (_, _, Ipv4Addr, Ipv4Addr)| {
        let Some(pod) = pods.get(&own) else {
            let (pod, reason) = (
                snapshot.sandboxes.get(&own)?.pod.clone(),
                "the API has not reported this pod".to_owned(),
            );
            return Some(Ruling {
                direction: label,
                pod,
                node: snapshot.node.clone(),
                allowed: false,
                reason,
            });
        };
        let contains = |cidr: &String| {
            bounds(cidr).is_some_and(|(first, last)| (first..=last).contains(&other.to_bits()))
        };
        let is_peer = |policy: &Policy, peer: &Peer| match &peer.ip_block {
            Some(block) => contains(&block.cidr) && !block.except.iter().any(contains),
            None => pods
                .get(&other)
                .is_some_and(|it| snapshot.selects(policy, peer, it)),
        };
        let policies = Vec::from_iter(
            snapshot
                .policies
                .values()
                .filter(|it| it.isolates(pod, direction)),
        );
        let allowing = policies.iter().find_map(|policy| {
            let index = policy.rules(direction).iter().position(|rule| {
                (rule.peers.is_empty() || rule.peers.iter().any(|it| is_peer(policy, it)))
                    && (rule.ports.is_empty()
                        || rule
                            .ports
                            .iter()
                            .any(|it| is_port(it, connection, pods.get(&destination).copied())))
            })?;
            Some(format!(
                "NetworkPolicy {} allows it in {label}[{index}]",
                policy.metadata.key()
            ))
        });
        let (allowed, reason) = match allowing {
            Some(reason) => (true, reason),
            None if policies.is_empty() => (true, "no NetworkPolicy selects the pod".to_owned()),
            None if own == other => (true, "a pod always reaches itself".to_owned()),
            None if direction == Direction::Ingress && snapshot.masters.contains(&other) => {
                (true, "API servers reach every pod".to_owned())
            }
            None => (
                false,
                format!(
                    "no rule allows it in NetworkPolicy {}",
                    Vec::from_iter(policies.iter().map(|it| it.metadata.key())).join(", ")
                ),
            ),
        };
        Some(Ruling {
            direction: label,
            pod: pod.metadata.key(),
            node: pod.spec.node_name.clone(),
            allowed,
            reason,
        })
    };
    ends.into_iter().filter_map(rule).collect()
}

fn is_port(port: &Port, connection: Connection, server: Option<&Pod>) -> bool {
    let number = u32::from(connection.port);
    port.protocol as u8 == connection.protocol
        && match &port.port {
            None => true,
            Some(NumberOrName::Number(first)) => {
                (*first..=port.end_port.unwrap_or(*first)).contains(&number)
            }
            Some(NumberOrName::Name(name)) => server.into_iter().flat_map(Pod::ports).any(|it| {
                (&it.name, it.protocol, it.container_port) == (name, port.protocol, number)
            }),
        }
}
