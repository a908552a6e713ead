//! What the guard tells of itself: status and metrics.

use daemon::timestamp::unix_seconds;

use crate::audit::Audit;
use crate::bpf::Counters;
use crate::compile::{AUDIT_COUNTER, COUNTED_SETS, DENIALS, LOOPBACK_COUNTER};
use crate::conntrack_usage::ConntrackUsage;
use crate::drops::{Key, Plane};
use crate::explain::{Context, Question, explain};
use crate::metrics::{Numbers, render};
use crate::nft::counts::Counts;
use crate::policy::Policy;
use crate::policy::inbound::within;
use crate::ruleset::Family;
use crate::status::{
    BpfStatus, Confirmation, DaemonStatus, DropStatus, Health, InboundStatus, NftablesStatus,
    PolicyStatus, RECOVERING, ROLLED_BACK, Status,
};
use crate::verdict::{Pass, Reason, Verdict};
use crate::warnings::{Scene, warnings};

use super::{Guard, Origin};

impl Guard {
    /// How the guard is doing.
    pub fn status(&mut self) -> Status {
        self.count_drops();
        let bpf = BpfStatus {
            loaded: self.fast.is_loaded(),
            problem: self.fast.problem(),
            devices: self.fast.devices(&self.devices),
        };
        let nftables = NftablesStatus {
            enforcing: self.broken.is_none(),
            owned: self.nft.is_exclusive(),
        };
        let conntrack = ConntrackUsage::read();
        let mut problems = self.problems(&bpf);
        problems.extend(conntrack.problem());
        let health = match (nftables.enforcing, problems.is_empty()) {
            (false, _) => Health::Open,
            (true, false) => Health::Degraded,
            (true, true) => Health::Ok,
        };
        let drops = self.drops.totals();
        Status {
            node: self.policy.node.clone(),
            cluster: self.policy.cluster.clone(),
            role: self.policy.role.to_string(),
            health,
            problems,
            warnings: warnings(&self.policy, &Scene::look(&self.devices, &self.around)),
            daemon: Some(DaemonStatus {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                pid: std::process::id(),
                started: unix_seconds(self.started),
                repairs: self.repairs.clone(),
                network_changes: self.followed.clone(),
                refused: self.reloads.reasons.clone(),
                reloaded: unix_seconds(self.reloads.at),
            }),
            policy: Some(PolicyStatus {
                origin: self.origin.as_str().to_owned(),
                applied: unix_seconds(self.applied),
                nodes: self.policy.nodes.len(),
                routers: self.policy.routers.len(),
                peers: self.policy.peers(),
                ports: ports(&self.policy),
            }),
            nftables,
            bpf,
            drops: drop_statuses(&self.policy, &drops),
            inbound: inbound_status(&self.policy, &self.audit),
            conntrack,
        }
    }

    /// The Prometheus page.
    pub fn metrics(&mut self) -> String {
        let status = self.status();
        let counters = self.fast.counters().unwrap_or_default();
        render(&Numbers {
            status: &status,
            drops: &self.drops.totals(),
            unparsed: &crate::bpf::unparsed(&counters),
            lost_events: counters.lost_events,
            reloads: (self.reloads.followed, self.reloads.refused),
        })
    }

    /// Reads the kernel's audit entries before they expire.
    pub fn collect_audit(&mut self) {
        if self.policy.inbound.iter().any(|it| !it.enforces()) {
            self.count_drops();
        }
    }

    /// Removes from the audit report what the next policy allows or drops.
    pub(super) fn prune_audit(&mut self, next: &Policy) {
        let exceptions = |policy: &Policy| {
            let auditing = policy.inbound.clone().filter(|it| !it.enforces());
            auditing.map(|it| (it.allow, it.name_servers))
        };
        // Entries have no destination, so those of pods cannot be judged again.
        let keeps_pods = exceptions(next) == exceptions(&self.policy);
        self.audit.retain(|&(source, protocol, port)| {
            if within(&next.pods, source) {
                return keeps_pods;
            }
            let own = next
                .own_addresses()
                .find(|it| it.is_ipv4() == source.is_ipv4());
            let Some(destination) = own.or(next.own_addresses().next()) else {
                return false;
            };
            let question = Question {
                source,
                destination,
                protocol,
                port: port.unwrap_or(0),
                by_another_device: false,
                context: Context::default(),
            };
            let steps = explain(next, &[destination].into(), question).steps;
            matches!(steps[0].verdict, Verdict::Pass(Pass::Audited(_)))
        });
    }

    /// Takes in the counters of both planes.
    pub(super) fn count_drops(&mut self) {
        match self.nft.counts(&self.ruleset) {
            Ok(counts) => {
                self.drops.read(Plane::Nftables, of_nftables(&counts));
                self.audit.read(&counts, AUDIT_COUNTER);
            }
            Err(error) => tracing::warn!(%error, "cannot read the nftables counters"),
        }
        if let Some(counters) = self.fast.counters() {
            self.drops.read(Plane::Bpf, of_bpf(&counters));
        }
    }

