//! Whether isolated ports answer as the policy says, tried from wherever this runs: a node, a router, or anybody's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use config::guard::Protocol;
use config::ports::ROUTED;
use serde::Serialize;

use crate::explain::{Context, Question, explain};
use crate::policy::inbound::{Link, within};
use crate::policy::{Node, Policy};

/// How long a port may stay silent. The first packet is sent again after a second.
const PATIENCE: Duration = Duration::from_millis(2500);
/// How many ports are tried at once.
const AT_ONCE: usize = 64;
/// Samples of what default deny closes: a hostPort, node-exporter, and both ends of the NodePort range.
const UNLISTED: [u16; 4] = [80, 9100, 30_000, 32_767];

/// A port, what the policy says of it, and what was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Trial {
    /// Whose port it is.
    pub node: String,
    /// Where.
    pub address: IpAddr,
    /// The port; TCP.
    pub port: u16,
    /// Its short name.
    pub name: String,
    /// The address that it was tried from.
    pub from: Option<IpAddr>,
    /// Whether the policy lets that address in.
    pub allowed: bool,
    /// What came back.
    pub found: Found,
    /// What follows from it.
    pub outcome: Outcome,
}

/// What comes back from a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Found {
    /// Somebody listens.
    Answer,
    /// The node itself says that nobody does: it was reached.
    Refusal,
    /// Nothing, as from a port that is shut.
    Silence,
    /// There is no way to the node.
    NoWay,
}

/// What a trial says about the isolation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// It is as the policy says.
    Right,
    /// Who is to be kept out gets in, or the other way round.
    Wrong,
    /// The node answers to nothing at all, so that its silence proves nothing.
    Unproven,
}

/// Tries each isolated port of each node once. `awake` is a port that is isolated nowhere: a node whose ports are all silent has
/// to answer there, if only by refusing.
#[must_use]
pub fn verify(policy: &Policy, awake: u16) -> Vec<Trial> {
    let questions: Vec<(String, IpAddr, u16, String)> = policy
        .nodes
        .iter()
        .flat_map(|(name, node)| ports(policy, name, node, awake))
        .collect();
    let tried = daemon::parallel::map(&questions, AT_ONCE, |(_, address, port, _)| {
        (source(*address), knock(*address, *port))
    });
    let answers = questions.iter().zip(&tried);
    let awake: BTreeSet<IpAddr> = answers
        .clone()
        .filter(|((_, _, port, _), (_, found))| {
            // Default deny may close the liveness port to this machine.
            (*port == awake || policy.inbound.is_some())
                && matches!(found, Found::Answer | Found::Refusal)
        })
        .map(|((_, address, ..), _)| *address)
        .collect();
    answers
        .filter(|((.., name), _)| !name.is_empty())
        .filter(|((node, _, port, _), (from, _))| !is_unknown(policy, node, *from, *port))
        .map(|((node, address, port, name), (from, found))| {
            let allowed = from.is_some_and(|from| allows(policy, node, from, *address, *port));
            Trial {
                node: node.clone(),
                address: *address,
                port: *port,
                name: name.clone(),
                from: *from,
                allowed,
                found: *found,
                outcome: outcome(allowed, *found, awake.contains(address)),
            }
        })
        .collect()
}

/// The isolated TCP ports of a node, and one without a name by which it shows that it is there.
fn ports<'a>(
    policy: &'a Policy,
    name: &'a str,
    node: &'a Node,
    awake: u16,
) -> impl Iterator<Item = (String, IpAddr, u16, String)> + 'a {
    node.addresses.iter().flat_map(move |address| {
        let isolated = policy.ports.iter().filter(|port| {
            port.on.covers(node.role) && port.protocols().any(|it| it == Protocol::Tcp)
        });
        let isolated = isolated.map(|port| (port.port, port.name.clone()));
        let all = isolated
            .chain(samples(policy))
            .chain([(awake, String::new())]);
        all.map(|(port, its)| (name.to_owned(), *address, port, its))
    })
}

