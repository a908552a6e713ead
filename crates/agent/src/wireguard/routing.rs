//! The addresses, routes and rule that send the traffic for other nodes through the WireGuard device.

use std::fs;
use std::io;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc;
use serde::Deserialize;

use super::device::FWMARK;
use crate::host::run::ip;
use crate::isolation::Stage;
use crate::tunnel::{DEVICE, OVERHEAD_BYTES, Settings, TABLE};

/// Before the source rules of hosts with several uplinks, which usually start at 100.
const PRIORITY: u32 = 90;

/// A device, as `ip -json address` shows it.
#[derive(Debug, Deserialize)]
struct Link {
    ifname: String,
    mtu: u32,
    flags: Vec<String>,
    #[serde(default)]
    addr_info: Vec<Address>,
}

#[derive(Debug, Deserialize)]
struct Address {
    local: IpAddr,
}

impl Link {
    fn has(&self, address: IpAddr) -> bool {
        self.addr_info.iter().any(|it| it.local == address)
    }
}

/// Adds the routes that hold without a device, in case it cannot be created.
pub(super) fn block_plain_traffic(settings: &Settings) -> Result<()> {
    for address in routed(settings) {
        ip(&format!(
            "route replace {} table {TABLE}",
            fallback(address)
        ))?;
    }
    add_rule()
}

/// Changes only what differs, because every change wakes the [`Monitor`]. Returns the names of the uplinks.
pub(super) fn apply(settings: &Settings) -> Result<Vec<String>> {
    let links: Vec<Link> =
        serde_json::from_str(&ip("-json address")?).context("list the devices")?;
    let (own, others): (Vec<_>, Vec<_>) = links.iter().partition(|it| it.ifname == DEVICE);
    let device = own
        .first()
        .with_context(|| format!("{DEVICE} was deleted"))?;
    let uplinks = Vec::from_iter(
        others
            .into_iter()
            .filter(|link| settings.addresses.iter().any(|it| link.has(*it))),
    );
    for link in uplinks.iter().chain([device]) {
        loosen_reverse_path(&link.ifname)
            .with_context(|| format!("set rp_filter of {}", link.ifname))?;
    }
    for change in device_changes(settings, device, &uplinks) {
        ip(&change)?;
    }
    // It fails while the table does not exist.
    let routes = ip(&format!("-4 route show table {TABLE}")).unwrap_or_default();
    for change in route_changes(settings, &routes) {
        ip(&format!("route {change} table {TABLE}"))?;
    }
    add_rule()?;
    Ok(uplinks.iter().map(|it| it.ifname.clone()).collect())
}

/// Makes the host resolve its peers again, so that a stage that breaks ARP fails while it is being verified.
pub(super) fn forget_neighbours(settings: &Settings) {
    for address in routed(settings) {
        if let Err(error) = ip(&format!("neighbour flush to {address}")) {
            tracing::warn!(%error, %address, "cannot flush a neighbour entry");
        }
    }
}

/// `ip rule add` puts a rule without a priority before all others. Moving ahead of it could break its owner.
pub(super) fn is_bypassed(settings: &Settings) -> bool {
    let mut pairs =
        routed(settings).flat_map(|to| settings.addresses.iter().map(move |from| (to, from)));
    pairs.any(|(to, from)| {
        ip(&format!("route get {to} from {from}")).is_ok_and(|it| !it.contains(DEVICE))
    })
}

/// The device mirrors the host's address. Masquerading would otherwise pick any uplink's, which peers do not accept.
fn device_changes(settings: &Settings, device: &Link, uplinks: &[&Link]) -> Vec<String> {
    let mut changes = Vec::new();
    let mtu = uplinks
        .iter()
        .map(|it| it.mtu.saturating_sub(OVERHEAD_BYTES))
        .min()
        .unwrap_or(device.mtu);
    if mtu != device.mtu || !device.flags.iter().any(|it| it == "UP") {
        changes.push(format!("link set {DEVICE} mtu {mtu} up"));
    }
    let wanted = settings.addresses.iter().copied();
    let wanted = Vec::from_iter(wanted.filter(|it| uplinks.iter().any(|link| link.has(*it))));
    let missing = wanted.iter().filter(|it| !device.has(**it));
    changes.extend(missing.map(|it| format!("address add {it}/32 dev {DEVICE}")));
    let stale = device
        .addr_info
        .iter()
        .map(|it| it.local)
        .filter(|it| it.is_ipv4() && !wanted.contains(it));
    changes.extend(stale.map(|it| format!("address delete {it}/32 dev {DEVICE}")));
    changes
}

