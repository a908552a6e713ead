//! Accepts the API's TLS connections.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use certificates::pem;
use config::broker::BrokerConfig;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Together with the worker threads' descriptors, this stays under the usual limit of 1024.
const MAX_CONNECTIONS: usize = 512;
const MAX_CONNECTIONS_PER_SOURCE: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// For a request's head, and so for an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds a client that never reads its responses.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10 * 60);
const RELOAD_EVERY: Duration = Duration::from_secs(10);

/// Reads the certificate and its key.
pub(crate) fn load_tls(config: &BrokerConfig) -> Result<TlsAcceptor> {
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
    Ok(Arc::new(tls).into())
}

pub(crate) async fn serve(
    listener: TcpListener,
    mut tls: TlsAcceptor,
    config: &BrokerConfig,
    routes: Router,
) -> Infallible {
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    // A source's connections each hold a reference.
    let mut sources: HashMap<IpAddr, Arc<()>> = HashMap::new();
    let mut reload = interval(RELOAD_EVERY);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = reload.tick() => {
                match load_tls(config) {
                    Ok(loaded) => tls = loaded,
                    Err(error) => tracing::error!(error = format!("{error:#}"), "cannot reload the certificate: the previous one stays active"),
                }
                continue;
            }
        };
        let (tcp, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(200)).await;
                continue;
            }
        };
        sources.retain(|_, it| Arc::strong_count(it) > 1);
        let source = sources.entry(peer.ip()).or_default();
        if Arc::strong_count(source) <= MAX_CONNECTIONS_PER_SOURCE
            && let Ok(place) = Arc::clone(&places).try_acquire_owned()
        {
            let (held, connection) = (
                (place, Arc::clone(source)),
                connection(tcp, tls.clone(), routes.clone()),
            );
            tokio::spawn(async move {
                connection.await;
                drop(held);
            });
        }
    }
}

async fn connection(tcp: TcpStream, tls: TlsAcceptor, routes: Router) {
    let _ = tcp.set_nodelay(true);
    let Ok(Ok(stream)) = timeout(HANDSHAKE_TIMEOUT, tls.accept(tcp)).await else {
        return;
    };
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    let mut served = std::pin::pin!(
        builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
    );
    if timeout(CONNECTION_LIFETIME, served.as_mut()).await.is_err() {
        served.as_mut().graceful_shutdown();
        let _ = timeout(HEAD_TIMEOUT, served).await;
    }
}
