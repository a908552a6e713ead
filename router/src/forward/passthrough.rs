//! Passthrough: a client's connection is relayed to an endpoint unchanged.
//!
//! For limits, endpoint selection, metrics and the access log, one connection counts as one request.

mod cancel;
mod delivery;
mod opening;
pub(crate) mod postgres_clients;
mod relay;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use config::router::Timeouts;

pub(crate) use self::cancel::CancelRequest;
use self::opening::Opened;
use self::relay::relay;
use super::admission::Admission;
use super::attempts::Attempts;
use super::failure::Failure;
use super::log::Transaction;
use super::policy::{self, RequestSettings};
use super::respond::Answer;
use super::transfer::Transfer;
use super::verdict::verdict;
use crate::observe::metrics::ClientProtocol;
use crate::route::RouteTarget;
use crate::upstream::{Admitted, Lease, Reuse, Upstream, Verdict};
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
    let result = match admitted {
        Ok((admitted, settings)) => {
            let admission = Admission::new(&target, client.peer.ip(), &worker);
            let session = Session {
                worker: &worker,
                target: &target,
                admitted: &admitted,
                settings: &settings,
                timeouts: timeouts.as_deref().unwrap_or(settings.timeouts()),
            };
            tokio::select! {
                biased;
                result = session.forward(&mut client, &mut log) => result,
                revoked = poll_fn(|cx| admission.poll_revoked(&worker, cx)) => {
                    log.failed(&revoked);
                    client.tcp.discard_on_close();
                    Ok(())
                }
            }
        }
        Err(answer) => Err(answer),
    };
    if let Err(answer) = result {
        let sent = client.refuse(answer);
        log.answered(&worker, answer, sent);
    }
    client.tcp.count_sent(log.response_bytes);
    log.end(&worker);
}

impl Passing {
    fn has_sent_application_data(&self) -> bool {
        match self.start {
            Start::Port => !self.hello.is_empty(),
            Start::Tls | Start::Postgres { .. } => opening::has_early_data(&self.hello),
        }
    }

    /// Tells a client that has received nothing yet that it is not relayed. Returns the bytes sent.
    fn refuse(&self, answer: Answer) -> usize {
        match self.start {
            Start::Port => {
                self.tcp.discard_on_close();
                return 0;
            }
            Start::Postgres { .. } => postgres_clients::note_refusal(self.peer.ip()),
            Start::Tls => {}
        }
        let alert = match answer.status {
            403 => ACCESS_DENIED,
            _ => INTERNAL_ERROR,
        };
        // Nothing was sent before, so the socket has room.
        self.tcp.tcp().try_write(&alert).unwrap_or(0)
    }
}

/// An admitted connection.
struct Session<'a> {
    worker: &'a Worker,
    target: &'a Arc<RouteTarget>,
    admitted: &'a Admitted,
    settings: &'a RequestSettings,
    /// The idle timeouts of its kind of connection.
    timeouts: &'a Timeouts,
}

/// Counts a relayed connection as open until dropped.
struct CountedOpen<'a>(&'a Worker);

impl Drop for CountedOpen<'_> {
    fn drop(&mut self) {
        self.0.metrics.passthrough_open.decrement();
    }
}

