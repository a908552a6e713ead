//! Passthrough: a client's connection is relayed to an endpoint unchanged.
//!
//! For limits, endpoint selection, metrics and the access log, one connection counts as one request.

mod relay;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use config::router::Timeouts;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::relay::relay;
use super::attempts::Attempts;
use super::failure::Failure;
use super::log::Transaction;
use super::policy::{self, RequestSettings};
use super::respond::Answer;
use super::transfer::Transfer;
use super::verdict::verdict;
use crate::observe::metrics::ClientProtocol;
use crate::route::RouteTarget;
use crate::timers::Timer;
use crate::upstream::{Admitted, Reuse, Stream};
use crate::wire::http1::head::Framing;
use crate::wire::postgres;
use crate::wire::proxy_protocol::{self, ProxiedAddresses};
use crate::worker::{ClientSocket, Worker};

/// Fatal alerts, each a record of its own (RFC 8446, section 6).
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
const INTERNAL_ERROR: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];

/// The status of a connection that reached an endpoint, as in NGINX's stream log.
const RELAYED: u16 = 200;

/// A client of a passthrough route.
pub(crate) struct Passing {
    pub(crate) tcp: ClientSocket,
    pub(crate) peer: SocketAddr,
    /// The address that the client connected to, if a load balancer named one.
    pub(crate) local: Option<SocketAddr>,
    /// The server name in the ClientHello, or the port's rule.
    pub(crate) name: Box<str>,
    /// Everything that was read from the client so far.
    pub(crate) hello: Vec<u8>,
    pub(crate) start: Start,
}

/// How a connection began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// With a ClientHello, on the HTTPS port.
    Tls,
    /// On the PostgreSQL listener. If it began with an SSLRequest, the endpoint must get one too.
    Postgres { requests_tls: bool },
    /// On a TCP port. Nothing was read, and either side may speak first.
    Port,
}

/// Relays the connection until both sides have closed it, or it is idle for too long. A draining worker waits for it
/// until the drain deadline: the router cannot see where a request ends.
pub(crate) async fn serve(mut client: Passing, target: Arc<RouteTarget>, worker: Rc<Worker>) {
    let settings = worker.settings();
    let mut log = Transaction::begin(ClientProtocol::Passthrough);
    if settings.access_log {
        log.passed(client.peer, &client.name);
    }
    let gate = log.routed(&target, &client.name, &client.tcp, &worker);
    let admitted = policy::admit(&gate, settings, &target, client.peer.ip(), Framing::None);
    let timeouts = match client.start {
        Start::Tls => None,
        _ => Some(Box::new(
            target
                .policy
                .timeouts(&worker.settings().timeouts.for_tcp()),
        )),
    };
    drop(target);
    let result = match admitted {
        Ok((admitted, settings)) => {
            let timeouts = timeouts.as_deref().unwrap_or(settings.timeouts());
            forward(
                &mut client,
                &admitted,
                (&worker, &settings, timeouts),
                &mut log,
            )
            .await
        }
        Err(answer) => Err(answer),
    };
    if let Err(answer) = result {
        let alert = match answer.status {
            403 => ACCESS_DENIED,
            _ => INTERNAL_ERROR,
        };
        let sent = match client.start {
            Start::Port => 0,
            // Nothing was sent before, so the socket has room.
            _ => client.tcp.tcp().try_write(&alert).unwrap_or(0),
        };
        log.answered(&worker, answer, sent);
    }
    client.tcp.count_sent(log.response_bytes);
    log.end(&worker);
}

