//! Listening sockets: one per worker and address, so that workers share nothing (SO_REUSEPORT).

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpListener;

use super::overload::{Throttle, make_room};
use crate::observe::metrics::Listener;
use crate::worker::{ClientSocket, Worker};

/// Connections that the kernel keeps for us while we are busy. Its own limit (somaxconn) caps it.
const BACKLOG: i32 = 4096;
/// How long accepting pauses when the process is out of descriptors.
const PAUSE: Duration = Duration::from_millis(50);
/// How often an address is tried again that somebody else seems to claim at the same moment.
const ATTEMPTS: u32 = 10;

/// Who else may listen on an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Neighbours {
    /// Nobody.
    #[default]
    None,
    /// A router that this one is to take the place of.
    Predecessor,
}

/// Binds a socket for each of `count` workers; the kernel spreads connections over them.
///
/// SO_REUSEPORT by itself lets another router join unnoticed, and take every other connection. So
/// the first socket is bound without it, which the kernel grants to one listener, and is opened to
/// the others once it listens.
pub(crate) fn bind(
    address: SocketAddr,
    count: usize,
    neighbours: Neighbours,
) -> io::Result<Vec<StdListener>> {
    let mut sockets = Vec::with_capacity(count);
    if neighbours == Neighbours::None {
        let first = claim(address)?;
        first.set_reuse_port(true)?;
        sockets.push(first.into());
    }
    while sockets.len() < count {
        let socket = socket(address, true)?;
        socket.listen(BACKLOG)?;
        sockets.push(socket.into());
    }
    Ok(sockets)
}

/// A socket that listens alone.
fn claim(address: SocketAddr) -> io::Result<Socket> {
    let mut attempts = 0;
    loop {
        let claimed = socket(address, false).map_err(explain_taken)?;
        match claimed.listen(BACKLOG) {
            // Nobody listened a moment ago: two that begin at once may have refused one another.
            // Whoever tries again first gets it.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && attempts < ATTEMPTS => {
                attempts += 1;
                drop(claimed);
                let odd = RandomState::new().hash_one(attempts) % 20;
                std::thread::sleep(Duration::from_millis(odd));
            }
            Err(error) => return Err(explain_taken(error)),
            Ok(()) => return Ok(claimed),
        }
    }
}

/// A socket that is bound and does not listen yet.
fn socket(address: SocketAddr, shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    // After a restart, connections of the old process may still be in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    if address.is_ipv6() {
        // `[::]` and `0.0.0.0` are listed side by side; neither swallows the other.
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn explain_taken(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    let why = "another process is listening on it; if that is a router that you want to replace, use \
         `router run --take-over`";
    io::Error::new(io::ErrorKind::AddrInUse, why)
}

/// Turns on TCP keepalive for every connection that `listener` accepts: they inherit its options, which
/// saves four system calls for each. Three probes take as long as the silence before the first.
pub(crate) fn probe_clients(listener: &StdListener, after: Duration) -> io::Result<()> {
    let interval = (after / 3).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(after).with_interval(interval);
    SockRef::from(listener).set_tcp_keepalive(&keepalive.with_retries(3))
}

/// Selects BBR for every connection that `listener` accepts. CUBIC, the usual default, uses a small part of a line with random loss.
pub(crate) fn prefer_bbr(listener: &StdListener) {
    static WARNING: Once = Once::new();
    if let Err(error) = SockRef::from(listener).set_tcp_congestion(b"bbr") {
        WARNING.call_once(|| {
            tracing::warn!(%error, "cannot use BBR, so downloads on lossy lines are slower: run `modprobe tcp_bbr`, and then `router upgrade`");
        });
    }
}

/// Accepts until the future is dropped, and hands every connection to `handle`.
pub(crate) async fn serve<F>(
    listener: TcpListener,
    kind: Listener,
    worker: Rc<Worker>,
    handle: impl Fn(ClientSocket, SocketAddr, Rc<Worker>) -> F,
) where
    F: Future<Output = ()> + 'static,
{
    let (mut warnings, mut errors) = (Default::default(), Throttle::default());
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                if !make_room(&worker, &mut warnings).await {
                    continue;
                }
                let (socket, open) = worker.open_connection(Some(stream), kind);
                let served = handle(socket, peer, Rc::clone(&worker));
                tokio::task::spawn_local(async move {
                    served.await;
                    if open.socket.expects_input() || open.socket.is_behind() {
                        Box::pin(open.finish_sending()).await;
                    }
                });
            }
            Err(error) if is_of_one_connection(&error) => {}
            Err(error) => {
                worker.metrics.accept_errors.increment();
                if errors.is_due(&worker) {
                    tracing::error!(%error, "cannot accept connections; retrying");
                }
                // Most likely out of descriptors, and this frees one.
                worker.evict();
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Whether `accept` failed because of the connection, not because of us (accept(2), ERRORS).
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream as StdStream;
    use std::sync::Barrier;

    /// An address that nobody listens on, of this test's own.
    fn free(host: &str) -> SocketAddr {
        let listener = StdListener::bind((host, 0)).unwrap();
        listener.local_addr().unwrap()
    }

    #[test]
    fn workers_share_an_address_and_nobody_else_joins() {
        for (host, everywhere) in [("127.0.0.1", "0.0.0.0"), ("::1", "::")] {
            let address = free(host);
            let wildcard = SocketAddr::new(everywhere.parse().unwrap(), address.port());
            let workers = bind(address, 3, Neighbours::None).unwrap();
            assert_eq!(workers.len(), 3);
            for other in [address, wildcard] {
                let refused = bind(other, 1, Neighbours::None).unwrap_err();
                assert_eq!(refused.kind(), io::ErrorKind::AddrInUse, "{other}");
                assert!(refused.to_string().contains("--take-over"), "{refused}");
            }
            let successor = bind(address, 2, Neighbours::Predecessor).unwrap();
            assert!(bind(address, 1, Neighbours::None).is_err());
            drop(workers);
            assert!(bind(address, 1, Neighbours::None).is_err());
            drop(successor);
            bind(address, 1, Neighbours::None).unwrap();
        }
    }

    #[test]
    fn connections_that_outlive_their_listener_are_in_nobodys_way() {
        let address = free("127.0.0.1");
        let old = bind(address, 1, Neighbours::None).unwrap();
        let _client = StdStream::connect(address).unwrap();
        old[0].set_nonblocking(false).unwrap();
        let _draining = old[0].accept().unwrap();
        drop(old);
        bind(address, 2, Neighbours::None).unwrap();
    }

    #[test]
    fn of_those_that_start_at_once_one_gets_the_address() {
        for _ in 0..50 {
            let address = free("127.0.0.1");
            let start = Barrier::new(4);
            let claims: Vec<_> = std::thread::scope(|scope| {
                let claim = || {
                    start.wait();
                    bind(address, 2, Neighbours::None)
                };
                let threads: Vec<_> = (0..4).map(|_| scope.spawn(claim)).collect();
                threads.into_iter().map(|it| it.join().unwrap()).collect()
            });
            let won = claims.iter().filter(|claim| claim.is_ok()).count();
            assert_eq!(won, 1, "{claims:?}");
        }
    }
}