impl Session<'_> {
    /// An error means that the client has received nothing.
    async fn forward(&self, client: &mut Passing, log: &mut Transaction) -> Result<(), Answer> {
        let Self {
            worker, settings, ..
        } = *self;
        let gate = self.admitted.gate();
        let timer = client.tcp.timer();
        let _serving = client.tcp.serving();
        let mut transfer = Transfer::new(&timer, gate, settings.timeouts.connect);
        if gate.is_crowded(true, settings) {
            Box::pin(gate.wait_for_room(true, settings)).await?;
        }
        transfer.start();
        if let Some(delay) = settings.delay(gate) {
            delay.await;
        }
        worker.metrics.passthrough_open.increment();
        let _open = CountedOpen(worker);
        let may_be_silent = client.start == Start::Port;
        // Boxed: an open connection does not need the room.
        let opening = Box::pin(self.open(client, log));
        let (mut lease, reply) = if may_be_silent {
            Box::pin(transfer.while_starting(opening)).await?
        } else {
            opening.await?
        };
        let _listed = matches!(client.start, Start::Postgres { .. }).then(|| {
            postgres_clients::Session::list(
                client.peer.ip(),
                &client.name,
                self.target,
                &lease.endpoint.endpoint,
            )
        });
        log.responded(RELAYED);
        log.transferred(worker, std::mem::take(&mut client.hello).len() as u64, 0);
        if may_be_silent {
            transfer.expect_acknowledgement();
        }
        let count = |up, down, tcp: &_| {
            log.transferred(worker, up, down);
            lease
                .receive_buffer
                .received(down as usize, tcp, &gate.account);
        };
        let ended = relay(
            &client.tcp,
            &mut lease.stream,
            reply,
            &mut transfer,
            self.timeouts,
            count,
        )
        .await;
        if let Err(failure) = ended {
            log.failed(&failure);
            if failure == Failure::UpstreamLost {
                worker
                    .pools
                    .lost(&lease.endpoint, settings.timeouts.ejection);
            }
        }
        Ok(())
    }

    /// Finds an endpoint that takes the connection. Returns it with what it has sent so far.
    async fn open(
        &self,
        client: &mut Passing,
        log: &mut Transaction,
    ) -> Result<(Lease, Vec<u8>), Answer> {
        let Self {
            worker, settings, ..
        } = *self;
        let pools = &worker.pools;
        let upstream = self.admitted.upstream();
        let header = proxy_header(upstream, &client.tcp, client.peer, client.local)?;
        let mut attempts = Attempts::default();
        loop {
            let mut lease = attempts
                .lease(pools, self.admitted.gate(), settings, Reuse::Never)
                .await?;
            log.attempted(worker, lease.address(), false);
            let opened = self.attempt(client, &mut lease, &header).await;
            let verdict = match &opened {
                Ok(Opened::Replied(_)) => Verdict::Served,
                Ok(Opened::Silent) => Verdict::Unknown,
                Ok(Opened::Closed) => {
                    verdict(None, Some(&Failure::UpstreamGone), true, || log.age())
                }
                // Any client can name a route that is not a database, so this does not count against the endpoint.
                Err(_) if client.start == (Start::Postgres { requests_tls: true }) => {
                    Verdict::Unknown
                }
                // The client's bytes may be why the endpoint closed, so that counts only in a series.
                Err(failure) => verdict(None, Some(failure), true, || Duration::ZERO),
            };
            pools.report(upstream, &lease.active, log.host, verdict, settings);
            let is_repeatable = !client.has_sent_application_data();
            let mut may_retry = |failure| {
                is_repeatable && attempts.again(pools, settings, &lease.endpoint, failure, true)
            };
            match opened {
                Ok(Opened::Replied(reply)) => return Ok((lease, reply)),
                Ok(Opened::Closed)
                    if upstream.endpoints.len() > 1 && may_retry(&Failure::UpstreamGone) => {}
                Ok(Opened::Closed | Opened::Silent) => return Ok((lease, Vec::new())),
                Err(ref failure) if may_retry(failure) => {}
                Err(failure) => {
                    relay::reset_on_close(lease.stream.tcp(), true);
                    return Err(failure.answer());
                }
            }
            log.retried(worker);
        }
    }

    async fn attempt(
        &self,
        client: &mut Passing,
        lease: &mut Lease,
        header: &[u8],
    ) -> Result<Opened, Failure> {
        let endpoint = &mut lease.stream;
        let timer = client.tcp.timer();
        let handshake_timeout = self.settings.timeouts().handshake;
        timer.set(handshake_timeout);
        let opening = match client.start {
            Start::Port => {
                timer.set(handshake_timeout.min(self.timeouts.upgraded_idle));
                return opening::relay_until_reply(
                    &mut client.tcp,
                    endpoint,
                    header,
                    &mut client.hello,
                    &timer,
                )
                .await;
            }
            Start::Postgres { requests_tls: true } => {
                let request = [header, &postgres::SSL_REQUEST].concat();
                if opening::exchange(endpoint, &request, &timer).await? != [postgres::ACCEPTED] {
                    return Err(Failure::UpstreamProtocol("upstream-not-postgres-tls"));
                }
                client.hello.clone()
            }
            Start::Tls | Start::Postgres { .. } => [header, &client.hello].concat(),
        };
        opening::exchange(endpoint, &opening, &timer)
            .await
            .map(Opened::Replied)
    }
}

/// The PROXY protocol header for a client. It is empty if the upstream wants none.
fn proxy_header(
    upstream: &Upstream,
    socket: &ClientSocket,
    peer: SocketAddr,
    local: Option<SocketAddr>,
) -> Result<Vec<u8>, Answer> {
    if !upstream.protocol.sends_proxy_header() {
        return Ok(Vec::new());
    }
    let local = local.or_else(|| socket.tcp().local_addr().ok());
    let addresses = ProxiedAddresses {
        source: peer,
        destination: local.ok_or(Failure::ClientGone.answer())?,
    };
    Ok(proxy_protocol::write(Some(addresses)))
}
