//! The UDP side of the HTTPS listener: admission, the handshake, and then HTTP/3.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quinn_proto::{ConnectionError, Incoming, ServerConfig, TransportConfig};

use super::https::{charge_to_name, step};
use super::overload::{Throttle, make_room};
use crate::forward::{self, Client, passthrough_route};
use crate::observe::access_log::Tls;
use crate::observe::metrics::{Handshake, Listener};
use crate::quic::{Datagrams, Driver, Endpoint, LossTolerantFactory, ResetSecrets};
use crate::settings::ReloadableSettings;
use crate::tls::{AcceptError, QuicHandshake};
use crate::worker::{ClientSocket, Worker};

/// Handshakes from unproven addresses that a socket has at once. Further clients get a Retry, which costs them one round trip.
const MAX_UNPROVEN: usize = 64;
/// The three that HTTP/3 needs, and room for extensions.
const UNIDIRECTIONAL_STREAMS: u32 = 8;

/// Serves a socket until the worker ends. A draining worker keeps its connections and refuses new ones.
pub(crate) async fn serve(
    socket: UdpSocket,
    number: u16,
    reset_secrets: Arc<dyn ResetSecrets>,
    worker: Rc<Worker>,
) -> io::Result<()> {
    let port = socket.local_addr()?.port();
    let tls = QuicHandshake::new(|_| None).config(&worker.snapshot().certificates);
    let base = ServerConfig::with_crypto(tls);
    let endpoint = Rc::new(Endpoint::new(socket, number, reset_secrets, base.clone())?);
    worker.serves_http3.set(true);
    let (mut datagrams, mut attempts) = (Datagrams::default(), Vec::new());
    let (mut warnings, mut errors) = (Default::default(), Throttle::default());
    // Each unproven handshake has a clone.
    let unproven = Rc::new(());
    loop {
        let received = endpoint.receive(&mut datagrams, &mut attempts).await;
        for attempt in attempts.drain(..) {
            let is_proven = attempt.remote_address_validated();
            if worker.is_draining() {
                endpoint.refuse(attempt);
            } else if !is_proven && (Rc::strong_count(&unproven) > MAX_UNPROVEN || worker.is_full())
            {
                worker.metrics.quic_retries.increment();
                endpoint.retry(attempt);
            } else if make_room(&worker, &mut warnings).await {
                let unproven = (!is_proven).then(|| Rc::clone(&unproven));
                accept(&endpoint, attempt, base.clone(), (port, unproven), &worker);
            } else {
                endpoint.refuse(attempt);
            }
        }
        if let Err(error) = &received
            && errors.is_due(&worker)
        {
            tracing::error!(%error, "cannot receive QUIC packets; retrying");
        }
        if received.unwrap_or(true) {
            tokio::task::yield_now().await;
        }
    }
}

fn accept(
    endpoint: &Rc<Endpoint>,
    attempt: Incoming,
    mut config: ServerConfig,
    (port, unproven): (u16, Option<Rc<()>>),
    worker: &Rc<Worker>,
) {
    let (snapshot, published) = (worker.snapshot(), Arc::clone(&worker.published));
    let handshake = QuicHandshake::new(move |name| {
        let snapshot = published.load();
        // Its endpoint has the certificate, and is reached by TCP.
        let is_passthrough = name.is_some_and(|it| passthrough_route(&snapshot, it).is_some());
        snapshot.select(name).filter(|_| !is_passthrough)
    });
    config.crypto = handshake.config(&snapshot.certificates);
    config.transport = transport(&snapshot.settings).into();
    let peer = attempt.remote_address();
    let accepted = Driver::accept(endpoint, attempt, config);
    let (socket, open) = worker.open_connection(None, Listener::Https);
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        let _open = open;
        let established = Box::pin(establish(
            accepted,
            handshake,
            socket,
            (peer, port),
            &worker,
        ))
        .await;
        drop(unproven);
        if let Some((driver, client)) = established {
            forward::h3::serve(driver, client, worker).await;
        }
    });
}

async fn establish(
    accepted: Result<Driver, ConnectionError>,
    handshake: Arc<QuicHandshake>,
    socket: ClientSocket,
    (peer, local_port): (SocketAddr, u16),
    worker: &Worker,
) -> Option<(Driver, Client)> {
    let timer = socket.timer();
    timer.set(worker.settings().timeouts.handshake);
    let complete = async {
        let mut driver = accepted.map_err(|it| failure(it, &handshake))?;
        poll_fn(|cx| driver.poll_handshake(cx))
            .await
            .map_err(|it| failure(it, &handshake))?;
        Ok(driver)
    };
    let driver = step(complete, peer, &timer, worker).await?;
    let choice = handshake.choice()?;
    if let Some(name) = &choice.server_name {
        charge_to_name(&socket, name, worker);
    }
    worker.metrics.handshake(Handshake::Ok);
    if handshake.is_resumed() {
        worker.metrics.handshakes_resumed.increment();
    }
    let settings = worker.settings();
    let client = Client {
        socket,
        peer,
        local_port,
        certificate: choice.certificate.clone()?,
        trusted: settings.trusts(peer.ip()),
        tls: Tls {
            version: "1.3",
            sni: choice.server_name.is_some(),
            resumed: handshake.is_resumed(),
        },
        private: Default::default(),
        last_rule: Default::default(),
        needs_alt_svc: Cell::new(!settings.is_proxy(peer.ip())),
    };
    Some((driver, client))
}

fn failure(error: ConnectionError, handshake: &QuicHandshake) -> AcceptError {
    match (error, handshake.choice()) {
        (_, Some(choice)) if choice.certificate.is_none() => {
            AcceptError::UnknownName(choice.server_name.clone())
        }
        (ConnectionError::TimedOut, _) => AcceptError::Timeout,
        (error, _) => AcceptError::Handshake(rustls::Error::General(error.to_string())),
    }
}

fn transport(settings: &ReloadableSettings) -> TransportConfig {
    // The session closes an idle connection itself. This ends one whose client has vanished.
    let silence = settings
        .timeouts
        .client_idle
        .max(2 * forward::h3::PING_INTERVAL)
        + Duration::from_secs(10);
    // quinn sends MAX_STREAMS only when more than an eighth of the client's streams have ended.
    let streams = settings.limits.h2_streams;
    let announced_streams = streams.saturating_add(streams / 7);
    let mut transport = TransportConfig::default();
    transport
        .congestion_controller_factory(Arc::new(LossTolerantFactory))
        .max_concurrent_bidi_streams(announced_streams.into())
        .max_concurrent_uni_streams(UNIDIRECTIONAL_STREAMS.into())
        .max_idle_timeout(silence.try_into().ok())
        .stream_receive_window(forward::upload_credit::STREAM_BYTES.into())
        .receive_window(forward::upload_credit::BASE_BYTES.into())
        // `quic::Connection` bounds it.
        .send_window(u64::MAX)
        .datagram_receive_buffer_size(None);
    transport
}
