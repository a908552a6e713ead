//! The decision: pass or drop.

use crate::packet::{Flow, Heads};
use crate::table::{
    FLAG_OWN, FLAG_PEER, FLAG_POD, Family, HAS_ANSWERS, HAS_RANGES4, HAS_RANGES6, KNOWS_SOURCES,
    PortEntry, Reason, Transport,
};

/// What becomes of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// On to whatever comes next, nftables among it.
    Pass,
    /// It ends here.
    Drop {
        /// Why.
        reason: Reason,
        /// Where it counts.
        slot: u8,
    },
}

/// The policy: maps in the kernel, trees on the host. An address is in the first four bytes if the
/// family is IPv4.
pub trait Tables {
    /// Whether and how a port is isolated.
    fn port(&self, transport: Transport, port: u16) -> PortEntry;
    /// Classes of a destination; 0 where it is nobody of ours.
    fn destination(&self, family: Family, address: &[u8; 16]) -> u8;
    /// Flags of a single source; 0 where it is not known.
    fn host(&self, family: Family, address: &[u8; 16]) -> u8;
    /// [`HAS_RANGES4`], [`HAS_RANGES6`], [`HAS_ANSWERS`] and [`KNOWS_SOURCES`].
    fn config(&self) -> u32;
    /// Flags of the longest range that a source lies in; 0 where it lies in none.
    fn range(&self, family: Family, address: &[u8; 16]) -> u8;
    /// Whether this UDP port was lately the source of a packet to nobody of ours.
    fn is_source(&self, port: u16) -> bool;
}

/// Whether [`decide`] has to be asked at all: nearly every packet on a node is somebody else's.
#[inline(always)]
pub fn concerns<T: Tables>(heads: &Heads, tables: &T) -> bool {
    let is_isolated = match heads.transport {
        Transport::Other => false,
        transport => tables.port(transport, heads.destination_port).0 != 0,
    };
    is_isolated || heads.is_to_loopback
}

/// Judges a packet that came in from outside; `lo` is never asked about.
#[inline(always)]
pub fn decide<T: Tables>(flow: &Flow, tables: &T) -> Action {
    decide_with(flow, tables, || port_has_sent(flow, tables))
}

/// Like [`decide`]. `may_be_a_udp_reply` is called only for a datagram that is dropped otherwise.
#[inline(always)]
pub fn decide_with<T: Tables>(
    flow: &Flow,
    tables: &T,
    may_be_a_udp_reply: impl FnOnce() -> bool,
) -> Action {
    // Linux delivers these where route_localnet is set, and kube-proxy sets it (CVE-2020-8558).
    if is_to_loopback(flow) {
        return Action::Drop {
            reason: Reason::Loopback,
            slot: 0,
        };
    }
    if let Transport::Other = flow.transport {
        return Action::Pass;
    }
    let entry = tables.port(flow.transport, flow.destination_port);
    if entry.0 == 0 {
        return Action::Pass;
    }
    // A masquerade chooses isolated ports, too. nftables judges the replies, because it knows connections.
    let has_replies = || tables.config() & HAS_ANSWERS != 0;
    let is_udp = matches!(flow.transport, Transport::Udp);
    // Checked early because it spares established connections the hash lookup.
    if !flow.opens && !is_udp && has_replies() {
        return Action::Pass;
    }
    // Who sent it comes before whom it is for: most that comes to these ports comes from peers.
    let Some(reason) = refusal(flow, entry, tables) else {
        return Action::Pass;
    };
    if entry.classes() & tables.destination(flow.family, &flow.destination) == 0
        || is_udp && has_replies() && may_be_a_udp_reply()
    {
        return Action::Pass;
    }
    Action::Drop {
        reason,
        slot: entry.slot(),
    }
}

/// Whether the destination is in 127.0.0.0/8.
#[inline(always)]
#[must_use]
pub fn is_to_loopback(flow: &Flow) -> bool {
    matches!(flow.family, Family::V4) && flow.destination[0] == 127
}

/// What is known of an address, ranges included unless it is a node's or a router's own.
#[inline(always)]
pub fn flags<T: Tables>(family: Family, address: &[u8; 16], tables: &T) -> u8 {
    let flags = tables.host(family, address);
    let has_ranges = match family {
        Family::V4 => HAS_RANGES4,
        Family::V6 => HAS_RANGES6,
    };
    if flags & (FLAG_OWN | FLAG_PEER) != 0 || tables.config() & has_ranges == 0 {
        return flags;
    }
    // A range is never this node's own.
    flags | tables.range(family, address) & !FLAG_OWN
}

/// Why this source may not reach an isolated port, if so.
#[inline(always)]
fn refusal<T: Tables>(flow: &Flow, entry: PortEntry, tables: &T) -> Option<Reason> {
    let flags = flags(flow.family, &flow.source, tables);
    if flags & FLAG_OWN != 0 {
        return Some(Reason::Spoofed);
    }
    if flags & FLAG_PEER != 0 {
        return None;
    }
    if flags & FLAG_POD == 0 {
        return Some(Reason::Stranger);
    }
    if entry.pods_may() {
        return None;
    }
    Some(Reason::Pod)
}

/// Whether a datagram's destination port may have been the source of one. Only then can it be a reply.
#[inline(always)]
pub fn port_has_sent<T: Tables>(flow: &Flow, tables: &T) -> bool {
    tables.config() & KNOWS_SOURCES == 0 || tables.is_source(flow.destination_port)
}
