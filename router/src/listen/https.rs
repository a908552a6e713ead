//! The HTTPS listener: passthrough, or a handshake and then the protocol that ALPN chose.

use std::cell::Cell;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use rustls::server::ClientHello;
use rustls::{HandshakeKind, ProtocolVersion};

use super::{proxied, refused_names};
use crate::forward::passthrough::{self, Passing, Start};
use crate::forward::{self, Batched, Client};
use crate::observe::access_log::Tls;
use crate::observe::metrics::Handshake;
use crate::route::RouteTarget;
use crate::timers::Timer;
use crate::tls::{AcceptError, Hello, accept};
use crate::wire::host::NormalizedHost;
use crate::worker::{ClientSocket, Worker};

/// A connection whose handshake is done.
type Served = Pin<Box<dyn Future<Output = ()>>>;

/// Serves one connection. Each phase is boxed and takes only the memory that it needs itself: most connections are idle.
pub(crate) async fn serve(tcp: ClientSocket, peer: SocketAddr, port: u16, worker: Rc<Worker>) {
    let served = Box::pin(establish(tcp, peer, port, worker)).await;
    if let Some(served) = served {
        served.await;
    }
}

/// Shakes hands, and gives what serves the client from then on.
async fn establish(
    mut tcp: ClientSocket,
    peer: SocketAddr,
    port: u16,
    worker: Rc<Worker>,
) -> Option<Served> {
    let timer = tcp.timer();
    let (peer, local) = match proxied::read(&mut tcp, peer, &worker, &timer).await.ok()? {
        Some(named) => (named.source, Some(named.destination)),
        None => (peer, None),
    };
    timer.set(worker.snapshot().settings.timeouts.handshake);
    let hello = step(Hello::read(&mut tcp), peer, &timer, &worker).await?;
    let passthrough = hello.with_server_name(|name| passthrough_route(&tcp, name, &worker));
    if let Some((target, name)) = passthrough {
        let hello = hello.bytes;
        let client = Passing {
            tcp,
            peer,
            local,
            name,
            hello,
            start: Start::Tls,
        };
        return Some(Box::pin(passthrough::serve(client, target, worker)));
    }
    let challenge = |hello: &ClientHello<'_>| worker.snapshot().challenges.for_hello(hello);
    let select = |sni: Option<&str>| worker.snapshot().select(sni);
    let accepted = step(
        accept(tcp.clone(), hello, challenge, select),
        peer,
        &timer,
        &worker,
    )
    .await?;
    worker.metrics.handshake(Handshake::Ok);
    let session = accepted.stream.get_ref().1;
    let resumed = session.handshake_kind() == Some(HandshakeKind::Resumed);
    if resumed {
        worker.metrics.handshakes_resumed.increment();
    }
    let tls = Tls {
        version: match session.protocol_version() {
            Some(ProtocolVersion::TLSv1_2) => "1.2",
            _ => "1.3",
        },
        sni: session.server_name().is_some(),
        resumed,
    };
    let client = Client {
        socket: tcp,
        peer,
        local_port: local.map_or(port, |it| it.port()),
        certificate: accepted.certificate,
        trusted: worker.snapshot().settings.trusts(peer.ip()),
        tls,
        private: Default::default(),
        last_rule: Default::default(),
        needs_alt_svc: Cell::new(local.is_none() && !worker.settings().is_proxy(peer.ip())),
    };
    let stream = Batched::new(accepted.stream);
    Some(if accepted.http2 {
        Box::pin(forward::h2::serve(stream, client, worker))
    } else {
        Box::pin(forward::h1::serve(stream, client, worker))
    })
}

/// Lets the tenant of a server name pay for the connection. Returns the name's route.
pub(super) fn charge_to_name(
    socket: &ClientSocket,
    name: &str,
    worker: &Worker,
) -> Option<Arc<RouteTarget>> {
    let target = Arc::clone(
        worker
            .snapshot()
            .route(&NormalizedHost::parse(name).ok()?)?,
    );
    socket.charge_to(&worker.pools.gate(&target.upstream).account);
    Some(target)
}

/// [`charge_to_name`], and the name's route if that is for passthrough.
pub(super) fn passthrough_route(
    socket: &ClientSocket,
    name: &str,
    worker: &Worker,
) -> Option<(Arc<RouteTarget>, Box<str>)> {
    let target = charge_to_name(socket, name, worker)?;
    let is_passthrough = target.upstream.protocol.is_passthrough();
    is_passthrough.then(|| (target, name.into()))
}

/// Runs a step of the handshake until the timeout or an eviction, and reports a failure.
pub(super) async fn step<T>(
    step: impl Future<Output = Result<T, AcceptError>>,
    peer: SocketAddr,
    timer: &Timer,
    worker: &Worker,
) -> Option<T> {
    let result = tokio::select! {
        biased;
        result = step => result,
        () = timer.expired() => Err(AcceptError::Timeout),
    };
    let report = |error: &AcceptError| {
        worker.metrics.handshake(outcome(error));
        if let AcceptError::UnknownName(Some(name)) = error {
            refused_names::log(name, &worker.snapshot().routes);
        }
        tracing::debug!(%peer, %error, "TLS connection not established");
    };
    result.inspect_err(report).ok()
}

fn outcome(error: &AcceptError) -> Handshake {
    match error {
        AcceptError::Challenge => Handshake::Ok,
        AcceptError::Timeout => Handshake::Timeout,
        AcceptError::NotTls { .. } => Handshake::NotTls,
        AcceptError::UnknownName(_) => Handshake::UnknownName,
        AcceptError::Handshake(_) => Handshake::Failed,
        AcceptError::Empty | AcceptError::Io(_) => Handshake::Io,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Accepted;

    fn size_of_future<A, B, C, F>(_: impl Fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }

    /// With the connection's state kept more than once, the second one was 4,400 bytes.
    #[test]
    fn an_idle_connection_takes_little() {
        assert!(size_of_future(|tcp, peer, worker| serve(tcp, peer, 443, worker)) <= 512);
        let http1 = |accepted: Accepted<ClientSocket>, client, worker| {
            forward::h1::serve(accepted.stream, client, worker)
        };
        let size = size_of_future(http1);
        assert!(size <= 2048, "{size}");
    }
}
