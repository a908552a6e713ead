//! The name server's UDP and TCP sockets.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::Duration;

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::responder::Responder;
use super::zone::{MAX_UDP_BYTES, Transport};

/// Datagrams in one system call.
const BATCH: usize = 32;
/// For one query and its response. RFC 7766, section 6.2.3, recommends an idle timeout of a few seconds.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// For each listen address. A new connection beyond it replaces the oldest one of the source that has most.
const MAX_CONNECTIONS: usize = 128;
/// After an error such as a lack of file descriptors, which would repeat at once.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Must be called in a runtime.
pub(super) fn bind(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let open = |kind| {
        let socket = Socket::new(Domain::for_address(address), kind, None)?;
        // The new process of an upgrade binds beside the old one.
        socket.set_reuse_port(true)?;
        socket.set_reuse_address(kind == Type::STREAM)?;
        // The address may be a virtual one, or may not be configured yet at boot.
        match address {
            SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
            SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        io::Result::Ok(socket)
    };
    let (udp, tcp) = (open(Type::DGRAM)?, open(Type::STREAM)?);
    tcp.listen(1024)?;
    Ok((
        UdpSocket::from_std(udp.into())?,
        TcpListener::from_std(tcp.into())?,
    ))
}

pub(super) async fn serve_udp(socket: UdpSocket, responder: Rc<Responder>) -> Infallible {
    let mut batch = Batch::new();
    loop {
        // Unlike `readable`, this lets the thread's other tasks run during a flood.
        let served = match poll_fn(|cx| socket.poll_recv_ready(cx)).await {
            Ok(()) => socket.try_io(Interest::READABLE, || batch.serve(&socket, &responder)),
            Err(error) => Err(error),
        };
        if served.is_err_and(|it| it.kind() != io::ErrorKind::WouldBlock) {
            sleep(ERROR_PAUSE).await;
        }
    }
}

/// Room for the datagrams of one system call.
struct Batch {
    queries: Box<[[u8; MAX_UDP_BYTES as usize]; BATCH]>,
    received: MultiHeaders<SockaddrStorage>,
    sent: MultiHeaders<SockaddrStorage>,
    responses: Vec<Vec<u8>>,
    clients: Vec<Option<SockaddrStorage>>,
}

impl Batch {
    fn new() -> Self {
        Self {
            queries: Box::new([[0; _]; _]),
            received: MultiHeaders::preallocate(BATCH, None),
            sent: MultiHeaders::preallocate(BATCH, None),
            responses: Vec::new(),
            clients: Vec::new(),
        }
    }

    /// Answers the waiting queries. `WouldBlock` means that no more are waiting.
    fn serve(&mut self, socket: &UdpSocket, responder: &Responder) -> io::Result<()> {
        let (socket, flags) = (socket.as_raw_fd(), MsgFlags::empty());
        let mut buffers = self.queries.each_mut().map(|it| [IoSliceMut::new(it)]);
        let mut count = 0;
        self.responses.clear();
        self.clients.clear();
        for datagram in recvmmsg(socket, &mut self.received, &mut buffers, flags, None)? {
            count += 1;
            let query = datagram.iovs().next().unwrap_or_default();
            let source = datagram.address.as_ref().and_then(ip_of);
            if let Some(response) = source.and_then(|it| responder.respond_over_udp(query, it)) {
                self.responses.push(response);
                self.clients.push(datagram.address);
            }
        }
        let slices = Vec::from_iter(self.responses.iter().map(|it| [IoSlice::new(it)]));
        let mut done = 0;
        while done < slices.len() {
            let (slices, clients) = (&slices[done..], &self.clients[done..]);
            let sent = sendmmsg(socket, &mut self.sent, slices, clients, [], flags);
            // The call stops at a response that cannot be sent. That one is dropped, and its resolver repeats the query.
            done += sent.map_or(1, Iterator::count);
        }
        // A short batch has emptied the socket, so another system call is not needed to learn that.
        match count {
            BATCH => Ok(()),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|it| it.ip().into());
    v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

pub(super) async fn serve_tcp(listener: TcpListener, responder: Rc<Responder>) -> Infallible {
    let mut open = VecDeque::<(IpAddr, JoinHandle<()>)>::new();
    loop {
        let Ok((stream, source)) = listener.accept().await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        open.retain(|(_, task)| !task.is_finished());
        if open.len() >= MAX_CONNECTIONS {
            let count = |index: &usize| open.iter().filter(|it| it.0 == open[*index].0).count();
            // Of equal elements, `max_by_key` returns the last.
            let oldest = (0..open.len()).rev().max_by_key(count);
            if let Some((_, task)) = oldest.and_then(|index| open.remove(index)) {
                task.abort();
            }
        }
        let task = spawn_local(serve_connection(stream, Rc::clone(&responder)));
        open.push_back((source.ip(), task));
    }
}

async fn serve_connection(mut stream: TcpStream, responder: Rc<Responder>) {
    let _ = stream.set_nodelay(true);
    while let Ok(Some(())) = timeout(TCP_TIMEOUT, exchange(&mut stream, &responder)).await {}
}

/// Answers one query. `None` ends the connection.
async fn exchange(stream: &mut TcpStream, responder: &Responder) -> Option<()> {
    let length = stream
        .read_u16()
        .await
        .ok()
        .filter(|it| *it <= MAX_UDP_BYTES)?;
    let mut query = vec![0; length.into()];
    stream.read_exact(&mut query).await.ok()?;
    let response = responder.respond(&query, Transport::Tcp)?;
    let length = u16::try_from(response.len()).ok()?.to_be_bytes();
    stream
        .write_all(&[&length[..], &response].concat())
        .await
        .ok()
}
