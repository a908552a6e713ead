//! Compiles NetworkPolicies into decision trees: by local pod, then by peer, protocol and port. Pure.
//!
//! Equal subtrees are shared, so the rules for replicas exist once. An address without a known pod is denied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;

use super::Snapshot;
use super::objects::{Direction, IpBlock, NumberOrName, Pod, Policy, Protocol, Rule, bounds};
use crate::decision::{Case, Decision, Key, Switch, Trees};

/// Keeps a transaction below the 32 MiB of the netlink socket.
const MAX_SIZE: usize = 250_000;
/// What a switch's chain and rules cost, in ranges.
const SWITCH_SIZE: usize = 8;

/// The rules of a node exceed the limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "the NetworkPolicies need more than {MAX_SIZE} {} on this node: delete or merge some",
    config::phrases::POLICY_LIMIT
)]
pub struct TooLarge;

/// The first and the last value.
type Range = (u32, u32);
/// `None` is every port of every protocol.
type Ports = Option<(Protocol, Range)>;
const EVERYWHERE: Range = (0, u32::MAX);

/// The rules for the pods of the snapshot's node.
///
/// # Errors
/// If they are too large for one transaction.
pub fn compile(snapshot: &Snapshot) -> Result<Trees, TooLarge> {
    let mut compiler = Compiler {
        snapshot,
        pods: &snapshot.addresses(),
        indices: HashMap::new(),
        switches: Vec::new(),
        size: 0,
    };
    let (egress, ingress) = (
        compiler.root(Direction::Egress)?,
        compiler.root(Direction::Ingress)?,
    );
    Ok(Trees {
        switches: compiler.switches,
        egress,
        ingress,
    })
}

struct Compiler<'a> {
    snapshot: &'a Snapshot,
    pods: &'a BTreeMap<Ipv4Addr, &'a Pod>,
    indices: HashMap<Switch, usize>,
    switches: Vec<Switch>,
    size: usize,
}

