//! Prepares listening sockets to be closed without a reset.
//!
//! Closing a listener resets the connections in its accept queue, and those whose TCP handshake is in progress. Their
//! clients are already connected, so they report an error and try no other address. A stopping router therefore first drops
//! every new SYN, and keeps accepting until no connection is pending. A client whose SYN was dropped repeats it after a
//! second. It is then refused, or reaches the next process.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use nix::libc::{BPF_ABS, BPF_B, BPF_JMP, BPF_JSET, BPF_K, BPF_LD, BPF_RET};
use socket2::{SockFilter, SockRef};

/// A port scanner never completes its handshake. This ends before a dropped SYN is repeated (RFC 6298, section 2.1).
const MAX_WAIT: Duration = Duration::from_millis(900);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u32 = 0x02;
/// A socket filter sees a segment from its TCP header on, and returns the number of bytes to keep.
const DROP_SYN: [SockFilter; 4] = [
    SockFilter::new((BPF_LD | BPF_B | BPF_ABS) as u16, 0, 0, TCP_FLAGS_OFFSET),
    SockFilter::new((BPF_JMP | BPF_JSET | BPF_K) as u16, 0, 1, SYN),
    SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, 0),
    SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, u32::MAX),
];

/// The states of a socket in `/proc/net/tcp`.
const SYN_RECEIVED: &str = "03";
const LISTEN: &str = "0A";

/// Keeps a listener from starting new handshakes. This also affects any other process that has the socket.
pub(super) fn drop_new_handshakes(listener: &TcpListener) -> io::Result<()> {
    SockRef::from(listener).attach_filter(&DROP_SYN)
}

/// Reverses [`drop_new_handshakes`].
pub(super) fn allow_new_handshakes(listener: &TcpListener) {
    // This fails if the socket has no filter.
    let _ = SockRef::from(listener).detach_filter();
}

/// Blocks until the connections that are now pending on these ports have been accepted, or for [`MAX_WAIT`]. Later ones belong
/// to another process that shares a port.
pub(super) fn wait_until_accepted(ports: &BTreeSet<u16>) {
    let deadline = Instant::now() + MAX_WAIT;
    let mut pending = pending_sockets(ports, deadline);
    while !pending.is_empty() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
        pending = &pending & &pending_sockets(ports, deadline);
    }
}

/// A handshake in progress, or a listener whose accept queue is not empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PendingSocket {
    port: u16,
    /// The remote address, in the notation of `/proc/net/tcp`.
    peer: String,
}

/// A busy host's tables are long, so the search ends at the deadline. A host without IPv6 lacks the second table.
fn pending_sockets(ports: &BTreeSet<u16>, deadline: Instant) -> BTreeSet<PendingSocket> {
    ["/proc/self/net/tcp", "/proc/self/net/tcp6"]
        .into_iter()
        .flat_map(File::open)
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
        .take_while(|_| Instant::now() < deadline)
        .filter_map(|row| parse_if_pending(&row))
        .filter(|socket| ports.contains(&socket.port))
        .collect()
}

fn parse_if_pending(row: &str) -> Option<PendingSocket> {
    let mut columns = row.split_whitespace();
    let (_, port) = columns.nth(1)?.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let peer = columns.next()?;
    let state = columns.next()?;
    let (_, queued) = columns.next()?.split_once(':')?;
    let queued = u32::from_str_radix(queued, 16).ok()?;
    let is_pending = state == SYN_RECEIVED || (state == LISTEN && queued > 0);
    is_pending.then(|| PendingSocket {
        port,
        peer: peer.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use socket2::{Domain, Socket, Type};

    use super::*;

    const SHORT: Duration = Duration::from_millis(50);

    #[test]
    fn a_connection_is_pending_from_its_syn_until_it_is_accepted() {
        for host in ["127.0.0.1", "::1"] {
            let listener = TcpListener::bind((host, 0)).unwrap();
            let address = listener.local_addr().unwrap();
            let deadline = Instant::now() + Duration::from_secs(30);
            // The kernel may skip a row while other sockets come and go.
            let wait_for = |is_pending| {
                while pending_sockets(&[address.port()].into(), deadline).is_empty() == is_pending
                    && Instant::now() < deadline
                {}
                assert!(Instant::now() < deadline, "{host}: {is_pending}");
            };

            let _queued = TcpStream::connect(address).unwrap();
            wait_for(true);
            let _accepted = listener.accept().unwrap();
            wait_for(false);

            // This client never sees the SYN-ACK.
            let half_open = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
            half_open.attach_filter(&DROP_SYN).unwrap();
            half_open
                .connect_timeout(&address.into(), SHORT)
                .unwrap_err();
            wait_for(true);
            wait_until_accepted(&[address.port()].into());
        }
    }

    #[test]
    fn a_new_client_gets_no_response_until_handshakes_are_allowed_again() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        drop_new_handshakes(&listener).unwrap();
        let error = TcpStream::connect_timeout(&address, SHORT).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        allow_new_handshakes(&listener);
        TcpStream::connect(address).unwrap();
    }
}
