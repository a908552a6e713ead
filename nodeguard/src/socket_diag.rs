//! Resets TCP connections of this network namespace, as `ss --kill` does. See sock_diag(7).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use netlink_sys::{Socket, SocketAddr};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// Every state in which a socket can still exchange data or complete a handshake: `ESTABLISHED`, `SYN_RECV`, `FIN_WAIT1`,
/// `FIN_WAIT2` and `CLOSE_WAIT`.
const OPEN_STATES: u32 = 1 << 1 | 1 << 3 | 1 << 4 | 1 << 5 | 1 << 8;
/// The size of `struct nlmsghdr` and `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;

/// A socket, as `struct inet_diag_sockid` names it. That includes the socket's cookie: without it, the kernel would destroy the
/// listener in place of a connection that has just closed.
#[derive(Clone, Copy)]
struct SocketId {
    family: u8,
    bytes: [u8; 48],
}

impl SocketId {
    /// Reads the start of a `struct inet_diag_msg`.
    fn of(message: &[u8]) -> Option<Self> {
        Some(Self {
            family: *message.first()?,
            bytes: *message.get(4..)?.first_chunk()?,
        })
    }

    fn local_port(&self) -> u16 {
        u16::from_be_bytes([self.bytes[0], self.bytes[1]])
    }

    fn remote_address(&self) -> IpAddr {
        let byte = |index: usize| self.bytes[20 + index];
        match self.family {
            AF_INET => Ipv4Addr::from(std::array::from_fn::<u8, 4, _>(byte)).into(),
            _ => Ipv6Addr::from(std::array::from_fn::<u8, 16, _>(byte)).to_canonical(),
        }
    }
}

/// Resets the connections that `is_unwanted` selects by remote address and local port, and returns their number.
///
/// # Errors
/// Without `CAP_NET_ADMIN`, or if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn reset_connections(is_unwanted: impl Fn(IpAddr, u16) -> bool) -> io::Result<usize> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let mut unwanted = Vec::new();
    for family in [AF_INET, AF_INET6] {
        let any = SocketId {
            family,
            bytes: [0; _],
        };
        request(&socket, SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &any, |id| {
            if is_unwanted(id.remote_address(), id.local_port()) {
                unwanted.push(id);
            }
        })?;
    }
    let mut count = 0;
    for id in &unwanted {
        match request(&socket, SOCK_DESTROY, NLM_F_ACK, id, |_| {}) {
            Ok(()) => count += 1,
            // It has closed meanwhile.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}

/// Sends one request, and passes each socket in the response to `each`.
fn request(
    socket: &Socket,
    kind: u16,
    flags: u16,
    id: &SocketId,
    mut each: impl FnMut(SocketId),
) -> io::Result<()> {
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &(NLM_F_REQUEST | flags).to_ne_bytes(),
        // The sequence number and the sender's port.
        &[0; 8],
        &[id.family, IPPROTO_TCP, 0, 0],
        &OPEN_STATES.to_ne_bytes(),
        &id.bytes,
    ];
    socket.send(&request.concat(), 0)?;
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let message = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?;
            let payload = message.payload();
            if matches!(message.message_type(), NLMSG_DONE | NLMSG_ERROR) {
                return match payload
                    .first_chunk()
                    .map_or(0, |it| i32::from_ne_bytes(*it))
                {
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            each(SocketId::of(payload).ok_or(io::ErrorKind::InvalidData)?);
            let length = (message.length() as usize).next_multiple_of(4);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}