async fn forward(
    client: &mut Passing,
    admitted: &Admitted,
    (worker, settings, timeouts): (&Worker, &RequestSettings, &Timeouts),
    log: &mut Transaction,
) -> Result<(), Answer> {
    let upstream = admitted.upstream();
    let hello = std::mem::take(&mut client.hello);
    let hello_bytes = hello.len() as u64;
    let (mut opening, hello) = match client.start {
        Start::Postgres { requests_tls: true } => (postgres::SSL_REQUEST.to_vec(), Some(hello)),
        _ => (hello, None),
    };
    if upstream.protocol.sends_proxy_header() {
        let local = client.local.or_else(|| client.tcp.tcp().local_addr().ok());
        let addresses = ProxiedAddresses {
            source: client.peer,
            destination: local.ok_or(Failure::ClientGone.answer())?,
        };
        opening.splice(..0, proxy_protocol::write(Some(addresses)));
    }
    let (timer, _serving) = (client.tcp.timer(), client.tcp.serving());
    let mut transfer = Transfer::new(&timer, admitted.gate(), settings.timeouts.connect);
    if admitted.gate().is_crowded(true, settings) {
        Box::pin(admitted.gate().wait_for_room(true, settings)).await?;
    }
    transfer.start();
    if let Some(delay) = settings.delay(admitted.gate()) {
        delay.await;
    }
    let mut attempts = Attempts::default();
    let (mut lease, reply) = loop {
        // Boxed: an open connection does not need the room.
        let mut lease =
            Box::pin(attempts.lease(&worker.pools, admitted.gate(), settings, Reuse::Never))
                .await?;
        log.attempted(worker, lease.address(), false);
        timer.set(settings.timeouts().handshake);
        let awaits_reply = client.start != Start::Port;
        let mut reply = open(&mut lease.stream, &opening, awaits_reply, &timer).await;
        if let (Some(hello), Ok(response)) = (&hello, &reply) {
            // Any client can name a route that is not a database, so this does not count against the endpoint.
            if *response != [postgres::ACCEPTED] {
                return Err(Answer::new(502, "upstream-not-postgres-tls"));
            }
            reply = open(&mut lease.stream, hello, true, &timer).await;
        }
        // The client's bytes may be why the endpoint closed, so that counts only in a series.
        let status = reply.is_ok().then_some(RELAYED);
        let verdict = verdict(status, reply.as_ref().err(), true, || log.age());
        let pools = &worker.pools;
        // For the same reason, a PostgreSQL client's failure says nothing about the endpoint.
        if reply.is_ok() || hello.is_none() {
            pools.report(upstream, &lease.active, log.host, verdict, settings);
        }
        match reply {
            Ok(reply) => break (lease, reply),
            // Until the endpoint has replied, the client cannot tell which one got its ClientHello.
            Err(failure) if attempts.again(pools, settings, &lease.endpoint, &failure, true) => {
                log.retried(worker);
            }
            Err(failure) => return Err(failure.answer()),
        }
    };
    drop((opening, hello));
    worker.metrics.passthrough_open.increment();
    log.responded(RELAYED);
    log.transferred(worker, hello_bytes, 0);
    let count = |up, down, tcp: &_| {
        log.transferred(worker, up, down);
        let account = &admitted.gate().account;
        lease.receive_buffer.received(down as usize, tcp, account);
    };
    let ended = relay(
        &client.tcp,
        &mut lease.stream,
        reply,
        &mut transfer,
        timeouts,
        count,
    )
    .await;
    worker.metrics.passthrough_open.decrement();
    if let Err(failure @ Failure::Reclaimed) = ended {
        log.failed(&failure);
    }
    Ok(())
}

/// Sends the beginning of the connection, and returns the first bytes of the endpoint's reply if it `awaits_reply`.
async fn open(
    endpoint: &mut Stream,
    opening: &[u8],
    awaits_reply: bool,
    timer: &Timer,
) -> Result<Vec<u8>, Failure> {
    let exchange = async {
        endpoint.write_all(opening).await?;
        endpoint.flush().await?;
        if !awaits_reply {
            return Ok(Vec::new());
        }
        let mut reply = Vec::with_capacity(relay::COPY_BYTES);
        match endpoint.read_buf(&mut reply).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(reply),
        }
    };
    tokio::select! {
        biased;
        reply = exchange => reply.map_err(|error| Failure::of_upstream(&error)),
        () = timer.expired() => Err(Failure::UpstreamStalled),
    }
}
