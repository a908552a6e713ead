//! Adds existing TCP connections to connection tracking, and clears labels.
//!
//! When tracking starts in mid-connection, the kernel takes the sender of the next packet for the client. Default deny would
//! then drop the responses on an outgoing connection, and accept an incoming one as replies.

use std::net::{IpAddr, SocketAddr};

use config::guard::Protocol;

use super::NftError;
use super::attributes::Writer;
use super::channel::{Channel, Question};
use super::message;
use super::uapi::{NESTED, conntrack as ct, family, flag};
use crate::ruleset::Label;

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

/// Clears the bits of [`Label::MASK`] in every entry of the default zone, which no rule can do.
pub(super) fn clear_labels(queries: &mut Channel) -> Result<(), NftError> {
    let question = Question {
        kind: ct::GET,
        family: family::UNSPEC,
        dump: true,
        what: "the list of connections",
        fill: &|_| {},
    };
    let mut updates = Channel::open()?;
    queries.ask_subsystem(ct::SUBSYSTEM, &question, |entry| {
        let find = |kind| entry.attributes().flatten().find(|it| it.kind == kind);
        // An empty label is not listed. Other zones belong to programs such as Open vSwitch, which use the whole label.
        let [Some(_), None, Some(tuple)] = [ct::LABELS, ct::ZONE, ct::TUPLE_ORIG].map(find) else {
            return Ok(());
        };
        let update = message::subsystem_request(ct::NEW, entry.family, flag::ACK, 1, |writer| {
            writer.raw(ct::TUPLE_ORIG | NESTED, tuple.payload);
            writer.raw(ct::LABELS, &[0; 16]);
            writer.raw(ct::LABELS_MASK, &Label::MASK.to_ne_bytes());
        });
        match updates.command(&update) {
            Err(NftError::Io(error)) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
            result => result,
        }
    })?;
    Ok(())
}

fn entry(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() {
        family::IPV4
    } else {
        family::IPV6
    };
    let flags = flag::CREATE | flag::EXCLUSIVE | flag::ACK;
    message::subsystem_request(ct::NEW, family, flags, 1, |writer| {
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
