//! The unit that maintains a host's WireGuard device.

use std::collections::BTreeMap;

use agent::component::{Component, Probe, Trace};
use agent::isolation::Stage;
use agent::sha256;
pub(crate) use agent::tunnel::*;

use super::unit::{self, CommandLine};
use super::{Context, empty, item, live, unit_file};

pub(crate) const NAME: &str = "wireguard";
/// A sysctl that the unit replaces on the uplink.
pub(crate) const ARP_FILTER: &str = "net.ipv4.conf.all.arp_filter";
pub(crate) const UNIT: &str = "gatehouse-wireguard.service";

/// `None` while WireGuard is off.
pub(crate) fn component(context: &Context<'_>) -> Option<Component> {
    let stage = Some(context.stage()).filter(|it| *it != Stage::Off)?;
    let mut peers = BTreeMap::<_, Vec<_>>::new();
    for peer in context.peers {
        peers
            .entry(peer.name.clone())
            .or_default()
            .push(peer.address);
    }
    let addresses = peers.remove(&context.host.name).unwrap_or_default();
    let settings = format!(
        "{:#}\n",
        serde_json::json!(Settings {
            stage,
            addresses,
            peers
        })
    );
    let is_active = ["grep", "--quiet", &sha256::of(&settings), REPORT].map(str::to_owned);
    let own = [
        "Type=notify",
        super::OUTLIVES_PODS,
        "CapabilityBoundingSet=CAP_NET_ADMIN",
        // For /dev/net/tun, rp_filter and arp_filter.
        "PrivateDevices=no",
        "DeviceAllow=/dev/net/tun rw",
        "ProtectKernelTunables=no",
        "StateDirectory=gatehouse-wireguard",
        "StateDirectoryMode=0700",
        "RuntimeDirectory=gatehouse-wireguard",
        // wireguard-go's socket, where `wg` looks for it. Other tunnels may share the directory.
        "ExecStartPre=+/bin/mkdir -p /run/wireguard",
        "ReadWritePaths=-/run/wireguard",
    ];
    let command = CommandLine::new(context.stack, context.stack.agent()).word(NAME);
    let service = unit::service(
        "WireGuard between the cluster's nodes",
        "",
        &command,
        &[unit::CONFINED, &own],
    );
    Some(Component {
        files: vec![
            item(context.stack.agent()),
            live(SETTINGS, settings),
            unit_file(UNIT, service),
        ],
        unit: Some(UNIT),
        ready: Some(Probe::Command(is_active.into())),
        leaves: vec![Trace::Undo(teardown()), Trace::Folder(STATE.to_owned())],
        ..empty(NAME)
    })
}

/// Removes what outlives the unit, as far as it exists.
pub(crate) fn teardown() -> Vec<String> {
    let script = format!(
        "ip rule delete table {TABLE}; ip route flush table {TABLE}; ip link delete {DEVICE}; \
         rm -f /run/wireguard/{DEVICE}.sock; rmdir /run/wireguard; :"
    );
    vec!["sh".to_owned(), "-c".to_owned(), script]
}
