//! The name server's UDP and TCP sockets.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use super::responder::Responder;
use super::zone::{MAX_UDP_BYTES, Transport};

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
    let mut buffer = [0; MAX_UDP_BYTES as usize];
    loop {
        let Ok((length, source)) = socket.recv_from(&mut buffer).await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        if let Some(response) = responder.respond_over_udp(&buffer[..length], source.ip()) {
            // A resolver repeats a query whose response is lost.
            let _ = socket.send_to(&response, source).await;
        }
    }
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