impl Compiler<'_> {
    fn root(&mut self, direction: Direction) -> Result<Decision, TooLarge> {
        let (own, other) = match direction {
            Direction::Egress => (Key::Source, Key::Destination),
            Direction::Ingress => (Key::Destination, Key::Source),
        };
        let snapshot = self.snapshot;
        let (mut cases, mut peers, mut profiles) = (Vec::new(), HashMap::new(), HashMap::new());
        for (&address, pod) in self
            .pods
            .iter()
            .filter(|(_, it)| it.spec.node_name == snapshot.node)
        {
            let policies = snapshot
                .policies
                .values()
                .enumerate()
                .filter(|(_, it)| it.isolates(pod, direction));
            let (indices, policies): (Vec<_>, Vec<_>) = policies.unzip();
            if policies.is_empty() {
                cases.push(Case::of(address, Decision::Allow));
                continue;
            }
            let profile = (
                indices,
                Vec::from_iter(
                    pod.ports()
                        .map(|it| (&it.name, it.protocol, it.container_port)),
                ),
            );
            if !profiles.contains_key(&profile) {
                let masters = snapshot
                    .masters
                    .iter()
                    .filter(|_| direction == Direction::Ingress);
                let mut grants = Vec::from_iter(masters.map(|it| (single(*it), None)));
                for (index, policy) in profile.0.iter().zip(policies) {
                    let rules = policy.rules(direction);
                    let ranges = peers.entry(*index).or_insert_with(|| {
                        Vec::from_iter(rules.iter().map(|it| self.peers(policy, it)))
                    });
                    for (rule, ranges) in rules.iter().zip(ranges) {
                        self.grant(
                            &mut grants,
                            rule,
                            ranges,
                            (direction == Direction::Ingress).then_some(pod),
                        )?;
                    }
                }
                profiles.insert(profile.clone(), self.by_peer(other, &grants)?);
            }
            // A pod that calls its own Service.
            let tree = self.switch(
                other,
                [Case::of(address, Decision::Allow)],
                profiles[&profile],
            )?;
            cases.push(Case::of(address, tree));
        }
        self.switch(own, cases, Decision::Deny)
    }

    fn peers(&self, policy: &Policy, rule: &Rule) -> Vec<Range> {
        let mut ranges = Vec::from_iter(rule.peers.is_empty().then_some(EVERYWHERE));
        for peer in &rule.peers {
            match &peer.ip_block {
                Some(block) => ranges.extend(without_exceptions(block)),
                None => ranges.extend(
                    self.pods
                        .iter()
                        .filter(|(_, it)| self.snapshot.selects(policy, peer, it))
                        .map(|(it, _)| single(*it)),
                ),
            }
        }
        merged(ranges)
    }

    /// Adds what a rule allows. A named port is that of `server` or, for egress, of each pod among the peers.
    fn grant(
        &self,
        grants: &mut Vec<(Range, Ports)>,
        rule: &Rule,
        peers: &[Range],
        server: Option<&Pod>,
    ) -> Result<(), TooLarge> {
        for &range in peers {
            grants.extend(rule.ports.is_empty().then_some((range, None)));
            for port in &rule.ports {
                let mut add =
                    |range, first, last| grants.push((range, Some((port.protocol, (first, last)))));
                match &port.port {
                    None => add(range, 0, u16::MAX.into()),
                    Some(NumberOrName::Number(first)) => {
                        add(range, *first, port.end_port.unwrap_or(*first))
                    }
                    Some(NumberOrName::Name(name)) => {
                        let servers = match server {
                            Some(pod) => vec![(range, pod)],
                            None => self
                                .pods
                                .range(Ipv4Addr::from(range.0)..=range.1.into())
                                .map(|(address, pod)| (single(*address), *pod))
                                .collect(),
                        };
                        for (range, pod) in servers {
                            let named = pod
                                .ports()
                                .filter(|it| it.name == *name && it.protocol == port.protocol);
                            named.for_each(|it| add(range, it.container_port, it.container_port));
                        }
                    }
                }
                if grants.len() > 4 * MAX_SIZE {
                    return Err(TooLarge);
                }
            }
        }
        Ok(())
    }

    /// Splits the address space wherever a grant starts or ends. Ports that are open to everybody are looked up first, so that
    /// they are not repeated for each peer.
    fn by_peer(&mut self, key: Key, grants: &[(Range, Ports)]) -> Result<Decision, TooLarge> {
        let (mut public, mut edges) = (BTreeSet::new(), Vec::new());
        for &(range, ports) in grants {
            if range == EVERYWHERE {
                public.insert(ports);
            } else {
                edges.push((range.0, ports, 1));
                edges.extend(range.1.checked_add(1).map(|it| (it, ports, -1)));
            }
        }
        edges.sort_unstable();
        let (mut open, mut cases) = (BTreeMap::<Ports, i32>::new(), Vec::<Case>::new());
        for group in edges.chunk_by(|a, b| a.0 == b.0) {
            for (_, ports, change) in group {
                *open.entry(*ports).or_default() += change;
            }
            open.retain(|_, count| *count > 0);
            let first = group[0].0;
            if let Some(previous) = cases.last_mut() {
                previous.last = first - 1;
            }
            cases.push(Case {
                first,
                last: u32::MAX,
                then: self.by_port(open.keys(), Decision::Deny)?,
            });
        }
        let others = self.switch(key, cases, Decision::Deny)?;
        self.by_port(public.iter(), others)
    }

    /// `ports` are sorted.
    fn by_port<'p>(
        &mut self,
        ports: impl Iterator<Item = &'p Ports>,
        otherwise: Decision,
    ) -> Result<Decision, TooLarge> {
        let Some(ports) = ports.copied().collect::<Option<Vec<_>>>() else {
            return Ok(Decision::Allow);
        };
        let mut decision = otherwise;
        for group in ports.chunk_by(|a, b| a.0 == b.0) {
            let ranges = merged(group.iter().map(|it| it.1).collect()).into_iter();
            let allowed = ranges.map(|(first, last)| Case {
                first,
                last,
                then: Decision::Allow,
            });
            decision = self.switch(Key::Port(group[0].0 as u8), allowed, decision)?;
        }
        Ok(decision)
    }

    fn switch(
        &mut self,
        key: Key,
        cases: impl IntoIterator<Item = Case>,
        otherwise: Decision,
    ) -> Result<Decision, TooLarge> {
        let mut switch = Switch {
            key,
            cases: Vec::new(),
            otherwise,
        };
        for case in cases.into_iter().filter(|it| it.then != otherwise) {
            match switch.cases.last_mut() {
                Some(previous) if previous.then == case.then && previous.last + 1 == case.first => {
                    previous.last = case.last
                }
                _ => switch.cases.push(case),
            }
        }
        if switch.cases.is_empty() {
            return Ok(otherwise);
        }
        let index = self.indices.entry(switch).or_insert_with_key(|switch| {
            self.size += SWITCH_SIZE + switch.cases.len();
            self.switches.push(switch.clone());
            self.switches.len() - 1
        });
        (self.size <= MAX_SIZE)
            .then_some(Decision::Switch(*index))
            .ok_or(TooLarge)
    }
}

fn single(address: Ipv4Addr) -> Range {
    (address.to_bits(), address.to_bits())
}

/// The same values in sorted, disjoint ranges.
fn merged(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 <= kept.1.saturating_add(1);
        if touches {
            kept.1 = kept.1.max(next.1);
        }
        touches
    });
    ranges
}

fn without_exceptions(block: &IpBlock) -> Vec<Range> {
    let mut ranges = Vec::from_iter(bounds(&block.cidr));
    for hole in merged(block.except.iter().filter_map(|it| bounds(it)).collect()) {
        if let Some((first, last)) = ranges.pop() {
            ranges.extend((first < hole.0).then(|| (first, last.min(hole.0 - 1))));
            ranges.extend((hole.1 < last).then(|| (first.max(hole.1 + 1), last)));
        }
    }
    ranges
}
