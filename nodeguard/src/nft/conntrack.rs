//! Adds existing TCP connections to connection tracking, corrects faulty entries, and clears labels.
//!
//! When tracking starts in mid-connection, the kernel takes the sender of the next packet for the client. Default deny would
//! then drop the responses on an outgoing connection, and accept an incoming one as replies.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use config::guard::Protocol;

use super::NftError;
use super::attributes::{Attributes, Writer};
use super::channel::{Channel, Question};
use super::message;
use super::reply::Object;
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
        command(&mut channel, &entry(*client, *server), libc::EEXIST)?;
    }
    Ok(())
}

/// An entry of connection tracking.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    /// Its protocol.
    pub protocol: Protocol,
    /// The sender of the first packet that the kernel saw.
    pub client: SocketAddr,
    /// That packet's destination, before DNAT.
    pub server: SocketAddr,
    /// Whether DNAT has changed the destination.
    pub is_redirected: bool,
    /// Whether it is a TCP connection whose handshake the kernel may have missed.
    pub is_midstream: bool,
}

/// Why an entry contradicts the policy.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// It has a DNAT that the rules now prevent, and is deleted.
    Redirected,
    /// It takes a TCP server for the client, and is replaced.
    Reversed,
    /// Its packets bypass tracking now, so it would stay for days. It is deleted.
    Untracked,
}

impl Flow {
    /// `None` for protocols without ports.
    pub(super) fn parse(entry: &Object<'_>) -> Option<Self> {
        let find = |path: &[u16]| find(entry.attributes(), path);
        let end = |tuple, index: usize| {
            let address = |kinds: [u16; 2]| find(&[tuple, ct::TUPLE_IP, kinds[index]]);
            let address: IpAddr = match address(ct::IP_V4) {
                Some(bytes) => <[u8; 4]>::try_from(bytes).ok()?.into(),
                None => <[u8; 16]>::try_from(address(ct::IP_V6)?).ok()?.into(),
            };
            let port = find(&[tuple, ct::TUPLE_PROTO, ct::PROTO_PORT[index]])?;
            Some(SocketAddr::new(
                address,
                u16::from_be_bytes(port.try_into().ok()?),
            ))
        };
        let protocol = find(&[ct::TUPLE_ORIG, ct::TUPLE_PROTO, ct::PROTO_NUM])?;
        let flags = find(&[ct::PROTOINFO, ct::PROTOINFO_TCP, ct::TCP_FLAGS[0]]);
        let server = end(ct::TUPLE_ORIG, 1)?;
        Some(Self {
            protocol: Protocol::ALL
                .into_iter()
                .find(|it| protocol == [it.number()])?,
            client: end(ct::TUPLE_ORIG, 0)?,
            server,
            is_redirected: end(ct::TUPLE_REPLY, 0)? != server,
            is_midstream: matches!(flags, Some([flags, ..]) if flags & ct::BE_LIBERAL != 0),
        })
    }
}

/// The payload of a nested attribute.
fn find<'a>(mut attributes: Attributes<'a>, path: &[u16]) -> Option<&'a [u8]> {
    let mut payload = None;
    for kind in path {
        let found = attributes.flatten().find(|it| it.kind == *kind)?;
        (payload, attributes) = (Some(found.payload), found.nested());
    }
    payload
}

/// Corrects the faulty entries of the default zone, and clears the bits of [`Label::MASK`] in the others, which no rule can do.
/// Returns whether to sweep again, because a packet may have recreated a reversed entry.
pub(super) fn sweep(
    queries: &mut Channel,
    fault: impl Fn(Flow) -> Option<Fault>,
) -> Result<bool, NftError> {
    let question = Question {
        kind: ct::GET,
        family: family::UNSPEC,
        dump: true,
        what: "the list of connections",
        fill: &|_| {},
    };
    let (mut updates, mut again) = (Channel::open()?, false);
    queries.ask_subsystem(ct::SUBSYSTEM, &question, |entry| {
        let find = |path: &[u16]| find(entry.attributes(), path);
        // Other zones belong to programs such as Open vSwitch, which use the whole label.
        let (None, Some(tuple)) = (find(&[ct::ZONE]), find(&[ct::TUPLE_ORIG])) else {
            return Ok(());
        };
        let faulty = Flow::parse(entry).and_then(|it| Some((it, fault(it)?)));
        let kind = if faulty.is_some() {
            ct::DELETE
        } else if find(&[ct::LABELS]).is_some() {
            ct::NEW
        } else {
            return Ok(());
        };
        let update = message::subsystem_request(kind, entry.family, flag::ACK, 1, |writer| {
            writer.raw(ct::TUPLE_ORIG | NESTED, tuple);
            if kind == ct::NEW {
                writer.raw(ct::LABELS, &[0; 16]);
                writer.raw(ct::LABELS_MASK, &Label::MASK.to_ne_bytes());
            }
        });
        command(&mut updates, &update, libc::ENOENT)?;
        if let Some((flow, Fault::Reversed)) = faulty {
            again = true;
            command(
                &mut updates,
                &self::entry(flow.server, flow.client),
                libc::EEXIST,
            )?;
        }
        Ok(())
    })?;
    Ok(again)
}

/// Deletes the entries that have one of these addresses at either end, also behind NAT.
///
/// # Errors
/// If the kernel does not list or delete its entries.
pub fn forget(addresses: &BTreeSet<Ipv4Addr>) -> Result<(), NftError> {
    let question = Question {
        kind: ct::GET,
        family: family::IPV4,
        dump: true,
        what: "the list of connections",
        fill: &|_| {},
    };
    let mut deletions = Channel::open()?;
    Channel::open()?.ask_subsystem(ct::SUBSYSTEM, &question, |entry| {
        let find = |path: &[u16]| find(entry.attributes(), path);
        // The sources of both directions are the real ends, whatever NAT has changed.
        let is_listed = |tuple| {
            let source = find(&[tuple, ct::TUPLE_IP, ct::IP_V4[0]])
                .and_then(|it| <[u8; 4]>::try_from(it).ok());
            source.is_some_and(|octets| addresses.contains(&octets.into()))
        };
        let (None, Some(tuple)) = (find(&[ct::ZONE]), find(&[ct::TUPLE_ORIG])) else {
            return Ok(());
        };
        if !is_listed(ct::TUPLE_ORIG) && !is_listed(ct::TUPLE_REPLY) {
            return Ok(());
        }
        let deletion =
            message::subsystem_request(ct::DELETE, entry.family, flag::ACK, 1, |writer| {
                writer.raw(ct::TUPLE_ORIG | NESTED, tuple);
            });
        command(&mut deletions, &deletion, libc::ENOENT)
    })?;
    Ok(())
}

fn command(channel: &mut Channel, request: &[u8], ignored: i32) -> Result<(), NftError> {
    match channel.command(request) {
        Err(NftError::Io(error)) if error.raw_os_error() == Some(ignored) => Ok(()),
        result => result,
    }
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
