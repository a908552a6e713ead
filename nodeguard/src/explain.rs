//! What becomes of a packet, and why: the reference verdict for a person.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use config::guard::IpProtocol;
use serde::Serialize;

use crate::network_policy::Ruling;
use crate::policy::Policy;
use crate::policy::inbound::Link;
use crate::verdict::{Packet, Pass, Reason, Stage, Verdict, Way, judge};

/// A question about a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Question {
    /// Who sends it.
    pub source: IpAddr,
    /// To whom.
    pub destination: IpAddr,
    /// Above IP.
    pub protocol: IpProtocol,
    /// To which port, or of which ICMP type.
    pub port: u16,
    /// Whether it comes by another device than the one that an answer would leave by.
    pub by_another_device: bool,
    /// What matters to default deny.
    #[serde(flatten)]
    pub context: Context,
}

/// What a packet's addresses do not say. The default is a new connection on an uplink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Context {
    /// The kind of device that it arrives on.
    pub link: Link,
    /// It is a reply, or an ICMP error about an accepted connection.
    pub reply: bool,
    /// Its destination is the broadcast address of one of the node's networks.
    pub broadcast: bool,
    /// Its source is in a pod subnet whose next hop is a node.
    pub routed_pod: bool,
}

/// What is asked at one stage, and the answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// The stage's name.
    pub stage: &'static str,
    /// Where the ruleset asks.
    pub hook: &'static str,
    /// The answer.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// The way of a packet through this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// What was asked.
    pub question: Question,
    /// Whether the packet gets through if nobody changes its destination.
    pub passes: bool,
    /// Arrival, then where it goes.
    pub steps: Vec<Step>,
    /// What would become of it if a Service on this node had turned it towards this destination.
    pub by_service: Step,
    /// What NetworkPolicies say, for each end that is a pod.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_policy: Vec<Ruling>,
}

/// Explains. `own` are this node's addresses.
#[must_use]
pub fn explain(policy: &Policy, own: &BTreeSet<IpAddr>, question: Question) -> Explanation {
    let is_own = |address: IpAddr| own.contains(&address) || address.is_loopback();
    let is_here = own.contains(&question.destination);
    let context = question.context;
    // RFC 792 and RFC 4443, section 2.1.
    let is_error = matches!(
        (question.protocol, question.port),
        (IpProtocol::ICMP, 3..=5 | 11 | 12) | (IpProtocol::ICMPV6, ..128)
    );
    let packet = Packet {
        source: question.source,
        destination: question.destination,
        protocol: question.protocol,
        port: question.port,
        way: Way {
            by_loopback: is_own(question.source)
                && is_own(question.destination)
                && !question.by_another_device,
            is_here: is_here || question.destination.is_loopback(),
            reverse_path: !question.by_another_device,
            is_answer: context.reply,
            is_related: context.reply && is_error,
            link: context.link,
            is_to_group: context.broadcast
                || question.destination.is_multicast()
                || question.destination == Ipv4Addr::BROADCAST,
            is_from_here: is_own(question.source),
            is_from_routed_pod: context.routed_pod,
            is_bridged: false,
        },
    };
    let step = |stage| Step {
        stage: stage_name(stage),
        hook: hook(stage),
        verdict: judge(policy, &packet, stage),
    };
    let (next, changed) = if packet.way.is_here || packet.way.is_to_group {
        (Stage::Delivery, Stage::ChangedDelivery)
    } else {
        (Stage::Forwarding, Stage::ChangedForwarding)
    };
    let mut steps = vec![step(Stage::Arrival)];
    if matches!(steps[0].verdict, Verdict::Pass(_)) {
        steps.push(step(next));
    }
    Explanation {
        network_policy: Vec::new(),
        question,
        passes: steps
            .iter()
            .all(|step| matches!(step.verdict, Verdict::Pass(_))),
        steps,
        by_service: step(changed),
    }
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Arrival => "on arrival",
        Stage::Delivery => "local delivery",
        Stage::ChangedDelivery => "local delivery, redirected by a Service",
        Stage::Forwarding | Stage::ChangedForwarding => "forwarding",
    }
}

fn hook(stage: Stage) -> &'static str {
    match stage {
        Stage::Arrival => "prerouting",
        Stage::Delivery | Stage::ChangedDelivery => "input",
        Stage::Forwarding | Stage::ChangedForwarding => "forward",
    }
}

impl Explanation {
    /// For a terminal.
    #[must_use]
    pub fn text(&self, policy: &Policy) -> String {
        let Question {
            source,
            destination,
            protocol,
            port,
            ..
        } = self.question;
        let name = protocol
            .transport()
            .and_then(|it| policy.port_name(it, port));
        let name = name.map_or(String::new(), |name| format!(" ({name})"));
        let verdict = if self.passes { "PASS" } else { "DROP" };
        let mut out = format!(
            "{verdict}  {source} -> {destination}, {protocol} {port}{name}, on {}\n",
            policy.node
        );
        // Writing to a String cannot fail.
        for step in &self.steps {
            let _ = writeln!(
                out,
                "  {:<10} {}: {}",
                step.hook,
                step.stage,
                because(&step.verdict)
            );
        }
        for it in &self.network_policy {
            let _ = writeln!(out, "  {:<10} {}: {}", it.direction, it.pod, it.reason);
        }
        if self.passes {
            let step = &self.by_service;
            let _ = writeln!(
                out,
                "  if redirected by a Service: {}",
                because(&step.verdict)
            );
        }
        out
    }
}

