//! Every metric of the node guard, by name, in the Prometheus text format.

use std::collections::BTreeMap;

use config::guard::InboundMode;
use daemon::prometheus::{Kind, Page};

use crate::drops::Key;
use crate::status::{Confirmation, Health, InboundStatus, Status};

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
    page.family(
        "nodeguard_build_info",
        Kind::Gauge,
        "Always 1. The labels give the version, cluster, node and role.",
    );
    page.sample(
        &[
            ("version", env!("CARGO_PKG_VERSION")),
            ("cluster", &status.cluster),
            ("node", &status.node),
            ("role", &status.role),
        ],
        1,
    );
    page.family(
        "nodeguard_dropped_packets_total",
        Kind::Counter,
        "Packets dropped, by plane, reason, family, protocol and port. The reason `stranger` \
         means an untrusted source.",
    );
    for (key, packets) in numbers.drops {
        let port = key.port.map_or(String::new(), |(_, port)| port.to_string());
        page.sample(
            &[
                ("plane", key.plane.as_str()),
                ("reason", key.reason.as_str()),
                ("family", key.family.as_str()),
                ("protocol", key.port.map_or("", |(it, _)| it.as_str())),
                ("port", &port),
            ],
            *packets,
        );
    }
    page.family(
        "nodeguard_unparsed_frames_total",
        Kind::Counter,
        "Frames that BPF could not parse and left to nftables.",
    );
    for (why, frames) in numbers.unparsed {
        page.sample(&[("why", why)], *frames);
    }
    page.counter(
        "nodeguard_lost_events_total",
        "BPF drops that were counted but not logged because too many occurred at once.",
        numbers.lost_events,
    );
    page.family(
        "nodeguard_repairs_total",
        Kind::Counter,
        "Repairs of external changes to the nftables table or the BPF attachments.",
    );
    for (what, count) in status.daemon.iter().flat_map(|daemon| &daemon.repairs) {
        page.sample(&[("what", what)], *count);
    }
    for (name, help) in [
        (
            "nodeguard_network_changes_total",
            "Devices and addresses that were added to or removed from the node.",
        ),
        (
            "nodeguard_followed_total",
            "Older name of nodeguard_network_changes_total.",
        ),
    ] {
        page.family(name, Kind::Counter, help);
        for (what, count) in status.daemon.iter().flat_map(|daemon| &daemon.followed) {
            page.sample(&[("what", what)], *count);
        }
    }
    page.family(
        "nodeguard_reloads_total",
        Kind::Counter,
        "Configuration reloads, by outcome: followed (applied) or refused (rejected).",
    );
    let (followed, refused) = numbers.reloads;
    page.sample(&[("outcome", "followed")], followed);
    page.sample(&[("outcome", "refused")], refused);
    page.gauge(
        "nodeguard_last_reload_refused",
        "1 while the configuration files are rejected and differ from the active policy.",
        u64::from(
            status
                .daemon
                .as_ref()
                .is_some_and(|it| !it.refused.is_empty()),
        ),
    );
    page.family(
        "nodeguard_health",
        Kind::Gauge,
        "1 for the current state: ok, degraded (isolated ports are blocked, but there is a \
         problem) or open.",
    );
    for (health, name) in [
        (Health::Ok, "ok"),
        (Health::Degraded, "degraded"),
        (Health::Open, "open"),
    ] {
        page.sample(&[("health", name)], u64::from(status.health == health));
    }
    page.gauge(
        "nodeguard_warnings",
        "Number of warnings in `nodeguard status`. They do not affect health.",
        status.warnings.len() as u64,
    );
    page.family(
        "nodeguard_enforcing",
        Kind::Gauge,
        "1 if the plane is enforcing.",
    );
    page.sample(
        &[("plane", "nftables")],
        u64::from(status.nftables.enforcing),
    );
    page.sample(&[("plane", "bpf")], u64::from(status.bpf.loaded));
    page.family(
        "nodeguard_device_attached",
        Kind::Gauge,
        "1 if BPF is attached to the device. The label gives the attach mode.",
    );
    for device in &status.bpf.devices {
        let labels = [
            ("device", &*device.name),
            ("mode", device.attached.as_str()),
        ];
        page.sample(&labels, u64::from(device.attached != "off"));
    }
    if let Some(policy) = &status.policy {
        page.gauge(
            "nodeguard_policy_peers",
            "Number of trusted node and router addresses and ranges.",
            policy.peers as u64,
        );
        page.gauge(
            "nodeguard_policy_applied_timestamp_seconds",
            "When the active policy was applied.",
            policy.applied,
        );
        page.family(
            "nodeguard_policy_origin",
            Kind::Gauge,
            "Source of the active policy: the files, the last good policy, or none (shut: all \
             isolated ports are blocked).",
        );
        page.sample(&[("origin", &policy.origin)], 1);
    }
    page.gauge(
        "nodeguard_conntrack_entries",
        "Entries in the kernel's connection tracking table.",
        status.conntrack.entries,
    );
    page.gauge(
        "nodeguard_conntrack_entries_limit",
        "Size of that table. When it is full, new tracked connections are dropped.",
        status.conntrack.limit,
    );
    inbound(&mut page, status.inbound.as_ref());
    page.finish()
}

fn inbound(page: &mut Page, status: Option<&InboundStatus>) {
    page.family(
        "nodeguard_inbound_mode",
        Kind::Gauge,
        "1 for the active mode of default deny: enforce, audit or off.",
    );
    for mode in [Some(InboundMode::Enforce), Some(InboundMode::Audit), None] {
        let name = mode.map_or("off", InboundMode::as_str);
        page.sample(
            &[("mode", name)],
            u64::from(status.map(|it| it.mode) == mode),
        );
    }
    page.family(
        "nodeguard_inbound_confirmation",
        Kind::Gauge,
        "1 for the state of the last change that can cut SSH access: confirmed, pending or \
         rolled-back.",
    );
    let current = status.map_or(Confirmation::Confirmed, |it| it.confirmation);
    for state in [
        Confirmation::Confirmed,
        Confirmation::Pending,
        Confirmation::RolledBack,
    ] {
        page.sample(&[("state", state.as_str())], u64::from(state == current));
    }
    page.counter(
        "nodeguard_audited_packets_total",
        "Packets that audit mode accepted and enforce mode would drop.",
        status.map_or(0, |it| it.audited_packets),
    );
}
