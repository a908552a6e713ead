//! Sends each packet to the socket that has its connection, whatever its source address.
//!
//! The sockets of an address form one SO_REUSEPORT group, numbered in the order in which they were bound. A connection ID starts
//! with its socket's number, and a classic BPF program on the group reads it. Different versions share a group during an upgrade,
//! so the layout must not change.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use nix::libc::{
    self, BPF_ABS, BPF_ALU, BPF_B, BPF_H, BPF_JA, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_MOD,
    BPF_RET, BPF_W, sock_filter,
};
use nix::sys::socket::{setsockopt, sockopt};
use quinn_proto::{ConnectionId, ConnectionIdGenerator};

use super::reset::ResetSecrets;

/// The socket's number, [`MARK`], the number of the secret behind its reset token, and seven random bytes.
const ID_BYTES: usize = 12;
/// Tells the router's IDs from the random ones with which clients begin.
const MARK: u16 = 0x6768;

/// Issues the connection IDs of the socket with this number.
pub(super) struct Ids {
    pub(super) socket_number: u16,
    pub(super) reset_secrets: Arc<dyn ResetSecrets>,
}

pub(super) fn secret_number(connection_id: &[u8]) -> u8 {
    connection_id.get(4).copied().unwrap_or(0)
}

impl ConnectionIdGenerator for Ids {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; ID_BYTES];
        id[..2].copy_from_slice(&self.socket_number.to_be_bytes());
        id[2..4].copy_from_slice(&MARK.to_be_bytes());
        id[4] = self.reset_secrets.current_number();
        aws_lc_rs::rand::fill(&mut id[5..]).expect("AWS-LC aborts without random numbers");
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Spreads the new connections of `socket`'s group over the sockets with these numbers. The others keep their connections.
/// Nobody reads the `orphaned` sockets, so their packets go to an accepting one, which responds with a stateless reset.
pub(crate) fn attach(socket: &UdpSocket, accepting: &[u16], orphaned: &[u16]) -> io::Result<()> {
    let mut filter = program(accepting, orphaned);
    let program = libc::sock_fprog {
        len: filter.len().try_into().map_err(io::Error::other)?,
        filter: filter.as_mut_ptr(),
    };
    Ok(setsockopt(socket, sockopt::AttachReusePortCbpf, &program)?)
}

/// Offsets are those of RFC 8999, section 5.
fn program(accepting: &[u16], orphaned: &[u16]) -> Vec<sock_filter> {
    const ACCUMULATOR: u32 = 0x10;
    let jump = |code: u32, k: u32, jt, jf| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let step = |code, k| jump(code, k, 0, 0);
    let load = |size, offset| step(BPF_LD | BPF_ABS | size, offset);
    let skip_unless = |value, count| jump(BPF_JMP | BPF_JEQ, value, 0, count);
    let mut short_header = vec![load(BPF_H, 1)];
    for (orphan, heir) in orphaned.iter().zip(accepting.iter().cycle()) {
        short_header.extend([
            skip_unless((*orphan).into(), 1),
            step(BPF_RET, (*heir).into()),
        ]);
    }
    short_header.push(step(BPF_RET | ACCUMULATOR, 0));
    let mut program = vec![
        load(BPF_B, 0),
        // A conditional jump can skip only 255 instructions.
        jump(BPF_JMP | BPF_JSET, 0x80, 0, 1),
        step(BPF_JMP | BPF_JA, short_header.len() as u32),
    ];
    program.extend(short_header);
    program.extend([
        // A long header with one of our IDs.
        load(BPF_B, 5),
        skip_unless(ID_BYTES as u32, 4),
        load(BPF_H, 8),
        skip_unless(MARK.into(), 2),
        load(BPF_H, 6),
        step(BPF_RET | ACCUMULATOR, 0),
        // A client's own ID is the same in all of its first packets.
        load(BPF_W, 6),
        step(BPF_ALU | BPF_MOD, accepting.len() as u32),
    ]);
    for (place, number) in (0..).zip(accepting) {
        program.extend([skip_unless(place, 1), step(BPF_RET, (*number).into())]);
    }
    program.push(step(BPF_RET, 0));
    program
}