/// With default deny: the first port of each open TCP range, and some that are normally closed.
fn samples(policy: &Policy) -> BTreeMap<u16, String> {
    let Some(inbound) = &policy.inbound else {
        return BTreeMap::new();
    };
    let mut samples = BTreeMap::from(UNLISTED.map(|port| (port, "other".to_owned())));
    for entry in inbound
        .openings()
        .iter()
        .filter(|it| it.protocol == Protocol::Tcp.into())
    {
        let name = entry.name.as_deref().unwrap_or("expose");
        samples.extend(entry.ports.iter().map(|it| (it.first, name.to_owned())));
    }
    samples.retain(|port, _| policy.port_name(Protocol::Tcp, *port).is_none());
    samples
}

/// Whether the result depends on the `router_ports` of another role, which this node's file need not list.
fn is_unknown(policy: &Policy, node: &str, source: Option<IpAddr>, port: u16) -> bool {
    policy
        .inbound
        .iter()
        .any(|it| !it.router_ports.contains(&port))
        && ROUTED.contains(&port)
        && policy.nodes[node].role != policy.role
        && source.is_some_and(|it| policy.routers.values().any(|ranges| within(ranges, it)))
}

/// What that node's guard would say, by the function that its rules are tested against.
fn allows(policy: &Policy, node: &str, source: IpAddr, destination: IpAddr, port: u16) -> bool {
    let Some(its) = policy.nodes.get(node) else {
        return false;
    };
    let theirs = Policy {
        node: node.to_owned(),
        role: its.role,
        ..policy.clone()
    };
    let question = Question {
        source,
        destination,
        protocol: Protocol::Tcp.into(),
        port,
        by_another_device: false,
        context: Context {
            link: policy
                .tunnel()
                .and(policy.node_at(source))
                .map_or(Link::Uplink, |_| Link::Tunnel),
            ..Context::default()
        },
    };
    explain(&theirs, &its.addresses.iter().copied().collect(), question).passes
}

fn outcome(allowed: bool, found: Found, is_awake: bool) -> Outcome {
    match found {
        Found::NoWay => Outcome::Unproven,
        Found::Answer | Found::Refusal if allowed => Outcome::Right,
        Found::Silence if !allowed && is_awake => Outcome::Right,
        Found::Silence if !allowed => Outcome::Unproven,
        _ => Outcome::Wrong,
    }
}

/// The address that this machine sends from.
fn source(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Sends nothing: the kernel only looks for the way.
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn knock(address: IpAddr, port: u16) -> Found {
    match TcpStream::connect_timeout(&SocketAddr::new(address, port), PATIENCE) {
        Ok(_) => Found::Answer,
        Err(error) => match error.kind() {
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Found::Refusal,
            ErrorKind::TimedOut | ErrorKind::WouldBlock => Found::Silence,
            _ => Found::NoWay,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_silence_of_a_node_that_is_awake_proves_that_a_port_is_shut() {
        use Found::{Answer, NoWay, Refusal, Silence};
        use Outcome::{Right, Unproven, Wrong};
        for (allowed, found, awake, expected) in [
            (true, Answer, true, Right),
            (true, Refusal, true, Right),
            (true, Silence, true, Wrong),
            (true, Silence, false, Wrong),
            (false, Answer, true, Wrong),
            (false, Refusal, true, Wrong),
            (false, Silence, true, Right),
            (false, Silence, false, Unproven),
            (false, NoWay, true, Unproven),
        ] {
            let which = format!("{allowed} {found:?} {awake}");
            assert_eq!(outcome(allowed, found, awake), expected, "{which}");
        }
    }

    #[test]
    fn each_node_is_asked_for_its_own_ports_and_judges_by_its_own_role() {
        let policy = crate::verdict::tests::policy();
        let asked = |name: &str| -> Vec<u16> {
            let its = ports(&policy, name, &policy.nodes[name], 22);
            its.map(|(_, _, port, _)| port).collect()
        };
        assert_eq!(
            asked("m1"),
            [2379, 2380, 8443, 10251, 10252, 10257, 10259, 22]
        );
        assert_eq!(asked("w1"), [10250, 10256, 31380, 31390, 22]);
        let allowed = |from: &str, node: &str, port| {
            let to = policy.nodes[node].addresses[0];
            allows(&policy, node, from.parse().unwrap(), to, port)
        };
        for (from, expected) in [
            ("192.0.2.7", true),
            ("10.0.0.11", true),
            ("10.0.0.12", false),
        ] {
            assert_eq!(allowed(from, "m1", 2379), expected, "{from}");
            assert_eq!(allowed(from, "w1", 10250), expected, "{from}");
        }
    }
}
