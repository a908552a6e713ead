//! Calls the broker's tenant API.

use std::cell::OnceCell;
use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use reqwest::{Method, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tenant_api::{API_TOKEN_PREFIX, Problem};

/// Longer than the broker's own.
const TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Outlasts a restart of the broker.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Api {
    pub(crate) server: Url,
    pub(crate) token: Option<String>,
    /// How long a request that is safe to repeat is repeated after its first failure.
    pub(crate) retry_for: Duration,
    /// PEM, in place of the system's CAs.
    ca: Option<String>,
    /// kubectl's helper usually has a cached token, and reading the CAs would take most of its time.
    transport: OnceCell<Transport>,
}

struct Transport {
    http: reqwest::Client,
    runtime: tokio::runtime::Runtime,
}

/// The broker's response to a request that it did not fulfil.
#[derive(Debug, thiserror::Error)]
#[error("{description}")]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    description: String,
}

/// Whether the broker responded with this status.
pub(crate) fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    error
        .downcast_ref::<Refusal>()
        .is_some_and(|it| it.status == status)
}

/// Whether the request may succeed later, as it is.
pub(crate) fn is_transient(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Refusal>()
        .is_some_and(|it| it.status.is_server_error() || it.status == StatusCode::TOO_MANY_REQUESTS)
        || error.downcast_ref::<reqwest::Error>().is_some()
}

fn has_unknown_issuer(error: &(dyn Error + 'static)) -> bool {
    let unknown_issuer = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
    // `source` of an I/O error skips the error that it wraps.
    let cause = match error.downcast_ref::<io::Error>() {
        Some(io_error) => io_error.get_ref().map(|inner| inner as &dyn Error),
        None => error.source(),
    };
    error.downcast_ref() == Some(&unknown_issuer) || cause.is_some_and(has_unknown_issuer)
}

/// A broker's address, as a user writes it or copies it from the console.
pub(crate) fn server_url(text: &str) -> Result<Url> {
    let full = if text.contains("://") {
        text.to_owned()
    } else {
        format!("https://{text}")
    };
    let url = Url::parse(&full).with_context(|| format!("{text} is not a broker's address"))?;
    ensure!(
        url.scheme() == "https",
        "{text} does not start with https://"
    );
    Ok(Url::parse(&url.origin().ascii_serialization())?)
}

impl Api {
    /// `ca` is PEM, and replaces the system's CAs.
    pub(crate) fn new(server: Url, ca: Option<&str>, token: Option<String>) -> Self {
        Self {
            server,
            token,
            retry_for: RETRY_FOR,
            ca: ca.map(str::to_owned),
            transport: OnceCell::new(),
        }
    }

    fn transport(&self) -> Result<&Transport> {
        if let Some(transport) = self.transport.get() {
            return Ok(transport);
        }
        let mut http = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("gatehouse/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(TIMEOUT);
        if let Some(ca) = &self.ca {
            http = http.tls_certs_only(crate::ca::roots(ca)?);
        }
        let transport = Transport {
            http: http.build()?,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
        };
        Ok(self.transport.get_or_init(|| transport))
    }

    /// Whether its token is that of a session, and not an API token.
    pub(crate) fn has_session(&self) -> bool {
        self.token
            .as_ref()
            .is_some_and(|it| !it.starts_with(API_TOKEN_PREFIX))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.send(Method::GET, path, &())
    }

    /// `path` is below `/v1`. A body of `()` is not sent.
    pub(crate) fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        body: &impl Serialize,
    ) -> Result<T> {
        self.send_with_query(method, path, &[], body)
    }

    pub(crate) fn send_with_query<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: &impl Serialize,
    ) -> Result<T> {
        let (body, mut first_failure) = (serde_json::to_value(body)?, None);
        // A code works only once, and an update may restore a volume.
        let is_repeatable = method != Method::PATCH && path.first() != Some(&"login");
        let mut url = self.server.clone();
        // A URL cannot hold these as a segment, and the rest would name another object.
        ensure!(
            path.iter().all(|it| !["", ".", ".."].contains(it)),
            "a name must not be empty, `.` or `..`"
        );
        url.path_segments_mut()
            .expect("it is an https URL")
            .push("v1")
            .extend(path);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        let Transport { http, runtime } = self.transport()?;
        loop {
            let mut request = http.request(method.clone(), url.clone());
            if let Some(token) = &self.token {
                request = request.bearer_auth(token);
            }
            if !body.is_null() {
                request = request.json(&body);
            }
            match runtime.block_on(self.exchange(request)) {
                Err(error)
                    if is_repeatable
                        && is_transient(&error)
                        && first_failure.get_or_insert_with(Instant::now).elapsed()
                            < self.retry_for =>
                {
                    std::thread::sleep(RETRY_AFTER);
                }
                result => return result,
            }
        }
    }

    async fn exchange<T: DeserializeOwned>(&self, request: reqwest::RequestBuilder) -> Result<T> {
        let (server, unreachable) = (&self.server, || format!("cannot reach {}", self.server));
        let response = request.send().await.map_err(|error| {
            let context = match has_unknown_issuer(&error) {
                true => format!(
                    "{}; if its certificate is from a private CA, log in with --ca FILE",
                    unreachable()
                ),
                false => unreachable(),
            };
            anyhow::Error::new(error.without_url()).context(context)
        })?;
        let (status, body) = (
            response.status(),
            response.bytes().await.with_context(unreachable)?,
        );
        if status.is_success() {
            let body = if body.is_empty() { &b"null"[..] } else { &body };
            return serde_json::from_slice(body)
                .with_context(|| format!("{server} is not a broker, or needs a newer gatehouse"));
        }
        let description = match serde_json::from_slice::<Problem>(&body) {
            _ if status == StatusCode::UNAUTHORIZED && self.has_session() => {
                format!(
                    "your session has ended: run `gatehouse login {}`",
                    server.authority()
                )
            }
            Ok(problem) => problem.description,
            Err(_) => {
                format!("{server} responded with {status}: check the address, or try again later")
            }
        };
        Err(Refusal {
            status,
            description,
        }
        .into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_write_a_broker_gives_one_address() {
        for text in [
            "Broker.example",
            "broker.example:443",
            "https://broker.example/#/acme/clusters/shop",
        ] {
            assert_eq!(
                server_url(text).unwrap().as_str(),
                "https://broker.example/"
            );
        }
        assert!(server_url("http://broker.example").is_err());
    }
}
