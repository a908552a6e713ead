//! Default deny for packets that open a TCP or SCTP connection, and for UDP datagrams that belong to
//! no tracked flow. Any other packet may be a reply, so nftables judges it.
//!
//! One longest-prefix map holds all of it. The first byte of a key says what is looked up.

use crate::decide::{Action, Tables, decide_with, flags, is_to_loopback, port_has_sent};
use crate::packet::Flow;
use crate::table::{CLASS_OWN, FLAG_NODE, FLAG_PEER, FLAG_POD, Family, Reason, Transport};

/// A key of the map: a header of [`HEADER_BITS`], then an address or a number.
pub type Key = [u8; 20];

/// The length of a key's header.
pub const HEADER_BITS: u32 = 32;
/// The value of an uplink in audit mode.
pub const AUDIT: u16 = 1;
/// The value of an uplink in enforce mode.
pub const ENFORCE: u16 = 2;
/// The bit in the value of a port that says that the deny list applies to it.
pub const HAS_DENY_LIST: u16 = 0x8000;
/// The port of a DHCP client. A server's offer belongs to no flow, because the request was a broadcast.
pub const DHCP_PORT: u16 = 68;
/// The port of a DHCPv6 client.
pub const DHCPV6_PORT: u16 = 546;

/// The host's connection tracking table.
pub trait Conntrack {
    /// Whether the table can be consulted at all.
    fn is_available(&self) -> bool;
    /// Whether the table certainly has no entry for this UDP flow, in either direction.
    fn lacks(&self, flow: &Flow) -> bool;
}

/// Tables with the map of default deny.
pub trait InboundTables: Tables {
    /// The value of the longest matching prefix; 0 if there is none.
    fn inbound(&self, key: Key) -> u16;
}

/// Looks up [`AUDIT`] or [`ENFORCE`]. Other devices than uplinks have no entry.
#[inline(always)]
#[must_use]
pub fn device_key(index: u32) -> Key {
    key([0; 4], &index.to_ne_bytes())
}

/// Looks up whether a destination is in a pod or Service range.
#[inline(always)]
#[must_use]
pub fn cluster_key(family: Family, address: &[u8; 16]) -> Key {
    key([1, family as u8, 0, 0], address)
}

/// Looks up the number of the group of sources that a port is open to, and [`HAS_DENY_LIST`].
#[inline(always)]
#[must_use]
pub fn port_key(transport: Transport, port: u16) -> Key {
    key([2, transport as u8, 0, 0], &port.to_be_bytes())
}

/// Looks up whether a source is in a group.
#[inline(always)]
#[must_use]
pub fn source_key(group: u16, family: Family, address: &[u8; 16]) -> Key {
    let [high, low] = group.to_be_bytes();
    key([3, family as u8, high, low], address)
}

/// Looks up whether a source is on the deny list.
#[inline(always)]
#[must_use]
pub fn denied_key(family: Family, address: &[u8; 16]) -> Key {
    key([4, family as u8, 0, 0], address)
}

/// Judges a packet that arrived on a device: by default deny, then by the isolated ports.
#[inline(always)]
pub fn decide<T: InboundTables, C: Conntrack>(
    flow: &Flow,
    device: u32,
    tables: &T,
    conntrack: &C,
) -> Action {
    match default_deny(flow, device, tables, conntrack) {
        Action::Pass => decide_with(flow, tables, || match conntrack.is_available() {
            true => !conntrack.lacks(flow),
            false => port_has_sent(flow, tables),
        }),
        drop => drop,
    }
}

#[inline(always)]
fn default_deny<T: InboundTables, C: Conntrack>(
    flow: &Flow,
    device: u32,
    tables: &T,
    conntrack: &C,
) -> Action {
    let drop = |reason, slot| Action::Drop { reason, slot };
    let is_judged = match flow.transport {
        Transport::Tcp | Transport::Sctp => flow.opens,
        Transport::Udp => {
            conntrack.is_available() && !matches!(flow.destination_port, DHCP_PORT | DHCPV6_PORT)
        }
        Transport::Other => false,
    };
    if !is_judged {
        return Action::Pass;
    }
    let source = flags(flow.family, &flow.source, tables);
    // Whether a node or pod may use this device depends on routes, which nftables knows.
    if source & (FLAG_NODE | FLAG_POD) != 0 {
        return Action::Pass;
    }
    let port = tables.inbound(port_key(flow.transport, flow.destination_port));
    if port & HAS_DENY_LIST != 0
        && source & FLAG_PEER == 0
        && !is_to_loopback(flow)
        && tables.inbound(denied_key(flow.family, &flow.source)) != 0
        && tables.inbound(device_key(device)) != 0
    {
        return drop(Reason::DenyList, 0);
    }
    let group = port & !HAS_DENY_LIST;
    let is_listed = group != 0 && tables.inbound(source_key(group, flow.family, &flow.source)) != 0;
    // Every datagram of a flow comes this far, so the allowed ones leave before the remaining lookups.
    if let Transport::Udp = flow.transport
        && (is_listed || !conntrack.lacks(flow))
    {
        return Action::Pass;
    }
    let mode = tables.inbound(device_key(device));
    if mode == 0 {
        return Action::Pass;
    }
    if tables.inbound(cluster_key(flow.family, &flow.destination)) != 0 {
        return drop(Reason::ClusterRange, 0);
    }
    // The address may be one that this node has just got, or that of a macvlan guest.
    if is_listed || tables.destination(flow.family, &flow.destination) & CLASS_OWN == 0 {
        return Action::Pass;
    }
    let entry = tables.port(flow.transport, flow.destination_port);
    if entry.classes() & CLASS_OWN != 0 {
        drop(Reason::Stranger, entry.slot())
    } else if mode == ENFORCE {
        drop(Reason::Unlisted, 0)
    } else {
        Action::Pass
    }
}

#[inline(always)]
fn key<const N: usize>(header: [u8; 4], body: &[u8; N]) -> Key {
    let mut key = [0; 20];
    key[..4].copy_from_slice(&header);
    key[4..4 + N].copy_from_slice(body);
    key
}
