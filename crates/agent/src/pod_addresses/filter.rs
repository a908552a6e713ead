//! The classic BPF program that drops a pod's frames unless they are IPv4 or ARP from its own addresses. Pure.
//!
//! IPv6 is dropped too: pods have no routed IPv6 address, and a router advertisement would attract their neighbours' traffic.

use std::net::Ipv4Addr;

// The opcodes, from linux/filter.h.
const LOAD_WORD: u16 = 0x20;
const LOAD_HALF: u16 = 0x28;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
/// The offset at which a load yields whether the frame has a VLAN tag (`SKF_AD_OFF + SKF_AD_VLAN_TAG_PRESENT`).
const HAS_VLAN_TAG: u32 = 0xffff_f030;
/// `TC_ACT_UNSPEC`, so that further filters see the frame.
const CONTINUE: u32 = u32::MAX;
/// `TC_ACT_SHOT`.
const DROP: u32 = 2;

/// A load, its offset in the frame, and the required value.
type Field = (u16, u32, u32);

/// The program in the notation of tc-bpf(8).
///
/// A load beyond the end of a frame accepts it. Such a frame has the pod's MAC address and no complete header, so every receiver
/// discards it.
pub(super) fn bytecode(mac: [u8; 6], address: Ipv4Addr) -> String {
    let [first @ .., fifth, sixth] = mac;
    let mac_at = |offset| {
        [
            (LOAD_WORD, offset, u32::from_be_bytes(first)),
            (
                LOAD_HALF,
                offset + 4,
                u16::from_be_bytes([fifth, sixth]).into(),
            ),
        ]
    };
    // The bridge passes a tagged frame without showing it to netfilter, and a pod accepts VLAN 0.
    let ethernet = [&mac_at(6)[..], &[(LOAD_WORD, HAS_VLAN_TAG, 0)]].concat();
    let ipv4 = [(LOAD_HALF, 12, 0x0800), (LOAD_WORD, 26, address.to_bits())];
    // The lengths of an Ethernet and an IPv4 address fix the offsets of the sender's.
    let arp = [
        (LOAD_HALF, 12, 0x0806),
        (LOAD_HALF, 18, 0x0604),
        (LOAD_WORD, 28, address.to_bits()),
    ];
    let mut program = accept_if(&[&ethernet[..], &ipv4].concat());
    program.extend(accept_if(&[&ethernet[..], &arp, &mac_at(22)].concat()));
    program.push(format!("{RETURN} 0 0 {DROP}"));
    format!("{},{}", program.len(), program.join(","))
}

/// Instructions that accept the frame if all fields match, and otherwise continue after the last of them.
fn accept_if(fields: &[Field]) -> Vec<String> {
    let mut instructions = Vec::new();
    for (index, (load, offset, value)) in fields.iter().enumerate() {
        let to_end = 2 * (fields.len() - index) - 1;
        instructions.push(format!("{load} 0 0 {offset}"));
        instructions.push(format!("{JUMP_IF_EQUAL} 0 {to_end} {value}"));
    }
    instructions.push(format!("{RETURN} 0 0 {CONTINUE}"));
    instructions
}
