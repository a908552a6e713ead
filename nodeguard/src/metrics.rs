//! Every metric of the node guard, by name, in the Prometheus text format.

use std::collections::BTreeMap;

use config::guard::InboundMode;
use daemon::prometheus::Page;
use daemon::write_metrics;

use crate::drops::Key;
use crate::status::{Confirmation, Health, Status};

/// What the page shows.
pub struct Numbers<'a> {
    /// How the guard is doing.
    pub status: &'a Status,
    /// Drops since the daemon started.
    pub drops: &'a BTreeMap<Key, u64>,
    /// Frames that BPF left to nftables without a judgement, by why.
    pub unparsed: &'a [(&'static str, u64)],
    /// Drops of BPF that nobody was told of one by one, for there were too many.
    pub lost_events: u64,
    /// Reloads of the files that were followed, and that were refused.
    pub reloads: (u64, u64),
}

/// The page.
#[must_use]
pub fn render(numbers: &Numbers<'_>) -> String {
    let status = numbers.status;
    let mut page = Page::default();
    let (daemon, inbound) = (|| status.daemon.iter(), status.inbound.as_ref());
    let confirmation = inbound.map_or(Confirmation::Confirmed, |it| it.confirmation);
    write_metrics! { page,
        /// Always 1. The labels give the version, cluster, node and role.
        nodeguard_build_info{version: env!("CARGO_PKG_VERSION"), cluster: status.cluster, node: status.node, role: status.role} = 1;
        /// Packets dropped, by plane, reason, family, protocol and port. The reason `stranger` means an untrusted source.
        nodeguard_dropped_packets_total{
            plane: key.plane.as_str(),
            reason: key.reason.as_str(),
            family: key.family.as_str(),
            protocol: key.port.map_or("", |(protocol, _)| protocol.as_str()),
            port: key.port.map_or(String::new(), |(_, port)| port.to_string())
        } = *packets, for (key, packets) in numbers.drops;
        /// Frames that BPF could not parse and left to nftables.
        nodeguard_unparsed_frames_total{why: why} = *frames, for (why, frames) in numbers.unparsed;
        /// BPF drops that were counted but not logged because too many occurred at once.
        nodeguard_lost_events_total = numbers.lost_events;
        /// Repairs of external changes to the nftables table or the BPF attachments.
        nodeguard_repairs_total{what: what} = *count, for (what, count) in daemon().flat_map(|it| &it.repairs);
        /// Devices and addresses that were added to or removed from the node.
        nodeguard_network_changes_total{what: what} = *count, for (what, count) in daemon().flat_map(|it| &it.network_changes);
        /// Configuration reloads, by outcome: followed (applied) or refused (rejected).
        nodeguard_reloads_total{outcome: outcome} = count,
            for (outcome, count) in [("followed", numbers.reloads.0), ("refused", numbers.reloads.1)];
        /// 1 while the configuration files are rejected and differ from the active policy.
        nodeguard_last_reload_refused = daemon().any(|it| !it.refused.is_empty());
        /// 1 for the current state: ok, degraded (isolated ports are blocked, but there is a problem) or open.
        nodeguard_health{health: name} = status.health == health,
            for (health, name) in [(Health::Ok, "ok"), (Health::Degraded, "degraded"), (Health::Open, "open")];
        /// Number of warnings in `nodeguard status`. They do not affect health.
        nodeguard_warnings = status.warnings.len();
        /// 1 if the plane is enforcing.
        nodeguard_enforcing{plane: plane} = is_on,
            for (plane, is_on) in [("nftables", status.nftables.enforcing), ("bpf", status.bpf.loaded)];
        /// 1 if BPF is attached to the device. The label gives the attach mode.
        nodeguard_device_attached{device: it.name, mode: it.attached} = it.attached != "off", for it in &status.bpf.devices;
        /// Entries in the kernel's connection tracking table.
        nodeguard_conntrack_entries = status.conntrack.entries;
        /// Size of that table. When it is full, new tracked connections are dropped.
        nodeguard_conntrack_entries_limit = status.conntrack.limit;
        /// 1 for the active mode of default deny: enforce, audit or off.
        nodeguard_inbound_mode{mode: mode.map_or("off", InboundMode::as_str)} = inbound.map(|it| it.mode) == mode,
            for mode in [Some(InboundMode::Enforce), Some(InboundMode::Audit), None];
        /// 1 for the state of the last change that can cut SSH access: confirmed, pending or rolled-back.
        nodeguard_inbound_confirmation{state: state.as_str()} = state == confirmation,
            for state in [Confirmation::Confirmed, Confirmation::Pending, Confirmation::RolledBack];
        /// Packets that audit mode accepted and enforce mode would drop.
        nodeguard_audited_packets_total = inbound.map_or(0, |it| it.audited_packets);
    }
    if let Some(policy) = &status.policy {
        write_metrics! { page,
            /// Number of trusted node and router addresses and ranges.
            nodeguard_policy_peers = policy.peers;
            /// When the active policy was applied.
            nodeguard_policy_applied_timestamp_seconds = policy.applied;
            /// Source of the active policy: the files, the last good policy, or none (shut: all isolated ports are blocked).
            nodeguard_policy_origin{origin: policy.origin} = 1;
        }
    }
    page.finish()
}
