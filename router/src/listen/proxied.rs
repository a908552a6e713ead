//! Reads the PROXY protocol header of a connection from a load balancer.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::SystemTime;

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::net::TcpStream;

use crate::observe::access_log::{Record, RequestLine};
use crate::observe::metrics::ClientProtocol;
use crate::timers::Timer;
use crate::wire::proxy_protocol::{InvalidProxyHeader, MAX_NEEDED, ProxiedAddresses, parse};
use crate::worker::{ClientSocket, Worker};

/// The connection is to be closed.
pub(super) struct NoHeader(Option<InvalidProxyHeader>);

/// The addresses that `peer` names, if it is a balancer and names any. Reads the header and no more.
pub(super) async fn read(
    tcp: &mut ClientSocket,
    peer: SocketAddr,
    worker: &Worker,
    timer: &Timer,
) -> Result<Option<ProxiedAddresses>, NoHeader> {
    drop(worker.snapshot());
    let settings = worker.settings();
    if !settings
        .proxy_protocol
        .iter()
        .any(|range| range.contains(peer.ip()))
    {
        return Ok(None);
    }
    timer.set(settings.timeouts.handshake);
    // Boxed, so that connections without a header do not pay for its buffer.
    let result = tokio::select! {
        biased;
        result = Box::pin(read_header(tcp, |it, cx, buf| it.tcp().poll_peek(cx, buf))) => result,
        () = timer.expired() => Err(NoHeader(None)),
    };
    timer.clear();
    // A connection that just ends is a TCP health check.
    if let Err(NoHeader(Some(invalid))) = result {
        worker.metrics.refusals.increment(invalid.reason());
        if settings.access_log {
            let line = RequestLine::default();
            let mut record =
                Record::new(SystemTime::now(), peer, ClientProtocol::Http1, None, line);
            record.reason = Some(invalid.reason());
            worker
                .log
                .borrow_mut()
                .push(record, worker.pools.anonymous());
        }
    }
    result
}

/// Discards the header of a health check, if it has one. Some balancers send it to every port.
pub(crate) async fn skip_header(mut tcp: TcpStream) -> Option<TcpStream> {
    let mut start = [0; 6];
    let seen = tcp.peek(&mut start).await.ok()?;
    if [b"PROXY ", b"\r\n\r\n\0\r"]
        .iter()
        .any(|it| it.starts_with(&start[..seen]))
    {
        read_header(&mut tcp, TcpStream::poll_peek).await.ok()?;
    }
    Some(tcp)
}

async fn read_header<S: AsyncRead + Unpin>(
    tcp: &mut S,
    peek: impl Fn(&S, &mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<usize>>,
) -> Result<Option<ProxiedAddresses>, NoHeader> {
    let closed = |_| NoHeader(None);
    let mut buffer = [0; MAX_NEEDED];
    let mut taken = 0;
    loop {
        let seen = taken
            + poll_fn(|cx| peek(tcp, cx, &mut ReadBuf::new(&mut buffer[taken..])))
                .await
                .map_err(closed)?;
        if seen == taken {
            return Err(NoHeader(None));
        }
        let Some(header) = parse(&buffer[..seen]).map_err(|invalid| NoHeader(Some(invalid)))?
        else {
            // All of it is header. Left in the socket, it would make the next peek return at once.
            tcp.read_exact(&mut buffer[taken..seen])
                .await
                .map_err(closed)?;
            taken = seen;
            continue;
        };
        while taken < header.bytes {
            let next = (header.bytes - taken).min(buffer.len());
            taken += tcp.read_exact(&mut buffer[..next]).await.map_err(closed)?;
        }
        return Ok(header.addresses);
    }
}