/// `shown` is the table as `ip route` prints it. A fallback is never added before its route or deleted after it, which would
/// fail connections for a moment.
fn route_changes(settings: &Settings, shown: &str) -> Vec<String> {
    let present = Vec::from_iter(
        shown
            .lines()
            .map(|it| it.trim().trim_end_matches(" linkdown")),
    );
    let wanted = Vec::from_iter(
        routed(settings).flat_map(|it| [format!("{it} dev {DEVICE} scope link"), fallback(it)]),
    );
    let stale = present
        .iter()
        .rev()
        .filter(|route| !wanted.iter().any(|it| it == *route));
    let missing = wanted.iter().filter(|it| !present.contains(&it.as_str()));
    stale
        .map(|it| format!("delete {it}"))
        .chain(missing.map(|it| format!("replace {it}")))
        .collect()
}

fn routed(settings: &Settings) -> impl Iterator<Item = IpAddr> {
    settings
        .peers
        .values()
        .flatten()
        .copied()
        .filter(|_| settings.stage >= Stage::Send)
}

/// Keeps packets from leaving unencrypted while the device is down.
fn fallback(address: IpAddr) -> String {
    format!("unreachable {address} metric 1")
}

fn add_rule() -> Result<()> {
    if ip(&format!("rule show table {TABLE}"))?.trim().is_empty() {
        ip(&format!(
            "rule add priority {PRIORITY} not fwmark {FWMARK} table {TABLE}"
        ))?;
    }
    Ok(())
}

/// A peer's ARP and WireGuard packets arrive on the uplink while its route is the tunnel, which strict mode rejects. The higher
/// of a device's value and `all` counts.
fn loosen_reverse_path(device: &str) -> io::Result<()> {
    let path = |device: &str| format!("/proc/sys/net/ipv4/conf/{device}/rp_filter");
    let mode = fs::read_to_string(path("all"))?.max(fs::read_to_string(path(device))?);
    match mode.trim() {
        "1" => fs::write(path(device), "2"),
        _ => Ok(()),
    }
}

/// The kernel's notifications about everything that [`apply`] sets.
pub(super) struct Monitor(Socket);

impl Monitor {
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        for group in [
            libc::RTNLGRP_LINK,
            libc::RTNLGRP_IPV4_IFADDR,
            libc::RTNLGRP_IPV4_ROUTE,
            libc::RTNLGRP_IPV4_RULE,
            libc::RTNLGRP_IPV4_NETCONF,
        ] {
            socket.add_membership(group)?;
        }
        socket.set_non_blocking(true)?;
        Ok(Self(socket))
    }

    /// Whether anything has changed since the last call. Lost notifications count as a change.
    pub(super) fn has_changes(&self) -> bool {
        let mut has_changes = false;
        loop {
            match self.0.recv(&mut Vec::with_capacity(64), 0) {
                Ok(_) => has_changes = true,
                Err(error) => return has_changes || error.kind() != io::ErrorKind::WouldBlock,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_follow_the_stage_and_never_leave_only_the_fallback() {
        let at = |stage| Settings {
            stage,
            addresses: Vec::new(),
            peers: [("w1".to_owned(), vec![IpAddr::from([10, 0, 0, 2])])].into(),
        };
        let (route, fallback) = (
            "10.0.0.2 dev gatehouse0 scope link",
            "unreachable 10.0.0.2 metric 1",
        );
        let shown = format!("{route} linkdown \n{fallback} \n");
        assert_eq!(
            route_changes(&at(Stage::Send), ""),
            [route, fallback].map(|it| format!("replace {it}"))
        );
        assert_eq!(route_changes(&at(Stage::Require), &shown), [""; 0]);
        assert_eq!(
            route_changes(&at(Stage::Accept), &shown),
            [fallback, route].map(|it| format!("delete {it}"))
        );
    }
}
