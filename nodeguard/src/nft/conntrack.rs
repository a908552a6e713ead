//! Adds existing TCP connections to connection tracking.
//!
//! When tracking starts in mid-connection, the kernel takes the sender of the next packet for the client. Default deny would
//! then drop the responses on an outgoing connection, and accept an incoming one as replies.

use std::net::{IpAddr, SocketAddr};

use config::guard::Protocol;

use super::NftError;
use super::attributes::Writer;
use super::channel::Channel;
use super::message;
use super::uapi::{conntrack as ct, family, flag};

/// The default of `nf_conntrack_tcp_timeout_established`: five days.
const TIMEOUT_SECONDS: u32 = 432_000;

/// Tracks these connections, each given as client and server. Existing entries are left alone.
///
/// # Errors
/// If the kernel rejects an entry.
pub fn track(connections: &[(SocketAddr, SocketAddr)]) -> Result<(), NftError> {
    let mut channel = Channel::open()?;
    for (client, server) in connections {
        match channel.command(&entry(*client, *server)) {
            Err(NftError::Io(error)) if error.raw_os_error() == Some(libc::EEXIST) => {}
            result => result?,
        }
    }
    Ok(())
}

fn entry(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() {
        family::IPV4
    } else {
        family::IPV6
    };
    let flags = flag::CREATE | flag::EXCLUSIVE | flag::ACK;
    message::foreign_request(ct::NEW, family, flags, |writer| {
        writer.nest(ct::TUPLE_ORIG, |it| tuple(it, client, server));
        writer.nest(ct::TUPLE_REPLY, |it| tuple(it, server, client));
        writer.number(ct::STATUS, ct::SEEN_REPLY | ct::ASSURED | ct::CONFIRMED);
        writer.number(ct::TIMEOUT, TIMEOUT_SECONDS);
        writer.nest(ct::PROTOINFO, |info| {
            info.nest(ct::PROTOINFO_TCP, |tcp| {
                tcp.raw(ct::TCP_STATE, &[ct::ESTABLISHED]);
                // The window scale is unknown, so sequence numbers cannot be checked.
                for direction in ct::TCP_FLAGS {
                    tcp.raw(direction, &[ct::BE_LIBERAL; 2]);
                }
            });
        });
    })
}

fn tuple(writer: &mut Writer, source: SocketAddr, destination: SocketAddr) {
    let ends = || [source, destination].into_iter().enumerate();
    writer.nest(ct::TUPLE_IP, |ip| {
        for (index, end) in ends() {
            match end.ip() {
                IpAddr::V4(it) => ip.raw(ct::IP_V4[index], &it.octets()),
                IpAddr::V6(it) => ip.raw(ct::IP_V6[index], &it.octets()),
            }
        }
    });
    writer.nest(ct::TUPLE_PROTO, |proto| {
        proto.raw(ct::PROTO_NUM, &[Protocol::Tcp.number()]);
        for (index, end) in ends() {
            proto.raw(ct::PROTO_PORT[index], &end.port().to_be_bytes());
        }
    });
}
