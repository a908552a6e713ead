//! The relay from which an API server gets the signing keys of a tenant's OIDC provider, and those of the broker.
//!
//! The tenant controls the issuer's URL, DNS and responses. The API server would follow them anywhere, so it contacts only this relay.

mod provider;

use std::convert::Infallible;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use certificates::pem;
use config::cluster::broker_login::ISSUER;
use config::ports::OIDC_RELAY;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

pub use self::provider::Provider;
use crate::host::get::block_on;

/// The relay's unit. Its credentials are `tls.crt` and `tls.key`.
pub const UNIT: &str = "gatehouse-oidc.service";
/// The [`Provider`] as JSON, or `null`.
pub const CONFIG: &str = "/etc/gatehouse/oidc.json";
/// The broker's JSON Web Key Set. A cluster without a broker lacks this file.
pub const BROKER_KEYS: &str = "/etc/gatehouse/broker-keys.json";
/// Starts the paths of the broker's documents, without the leading slash.
const BROKER: &str = "broker/";
/// Anybody can make the API server ask for keys, with a token that it cannot verify.
const CACHE_TIME: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The last fetch.
type Cache = Mutex<Option<(Instant, Result<String, String>)>>;

/// The issuers whose keys the relay serves.
struct Issuers {
    provider: Option<Provider>,
    cache: Cache,
    /// The file of the broker's keys.
    broker_keys: PathBuf,
}

/// The relay's discovery document.
#[must_use]
pub fn url() -> String {
    format!("https://127.0.0.1:{OIDC_RELAY}/")
}

/// The discovery document of the broker's keys. Every `revision` gets the same one.
#[must_use]
pub fn broker_url(revision: &str) -> String {
    format!("{}{BROKER}revisions/{revision}", url())
}

pub(crate) fn check() -> Result<()> {
    let provider = provider()?.context("the cluster has no OIDC provider")?;
    if let Err(error) = block_on(provider.keys()) {
        daemon::output::print(&format!("{error:#}\n"))?;
    }
    Ok(())
}

pub(crate) fn run() -> Result<()> {
    let read = |name| fs::read(format!("/run/credentials/{UNIT}/{name}"));
    let crypto = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(crypto)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            pem::parse_chain(&read("tls.crt")?)?,
            pem::parse_key(&read("tls.key")?)?,
        )?;
    let issuers = Issuers {
        provider: provider()?,
        cache: Cache::default(),
        broker_keys: BROKER_KEYS.into(),
    };
    let shared = Arc::new((TlsAcceptor::from(Arc::new(tls)), issuers));
    block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, OIDC_RELAY)).await?;
        daemon::notify::notify(daemon::notify::READY);
        loop {
            let ((stream, _), shared) = (listener.accept().await?, Arc::clone(&shared));
            tokio::spawn(timeout(CONNECTION_TIMEOUT, async move {
                let (tls, issuers) = &*shared;
                let service = service_fn(|request| respond(request.uri().clone(), issuers));
                let stream = TokioIo::new(tls.accept(stream).await.ok()?);
                http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(stream, service)
                    .await
                    .ok()
            }));
        }
    })
}

fn provider() -> Result<Option<Provider>> {
    Ok(serde_json::from_slice(&fs::read(CONFIG)?)?)
}

impl Issuers {
    /// Discovery always succeeds, so the API server's start does not depend on the provider.
    async fn document(&self, path: &str) -> Result<String, String> {
        let discovery = |issuer: &str, directory: &str| {
            json!({"issuer": issuer, "jwks_uri": format!("{}{directory}keys", url())}).to_string()
        };
        let path = path.trim_start_matches('/');
        if let Some(name) = path.strip_prefix(BROKER) {
            // The API server keeps what it fetches after a change of its configuration, which may be long before this relay restarts.
            let keys = fs::read_to_string(&self.broker_keys)
                .map_err(|error| format!("cannot read the broker's keys: {error}"))?;
            return Ok(match name {
                "keys" => keys,
                _ => discovery(ISSUER, BROKER),
            });
        }
        let provider = self
            .provider
            .as_ref()
            .ok_or("the cluster has no OIDC provider")?;
        match path {
            "keys" => keys(provider, &self.cache).await,
            _ => Ok(discovery(&provider.issuer, "")),
        }
    }
}

async fn respond(uri: Uri, issuers: &Issuers) -> Result<Response<String>, Infallible> {
    let body = issuers.document(uri.path()).await;
    let status = if body.is_ok() {
        StatusCode::OK
    } else {
        StatusCode::BAD_GATEWAY
    };
    let mut response = Response::new(body.unwrap_or_else(|it| json!({"error": it}).to_string()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

async fn keys(provider: &Provider, cache: &Cache) -> Result<String, String> {
    let mut cache = cache.lock().await;
    if let Some((_, keys)) = cache.as_ref().filter(|it| it.0.elapsed() < CACHE_TIME) {
        return keys.clone();
    }
    let keys = provider.keys().await.map_err(|it| format!("{it:#}"));
    if let Err(error) = &keys {
        tracing::warn!(error, "cannot fetch the provider's keys");
    }
    cache.insert((Instant::now(), keys)).1.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_key_is_not_served_until_a_restart() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let issuers = Issuers {
            provider: None,
            cache: Cache::default(),
            broker_keys: file.path().to_owned(),
        };
        for keys in ["old and new", "new"] {
            fs::write(file.path(), keys).unwrap();
            let served = block_on(async { anyhow::Ok(issuers.document("/broker/keys").await) });
            assert_eq!(served.unwrap().as_deref(), Ok(keys));
        }
    }
}
