//! Shows that a connection attempt is not accepted, without relying on a timeout alone.
//!
//! On veth devices, a packet and all that it causes are processed by the sender's CPU, first in, first out. So after the SYN,
//! datagrams go through loopback from the same CPU, one after the other, and each arrives behind one more hop. After the last
//! one, a SYN-ACK that has not arrived is not on its way, however long the machine has stalled.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::Result;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, Socket, Type};

use crate::guard::isolation::matrix::Pin;
use crate::hosts::namespace::Namespace;
use crate::wait::PATIENCE;

/// More than the hops there and back through a gateway, with neighbour discovery on each link.
const HOPS: usize = 32;

/// Extra time for what the kernel does by timer.
const LINGER: Duration = Duration::from_millis(400);

/// Sends one SYN, and says whether it went unaccepted.
///
/// # Panics
/// If sockets cannot be made in the namespace.
#[must_use]
pub fn is_shut(from: &Namespace, to: SocketAddr) -> bool {
    !from
        .run(|| is_accepted(to, LINGER))
        .expect("a namespace has sockets and loopback")
}

fn is_accepted(to: SocketAddr, linger: Duration) -> Result<bool> {
    let _pin = Pin::here()?;
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    // In progress, or failed: `peer_addr` tells below.
    let _ = socket.connect(&to.into());
    let sentinel = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sentinel.connect(sentinel.local_addr()?)?;
    sentinel.set_read_timeout(Some(PATIENCE))?;
    for _ in 0..HOPS {
        sentinel.send(&[0])?;
        sentinel.recv(&mut [0])?;
    }
    let mut writable = [PollFd::new(socket.as_fd(), PollFlags::POLLOUT)];
    poll(&mut writable, PollTimeout::try_from(linger)?)?;
    Ok(socket.peer_addr().is_ok())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::hosts::namespace::Network;

    #[test]
    fn an_open_port_is_seen_without_any_waiting() {
        let mut network = Network::new().unwrap();
        let [client, server] = ["client", "server"].map(|it| network.host(it).unwrap());
        for address in [server.v4, server.v6] {
            let to = SocketAddr::new(address, 4000);
            assert!(is_shut(&client.namespace, to), "nobody listens yet");
            let _listener = server.namespace.run(|| TcpListener::bind(to)).unwrap();
            for _ in 0..50 {
                let knock = || is_accepted(to, Duration::ZERO).unwrap();
                assert!(client.namespace.run(knock), "{to}");
            }
        }
    }
}
