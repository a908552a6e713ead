//! What the ruleset takes from the node itself and not from the files.
//!
//! All of it only lets friends in sooner, or looks again where somebody else has changed a packet: what is not known yet, as
//! at a boot, opens nothing, and shuts out only pods that are routed without encapsulation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;

use config::guard::PortRange;

use crate::devices::{Devices, Nature};
use crate::nft::other_firewall;
use crate::routes::Routes;

/// What kube-proxy in ipvs mode puts the addresses of Services on.
const KUBE_IPVS: &str = "kube-ipvs0";

/// A node as its ruleset finds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// By which devices it answers whom.
    pub routes: Routes,
    /// Its bridges, by index.
    pub bridges: BTreeSet<u32>,
    /// The hardware addresses of its devices.
    pub cards: BTreeSet<[u8; 6]>,
    /// Whether IPVS redirects packets here.
    pub has_ipvs: bool,
    /// The indices of its devices, by name.
    pub indices: BTreeMap<String, u32>,
    /// Its addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The source ports of its outgoing connections.
    pub ephemeral_ports: Option<PortRange>,
    /// Whether another firewall depends on connection tracking.
    pub other_firewall: OtherFirewall,
    /// Whether the connection tracking table is full. Only the daemon sets it.
    pub is_conntrack_full: bool,
}

/// Another default-deny firewall on the host. Everything is tracked unless there is known to be none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OtherFirewall {
    /// At boot, or without permission to look.
    #[default]
    Unknown,
    /// There is none.
    Absent,
    /// Where its rules are.
    Present(String),
}

impl Surroundings {
    /// Looks around, in the network namespace of the calling thread.
    #[must_use]
    pub fn look(devices: &Devices) -> Self {
        let mut routes = Routes::list().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list routes: falling back to a route lookup for each packet");
            Routes::default()
        });
        // br_netfilter filters a frame on the bridge, before it gets to the bridge's macvlan.
        for (child, parent) in &devices.parents {
            if devices
                .links
                .get(parent)
                .is_some_and(|it| it.nature == Nature::Bridge)
            {
                routes.add_alias(*child, *parent);
            }
        }
        let links = || devices.links.iter();
        Self {
            routes,
            addresses: devices.addresses.clone(),
            ephemeral_ports: ephemeral_ports(),
            other_firewall: match other_firewall::find() {
                Ok(Some(place)) => OtherFirewall::Present(place),
                Ok(None) => OtherFirewall::Absent,
                Err(_) => OtherFirewall::Unknown,
            },
            is_conntrack_full: false,
            indices: links()
                .map(|(index, it)| (it.name.clone(), *index))
                .collect(),
            bridges: links()
                .filter(|(_, device)| device.nature == Nature::Bridge)
                .map(|(index, _)| *index)
                .collect(),
            cards: links().filter_map(|(_, device)| device.card).collect(),
            has_ipvs: links().any(|(_, device)| device.name == KUBE_IPVS) || has_virtual_servers(),
        }
    }
}

fn ephemeral_ports() -> Option<PortRange> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ends = text.split_whitespace().flat_map(str::parse);
    Some(PortRange {
        first: ends.next()?,
        last: ends.next()?,
    })
}

/// Whether IPVS has any server to send packets to. Its table has three lines of heading.
fn has_virtual_servers() -> bool {
    fs::read_to_string("/proc/thread-self/net/ip_vs").is_ok_and(|it| it.lines().nth(3).is_some())
}