/// A verdict in words.
#[must_use]
pub fn because(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Pass(Pass::Loopback) => "pass: traffic from the node to itself".to_owned(),
        Verdict::Pass(Pass::NotIsolated) => "pass: the port is not isolated on any node".to_owned(),
        Verdict::Pass(Pass::NotIsolatedThere) => {
            "pass: the destination is not an isolated port of a node in this cluster".to_owned()
        }
        Verdict::Pass(Pass::Answer) => {
            "pass: reply on a connection that this node opened".to_owned()
        }
        Verdict::Pass(Pass::Node(name)) => format!("pass: {name} is a node of the cluster"),
        Verdict::Pass(Pass::Router(name)) => format!("pass: {name} is a router"),
        Verdict::Pass(Pass::AllowedPod(range)) => {
            format!("pass: the source is a pod in {range}, and pods may reach this port")
        }
Verdict::Pass(Pass::InternalDevice) => "pass: the device is not an uplink".to_owned(),
Verdict::Pass(Pass::RoutedPod) => "pass: the source is a pod that is routed through a node".to_owned(),
Verdict::Pass(Pass::IcmpError) => "pass: ICMP error that may concern an accepted connection".to_owned(),
Verdict::Pass(Pass::NetworkControl) => "pass: neighbour discovery, MLD, IGMP or DHCP".to_owned(),
Verdict::Pass(Pass::Exposed(name)) => format!("pass: `{name}` opens this port to this source"),
Verdict::Pass(Pass::Gateway) => "pass: routed for a range in `gateway_for`".to_owned(),
Verdict::Pass(Pass::Audited(reason)) => format!("pass: audit mode; `enforce` would {}", because(&Verdict::Drop(*reason))),
Verdict::Drop(Reason::Unlisted) => "drop: no rule in `inbound` allows this packet".to_owned(),
Verdict::Drop(Reason::ClusterRange) => "drop: pod and Service addresses are closed from outside the cluster".to_owned(),
Verdict::Drop(Reason::Plaintext) => "drop: nodes and pods must use the tunnel".to_owned(),
Verdict::Drop(Reason::Egress) => "drop: the destination is link-local or in `pods.deny`".to_owned(),
        Verdict::Drop(Reason::DenyList) => "drop: the port is public, and the source is on the deny list".to_owned(),
        Verdict::Drop(Reason::Stranger) => {
            "drop: the source is neither a node of the cluster nor a router that may reach this port".to_owned()
        }
        Verdict::Drop(Reason::Pod) => {
            "drop: the source is a pod, and `pods.ports` does not list this port".to_owned()
        }
        Verdict::Drop(Reason::Relayed) => {
            "drop: peers must connect directly to a configured address; this packet came through \
             a Service, a route or another address"
                .to_owned()
        }
        Verdict::Drop(Reason::Spoofed) => {
            "drop: reverse path check failed: the route back to the source uses another device"
                .to_owned()
        }
        Verdict::Drop(Reason::Loopback) => "drop: 127.0.0.0/8 from outside the node".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Node;
    use config::guard::Role;

    #[test]
    fn an_answer_names_the_hook_and_the_reason() {
        let mut policy = Policy::shut("acme", "w1", Some(Role::Worker));
        let this = Node {
            role: Role::Worker,
            addresses: vec!["10.0.0.11".parse().unwrap()],
        };
        policy.nodes.insert("w1".to_owned(), this);
        let own = BTreeSet::from(["10.0.0.11".parse().unwrap()]);
        let ask = |source: &str, destination: &str| {
            let question = Question {
                source: source.parse().unwrap(),
                destination: destination.parse().unwrap(),
                protocol: config::guard::Protocol::Tcp.into(),
                context: Context::default(),
                port: 10250,
                by_another_device: false,
            };
            explain(&policy, &own, question)
        };
        let stranger = ask("198.51.100.1", "10.0.0.11");
        assert!(!stranger.passes);
        let text = stranger.text(&policy);
        assert!(
            text.starts_with("DROP  198.51.100.1 -> 10.0.0.11, tcp 10250 (kubelet), on w1"),
            "{text}"
        );
        assert!(
            text.contains("prerouting") && text.contains("neither a node"),
            "{text}"
        );
        assert!(
            ask("10.0.0.11", "10.0.0.11").passes,
            "a node reaches itself"
        );
        assert!(ask("127.0.0.1", "127.0.0.1").passes);
        assert!(!ask("198.51.100.1", "127.0.0.1").passes);
        let json = serde_json::to_value(ask("198.51.100.1", "10.0.0.11")).unwrap();
        assert_eq!(json["steps"][0]["verdict"], "drop");
        assert_eq!(json["steps"][0]["because"], "stranger");
    }
}
