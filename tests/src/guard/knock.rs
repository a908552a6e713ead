//! Finds out whether a port responds, without relying on a timeout alone.
//!
//! On veth devices, a packet and all that it causes are processed by the sender's CPU, first in, first out. So after the probe,
//! datagrams go through loopback from the same CPU, one after the other, and each arrives behind one more hop. After the last
//! one, a response that has not arrived is not on its way, however long the machine has stalled.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::Result;
use nix::libc::EINPROGRESS;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, Socket, Type};

use crate::guard::isolation::matrix::Pin;
use crate::hosts::namespace::Namespace;
use crate::wait::PATIENCE;

/// More than the hops there and back through a gateway, with neighbour discovery on each link.
const HOPS: usize = 32;

/// Extra time for what the kernel does by timer.
const LINGER: Duration = Duration::from_millis(400);

/// What came back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// A connection, or a datagram.
    Accepted,
    /// A reset or an ICMP error.
    Refused,
    /// Nothing.
    Silence,
}

/// Sends one SYN ([`Type::STREAM`]) or one datagram ([`Type::DGRAM`]).
///
/// # Panics
/// If sockets cannot be made in the namespace.
#[must_use]
pub fn send(from: &Namespace, to: SocketAddr, kind: Type) -> Response {
    from.run(|| response(to, kind, LINGER))
        .expect("a namespace has sockets and loopback")
}

/// Whether a TCP connection attempt goes unaccepted.
#[must_use]
pub fn is_shut(from: &Namespace, to: SocketAddr) -> bool {
    send(from, to, Type::STREAM) != Response::Accepted
}

/// The TCP ports, of all 65,535, that accept or refuse a connection.
///
/// # Errors
/// If sockets cannot be made in the namespace.
pub fn scan(from: &Namespace, to: IpAddr) -> Result<Vec<u16>> {
    /// Below the usual limit of open files.
    const BATCH: usize = 500;
    // Resolves the neighbour, whose queue would not hold a batch.
    let _ = send(from, SocketAddr::new(to, 1), Type::STREAM);
    from.run(|| {
        let _pin = Pin::here()?;
        let mut responding = Vec::new();
        for batch in Vec::from_iter(1..=u16::MAX).chunks(BATCH) {
            let mut sockets = Vec::new();
            for port in batch {
                let to = SocketAddr::new(to, *port);
                let socket =
                    Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
                // A socket that failed at once is writable too.
                let _ = socket.connect(&to.into());
                sockets.push(socket);
            }
            wait_for_responses()?;
            let mut polled = Vec::from_iter(
                sockets
                    .iter()
                    .map(|it| PollFd::new(it.as_fd(), PollFlags::POLLOUT)),
            );
            poll(&mut polled, PollTimeout::ZERO)?;
            responding.extend(
                batch
                    .iter()
                    .zip(&polled)
                    .filter(|(_, it)| it.any() != Some(false))
                    .map(|(port, _)| port),
            );
        }
        Ok(responding)
    })
}

fn wait_for_responses() -> Result<()> {
    let sentinel = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sentinel.connect(sentinel.local_addr()?)?;
    sentinel.set_read_timeout(Some(PATIENCE))?;
    for _ in 0..HOPS {
        sentinel.send(&[0])?;
        sentinel.recv(&mut [0])?;
    }
    Ok(())
}

fn response(to: SocketAddr, kind: Type, linger: Duration) -> Result<Response> {
    let _pin = Pin::here()?;
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(EINPROGRESS) => return Ok(Response::Refused),
        _ => {}
    }
    let awaited = if kind == Type::DGRAM {
        socket.send(b"?")?;
        PollFlags::POLLIN
    } else {
        PollFlags::POLLOUT
    };
    wait_for_responses()?;
    let mut polled = [PollFd::new(socket.as_fd(), awaited)];
    if poll(&mut polled, PollTimeout::try_from(linger)?)? == 0 {
        return Ok(Response::Silence);
    }
    Ok(match socket.take_error()? {
        Some(_) => Response::Refused,
        None => Response::Accepted,
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::hosts::namespace::Network;

    #[test]
    fn responses_are_seen_without_any_waiting() {
        let mut network = Network::new().unwrap();
        let [client, server] = ["client", "server"].map(|it| network.host(it).unwrap());
        for address in [server.v4, server.v6] {
            let to = SocketAddr::new(address, 4000);
            let knock = |kind| {
                client
                    .namespace
                    .run(|| response(to, kind, Duration::ZERO))
                    .unwrap()
            };
            assert_eq!(
                [Type::STREAM, Type::DGRAM].map(knock),
                [Response::Refused; 2],
                "{to}"
            );
            let _listener = server.namespace.run(|| TcpListener::bind(to)).unwrap();
            for _ in 0..50 {
                assert_eq!(knock(Type::STREAM), Response::Accepted, "{to}");
            }
        }
    }
}
