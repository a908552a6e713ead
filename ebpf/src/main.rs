//! The node guard's BPF programs. All that can be decided without the kernel stands in `common`;
//! here are its bytes, its maps and its verdicts.

#![no_std]
#![no_main]

mod conntrack;
mod events;
mod frame;
mod tables;

use aya_ebpf::bindings::{TC_ACT_SHOT, xdp_action};
use aya_ebpf::macros::{classifier, xdp};
use aya_ebpf::programs::{TcContext, XdpContext};
use ebpf_common::decide::{Action, Tables, concerns, flags};
use ebpf_common::inbound::{Conntrack, decide};
use ebpf_common::packet::{Flow, Heads, complete, heads, opens_connection};
use ebpf_common::table::{CLASS_OWN, FLAG_PEER, Transport, Unparsed, drop_index, unparsed_index};

use crate::conntrack::KernelConntrack;
use crate::frame::Packet;
use crate::tables::Maps;

/// `TCX_NEXT`: whoever is attached behind us goes on; `TC_ACT_OK` would skip them.
const NEXT: i32 = -1;

/// `PACKET_HOST`: sent to this device's own address. Frames to others are bridged or thrown away,
/// and nftables does not see them either.
const FOR_US: u32 = 0;

/// At tcx ingress.
#[classifier]
pub fn guard_tcx(context: TcContext) -> i32 {
    // SAFETY: the kernel hands over a valid context, and the verifier checks every field of it.
    let (kind, tagged, control, device) = unsafe {
        let skb = &*context.skb.skb;
        (skb.pkt_type, skb.vlan_present, skb.vlan_tci, skb.ifindex)
    };
    if kind != FOR_US {
        return NEXT;
    }
    frame::pull(&context);
    let packet = Packet::new(context.data(), context.data_end());
    let outer = if tagged != 0 {
        Some(control as u16)
    } else {
        None
    };
    if refused(&packet, outer, device, &KernelConntrack::at_tcx(&context)) {
        TC_ACT_SHOT
    } else {
        NEXT
    }
}

/// At tcx egress: notes isolated UDP ports that packets leave from, so that the answers are not taken for knocks.
#[classifier]
pub fn guard_out(context: TcContext) -> i32 {
    let packet = Packet::new(context.data(), context.data_end());
    let mut found = Heads::EMPTY;
    if heads(&packet, None, &mut found).is_err() {
        return NEXT;
    }
    let Transport::Udp = found.transport else {
        return NEXT;
    };
    let entry = Maps.port(Transport::Udp, found.source_port);
    let mut flow = Flow::EMPTY;
    // Whoever is let in anyway needs no note, and neither does a port that is isolated on other nodes only.
    if entry.classes() & CLASS_OWN != 0
        && complete(&packet, &found, &mut flow).is_ok()
        && flags(flow.family, &flow.destination, &Maps) & FLAG_PEER == 0
    {
        tables::note_source(found.source_port);
    }
    NEXT
}

/// In the driver. With frags: large MTUs and merged frames come in pieces, whose first one holds
/// the headers.
#[xdp(frags)]
pub fn guard_xdp(context: XdpContext) -> u32 {
    let packet = Packet::new(context.data(), context.data_end());
    let device = context.ingress_ifindex() as u32;
    // A tag that the network card took off is unseen here. nftables on the VLAN's device refuses
    // the same packets, so that it is no drop too many.
    if refused(&packet, None, device, &KernelConntrack::at_xdp(&context)) {
        xdp_action::XDP_DROP
    } else {
        xdp_action::XDP_PASS
    }
}

#[inline(always)]
fn refused(packet: &Packet, outer: Option<u16>, device: u32, conntrack: &impl Conntrack) -> bool {
    let mut found = Heads::EMPTY;
    if let Err(why) = heads(packet, outer, &mut found) {
        if why as u8 != Unparsed::NotIp as u8 {
            tables::count(unparsed_index(why));
        }
        return false;
    }
    let is_judged_datagram = matches!(found.transport, Transport::Udp) && conntrack.is_available();
    if !is_judged_datagram && !concerns(&found, &Maps) && !opens_connection(packet, &found) {
        return false;
    }
    let mut flow = Flow::EMPTY;
    if complete(packet, &found, &mut flow).is_err() {
        return false;
    }
    match decide(&flow, device, &Maps, conntrack) {
        Action::Pass => false,
        Action::Drop { reason, slot } => {
            tables::count(drop_index(reason, flow.family, slot));
            events::send(&flow, reason, device);
            true
        }
    }
}

// An aya-ebpf program needs one; nothing here can panic, and the linker throws it away.
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

/// The kernel offers its connection tracking functions only to programs with a GPL-compatible licence.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