    fn problems(&self, bpf: &BpfStatus) -> Vec<String> {
        let mut problems = Vec::new();
        problems.extend(self.broken.iter().map(|why| format!("nftables: {why}")));
        match self.origin {
            Origin::Files => {}
            Origin::Stored => {
                problems.push("configuration rejected: enforcing the last good policy".to_owned())
            }
            Origin::Shut => problems.push(
                "there is no policy yet: all isolated ports are blocked, except for the node \
                 itself"
                    .to_owned(),
            ),
        }
        if self.policy.inbound.as_ref().map(Confirmation::of) == Some(Confirmation::RolledBack) {
            problems.push(ROLLED_BACK.to_owned());
        }
        if self
            .policy
            .inbound
            .as_ref()
            .is_some_and(|it| it.is_recovering)
        {
            problems.push(RECOVERING.to_owned());
        }
        problems.extend(self.sweep_problem.clone());
        problems.extend(self.page_problem.clone());
        let refused = self.reloads.reasons.iter();
        problems.extend(refused.map(|reason| format!("rejected: {reason}")));
        let stored = self.not_stored.iter();
        problems
            .extend(stored.map(|why| format!("cannot save this policy for the next boot: {why}")));
        problems.extend(bpf.problem.iter().map(|why| format!("bpf: {why}")));
        for device in &bpf.devices {
            let why = device.problem.iter();
            problems.extend(why.map(|why| format!("bpf on {}: {why}", device.name)));
        }
        if !self.nft.is_exclusive() {
            problems.push(
                "this kernel does not support persistent table ownership (requires Linux 6.9): \
                 other processes can change the rules, which are repaired only afterwards"
                    .to_owned(),
            );
        }
        problems
    }
}

pub(super) fn inbound_status(policy: &Policy, audit: &Audit) -> Option<InboundStatus> {
    policy.inbound.as_ref().map(|it| InboundStatus {
        mode: it.access.mode,
        confirmation: Confirmation::of(it),
        audited: audit.report(),
        audited_packets: audit.packets(),
        denied_ranges: it.deny_list.ranges().len(),
    })
}

/// The isolated ports of this node, by protocol where not for all.
pub(super) fn ports(policy: &Policy) -> Vec<String> {
    let own = policy.ports.iter().filter(|it| it.on.covers(policy.role));
    own.map(|it| match it.protocol {
        None => it.port.to_string(),
        Some(protocol) => format!("{}/{protocol}", it.port),
    })
    .collect()
}

/// Drops in the order of ports, with their names.
pub(super) fn drop_statuses(
    policy: &Policy,
    drops: &std::collections::BTreeMap<Key, u64>,
) -> Vec<DropStatus> {
    let status = |(key, packets): (&Key, &u64)| DropStatus {
        plane: key.plane.to_string(),
        reason: key.reason.to_string(),
        family: key.family.as_str().to_owned(),
        protocol: key.port.map(|(protocol, _)| protocol.to_string()),
        port: key.port.map(|(_, port)| port),
        name: key
            .port
            .and_then(|(protocol, port)| policy.port_name(protocol, port))
            .map(str::to_owned),
        packets: *packets,
    };
    let mut all: Vec<DropStatus> = drops.iter().map(status).collect();
    all.sort_by_key(|it| (it.port, it.protocol.clone()));
    all
}

/// What nftables has counted, by key.
pub(super) fn of_nftables(counts: &Counts) -> Vec<(Key, u64)> {
    let mut all = Vec::new();
    let reasons = [
        Reason::Stranger,
        Reason::Pod,
        Reason::Relayed,
        Reason::Spoofed,
    ];
    for (set, reason) in std::iter::zip(COUNTED_SETS, reasons) {
        debug_assert_eq!(set, reason.as_str());
        for (port, count) in counts.sets.get(set).into_iter().flatten() {
            let key = Key {
                plane: Plane::Nftables,
                reason,
                family: port.family,
                port: Some((port.protocol, port.port)),
            };
            all.push((key, count.packets));
        }
    }
    let mut named = |counter, reason, family| {
        let key = Key {
            plane: Plane::Nftables,
            reason,
            family,
            port: None,
        };
        all.extend(counts.named.get(counter).map(|it| (key, it.packets)));
    };
    named(LOOPBACK_COUNTER, Reason::Loopback, Family::V4);
    for denial in DENIALS {
        named(denial.counters[0], denial.reason, Family::V4);
        named(denial.counters[1], denial.reason, Family::V6);
    }
    all
}

fn of_bpf(counters: &Counters) -> Vec<(Key, u64)> {
    let drops = counters.drops.iter();
    drops
        .map(|drops| {
            let key = Key {
                plane: Plane::Bpf,
                reason: drops.reason.into(),
                family: drops.family.into(),
                port: drops.port,
            };
            (key, drops.packets)
        })
        .collect()
}
