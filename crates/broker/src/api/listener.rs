//! Accepts the API's TLS connections.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use certificates::pem;
use config::broker::BrokerConfig;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper::{Request, body::Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use listener::{ConnectionLimits, Handshakes, Patient, Place};
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::REQUEST_TIMEOUT;
use super::audit_log::Peer;
use crate::decisions::api_shares::CONNECTIONS_PER_SOURCE;

/// Together with the worker threads' descriptors, this stays under the usual limit of 1024.
const MAX_CONNECTIONS: usize = 512;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request's head, and so for an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// From the handshake to the first request. Unless that is authenticated, it is also the last.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a client that never reads its responses.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const RELOAD_EVERY: Duration = Duration::from_secs(10);

/// Reads the certificate and its key.
pub(crate) fn load_tls(config: &BrokerConfig) -> Result<Arc<ServerConfig>> {
    let (chain_name, key_name) = (
        || config.certificate.display().to_string(),
        || config.key.display().to_string(),
    );
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = pem::read_chain(&config.certificate).and_then(|it| pem::parse_chain(&it));
    let key = pem::read_key(&config.key).with_context(key_name)?;
    let key = certificates::signing_key(&key, &provider).with_context(key_name)?;
    let pair = CertifiedKey::new(chain.with_context(chain_name)?, key);
    pair.keys_match()
        .ok()
        .with_context(|| format!("{} is not the key of {}", key_name(), chain_name()))?;
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    Ok(Arc::new(tls))
}

/// Every request carries its connection's [`Place`], which `routes` must mark once the client has authenticated.
pub(crate) async fn serve(
    socket: TcpListener,
    tls: Arc<ServerConfig>,
    config: &BrokerConfig,
    routes: Router,
) -> Infallible {
    let limits = Arc::new(ConnectionLimits::new(
        MAX_CONNECTIONS,
        CONNECTIONS_PER_SOURCE,
    ));
    let (handshakes, tls) = (Arc::default(), watch::Sender::new(tls));
    let serve = |tcp, peer, place| {
        let tls = Arc::clone(&tls.borrow());
        connection(
            tcp,
            Peer(peer),
            place,
            Arc::clone(&handshakes),
            tls,
            routes.clone(),
        )
    };
    tokio::join!(
        listener::accept(socket, &limits, || (), serve),
        reload(&tls, config)
    )
    .0
}

async fn reload(tls: &watch::Sender<Arc<ServerConfig>>, config: &BrokerConfig) {
    loop {
        sleep(RELOAD_EVERY).await;
        match load_tls(config) {
            Ok(loaded) => drop(tls.send_replace(loaded)),
            Err(error) => tracing::error!(
                error = format!("{error:#}"),
                "cannot reload the certificate: the previous one stays active"
            ),
        }
    }
}

async fn connection(
    tcp: TcpStream,
    peer: Peer,
    place: Arc<Place>,
    handshakes: Arc<Handshakes>,
    tls: Arc<ServerConfig>,
    routes: Router,
) {
    let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, handshakes.shake(tcp, tls)).await else {
        return;
    };
    let routes = TowerToHyperService::new(routes);
    let has_request = AtomicBool::new(false);
    let service = service_fn(|mut request: Request<Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(Arc::clone(&place));
        request.extensions_mut().insert(peer);
        routes.call(request)
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    let stream = TokioIo::new(Patient::new(stream, WRITE_TIMEOUT));
    let mut served = std::pin::pin!(builder.serve_connection(stream, service));
    let mut is_open = timeout(AUTHENTICATION_TIMEOUT, served.as_mut())
        .await
        .is_err();
    // A login may be waiting for the OIDC provider.
    if is_open && place.is_strangers() && has_request.load(Ordering::Relaxed) {
        is_open = timeout(REQUEST_TIMEOUT, served.as_mut()).await.is_err();
    }
    if is_open && !place.is_strangers() {
        let _ = served.await;
    }
}
