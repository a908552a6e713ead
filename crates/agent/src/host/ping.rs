//! ICMP echo requests to pods: one small packet, and one as large as the pod network allows.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use socket2::{Domain, Protocol, Socket, Type};

use crate::layout;
use crate::protocol::Reach;

/// How long replies are awaited before the requests are repeated, and how often they are sent.
const INTERVAL: Duration = Duration::from_millis(500);
const ROUNDS: usize = 5;
const IP_HEADER: usize = 20;
const ICMP_HEADER: usize = 8;
const ECHO_REPLY: u8 = 0;
const ECHO_REQUEST: u8 = 8;

/// Returns as soon as every address has answered a full-size packet.
pub(super) fn ping(addresses: &[Ipv4Addr]) -> Result<BTreeMap<Ipv4Addr, Reach>> {
    let full = mtu()?.saturating_sub(IP_HEADER).max(ICMP_HEADER + 1);
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))
        .context("open an ICMP socket")?;
    socket.set_read_timeout(Some(INTERVAL / 5))?;
    let [low, high, ..] = std::process::id().to_le_bytes();
    let id = [low, high];
    let mut reached: BTreeMap<_, _> = addresses.iter().map(|it| (*it, Reach::None)).collect();
    let mut buffer = vec![0; 1 << 16];
    for _ in 0..ROUNDS {
        for (address, _) in reached.iter().filter(|(_, it)| **it != Reach::Full) {
            for size in [ICMP_HEADER, full] {
                // A missing route counts as no reply.
                let _ = socket.send_to(&request(id, size), &SocketAddrV4::new(*address, 0).into());
            }
        }
        let sent = Instant::now();
        while sent.elapsed() < INTERVAL {
            if reached.values().all(|it| *it == Reach::Full) {
                return Ok(reached);
            }
            if let Ok(length) = (&socket).read(&mut buffer)
                && let Some((source, size)) = reply(&buffer[..length], id)
                && let Some(reach) = reached.get_mut(&source)
            {
                let now = if size == full {
                    Reach::Full
                } else {
                    Reach::Small
                };
                *reach = now.max(*reach);
            }
        }
    }
    Ok(reached)
}

fn mtu() -> Result<usize> {
    let path = layout::FLANNEL_SUBNET;
    let text =
        fs::read_to_string(path).with_context(|| format!("flannel has not written {path}"))?;
    let mtu = text.lines().find_map(|it| it.strip_prefix("FLANNEL_MTU="));
    let mtu = mtu.and_then(|it| it.parse::<u16>().ok());
    Ok(mtu
        .with_context(|| format!("{path} has no FLANNEL_MTU"))?
        .into())
}

/// An echo request of `size` bytes (RFC 792). Its sequence number and payload are zero, and add nothing to the checksum.
fn request(id: [u8; 2], size: usize) -> Vec<u8> {
    let (sum, carry) =
        u16::from_be_bytes([ECHO_REQUEST, 0]).overflowing_add(u16::from_be_bytes(id));
    let checksum = (!(sum + u16::from(carry))).to_be_bytes();
    let mut packet = [[ECHO_REQUEST, 0], checksum, id].concat();
    packet.resize(size, 0);
    packet
}

/// The source and ICMP size of an IP packet, if it is an echo reply with this identifier.
fn reply(packet: &[u8], id: [u8; 2]) -> Option<(Ipv4Addr, usize)> {
    let source: [u8; 4] = packet.get(12..16)?.try_into().ok()?;
    let icmp = packet.get(usize::from(packet[0] & 0x0f) * 4..)?;
    (*icmp.first()? == ECHO_REPLY && icmp.get(4..6)? == id).then_some((source.into(), icmp.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_request_has_a_valid_checksum(id: [u8; 2]) {
            let packet = request(id, 1430);
            let words = packet.chunks(2).map(|it| u32::from(it[0]) << 8 | u32::from(it[1]));
            let sum: u32 = words.sum();
            prop_assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
        }

        #[test]
        fn only_a_whole_reply_with_our_identifier_counts(packet in prop::collection::vec(0..3_u8, 0..40)) {
            if let Some((_, size)) = reply(&packet, [1, 2]) {
                let icmp = &packet[packet.len() - size..];
                prop_assert_eq!((icmp[0], icmp[4], icmp[5]), (ECHO_REPLY, 1, 2));
            }
        }
    }
}
