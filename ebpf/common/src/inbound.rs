//! Default deny for packets that open a TCP or SCTP connection, and for UDP datagrams that belong to
//! no tracked flow. Any other packet may be a reply, so nftables judges it.
//!
//! One longest-prefix map holds the address ranges, and the first byte of a key says what is looked up. Ports and devices
//! have maps of their own, so that a flood to an unlisted port needs no lookup in it.

use crate::decide::{Action, Tables, decide_with, flags, is_to_loopback, port_has_sent};
use crate::packet::Flow;
use crate::table::{
    CLASS_OUTSIDE_CLUSTER, CLASS_OWN, FLAG_NODE, FLAG_PEER, FLAG_POD, Family, Reason, Transport,
    port_index,
};

/// A key of the map: a header of [`HEADER_BITS`], then an address.
pub type Key = [u8; 20];

/// The length of a key's header.
pub const HEADER_BITS: u32 = 32;
/// An element of a BPF array takes at least eight bytes, so the map of open ports has this many in each.
pub const PORTS_PER_WORD: u32 = 4;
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
    /// [`AUDIT`] or [`ENFORCE`] for an uplink, and 0 for any other device.
    fn uplink(&self, device: u32) -> u16;
    /// A word of the map of open ports: see [`opening_place`].
    fn openings(&self, index: u32) -> u64;
}

/// Where a port is in the map of open ports: the index of its word, and the shift of its 16 bits. They hold the number of the
/// group of sources that the port is open to, and [`HAS_DENY_LIST`].
#[inline(always)]
#[must_use]
pub const fn opening_place(transport: Transport, port: u16) -> (u32, u32) {
    let index = port_index(transport, port);
    (index / PORTS_PER_WORD, index % PORTS_PER_WORD * u16::BITS)
}

/// Looks up whether a destination is in a pod or Service range.
#[inline(always)]
#[must_use]
pub fn cluster_key(family: Family, address: &[u8; 16]) -> Key {
    key([1, family as u8, 0, 0], address)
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
    let (index, shift) = opening_place(flow.transport, flow.destination_port);
    let port = (tables.openings(index) >> shift) as u16;
    if port & HAS_DENY_LIST != 0
        && source & FLAG_PEER == 0
        && !is_to_loopback(flow)
        && tables.inbound(denied_key(flow.family, &flow.source)) != 0
        && tables.uplink(device) != 0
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
    let mode = tables.uplink(device);
    if mode == 0 {
        return Action::Pass;
    }
    let destination = tables.destination(flow.family, &flow.destination);
    if destination & CLASS_OUTSIDE_CLUSTER == 0
        && tables.inbound(cluster_key(flow.family, &flow.destination)) != 0
    {
        return drop(Reason::ClusterRange, 0);
    }
    // The address may be one that this node has just got, or that of a macvlan guest.
    if is_listed || destination & CLASS_OWN == 0 {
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
fn key(header: [u8; 4], address: &[u8; 16]) -> Key {
    let mut key = [0; 20];
    key[..4].copy_from_slice(&header);
    key[4..].copy_from_slice(address);
    key
}
