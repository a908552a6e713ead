//! HTTPS towards the CA.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use daemon::timestamp::unix_seconds;
use http::header::{DATE, RETRY_AFTER};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use serde::Deserialize;

use super::context::now;
use super::files::{self, CaConfig};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The largest response; a chain has some kilobytes.
const MOST_BYTES: usize = 256 * 1024;
/// How far this host's clock may be from the CA's, in seconds.
const CLOCK_TOLERANCE: u64 = 600;

/// The connections of one job. It honours `HTTPS_PROXY`, and follows no redirect.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    directory: String,
    last: Arc<Mutex<LastResponse>>,
}

/// What instant-acme does not expose of a response. Empty if the last request got none.
#[derive(Clone, Copy, Default)]
pub(super) struct LastResponse {
    pub(super) status: Option<u16>,
    /// In seconds.
    pub(super) retry_after: Option<u64>,
}

/// What instant-acme does not expose of a directory.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Directory {
    pub(super) renewal_info: Option<String>,
}

impl Client {
    /// Reads the CA bundle, so that a new one needs no restart.
    pub(super) fn new(config: CaConfig<'_>) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(files::tls(config)?)
            .https_only(true)
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .build()?;
        Ok(Self {
            http,
            directory: config.directory.to_owned(),
            last: Arc::default(),
        })
    }

    /// Fails if this host's clock is wrong: its router would renew or prune every certificate.
    pub(super) async fn directory(&self) -> anyhow::Result<Directory> {
        let response = self.get(&self.directory).await?;
        let date = response.headers().get(DATE).and_then(|it| it.to_str().ok());
        if let Some(date) = date.and_then(|it| httpdate::parse_http_date(it).ok()) {
            let offset = unix_seconds(date).abs_diff(now());
            ensure!(
                offset <= CLOCK_TOLERANCE,
                "this host's clock differs from the CA's by {offset} s; synchronize it"
            );
        }
        serde_json::from_slice(response.body())
            .with_context(|| format!("{} is not an ACME directory", self.directory))
    }

    /// The response, if its status is a success.
    pub(super) async fn get(&self, url: &str) -> anyhow::Result<Response<Bytes>> {
        let response = self.send(Request::get(url).body(Bytes::new())?).await?;
        let status = response.status();
        ensure!(status.is_success(), "{url} responded with {status}");
        Ok(response)
    }

    pub(super) fn last(&self) -> LastResponse {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Seconds that the last response asked to wait, if it was an error.
    pub(super) fn retry_after(&self) -> Option<u64> {
        let last = self.last();
        last.retry_after.filter(|_| last.status >= Some(400))
    }

    fn set_last(&self, last: LastResponse) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = last;
    }

    async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        self.set_last(LastResponse::default());
        let mut request = reqwest::Request::try_from(request)?;
        // RFC 8555, section 6.1.
        let agent = concat!(
            "gatehouse-router/",
            env!("CARGO_PKG_VERSION"),
            " instant-acme"
        );
        let agent = http::HeaderValue::from_static(agent);
        request
            .headers_mut()
            .insert(http::header::USER_AGENT, agent);
        let mut incoming = self.http.execute(request).await?;
        let mut body = Vec::new();
        while let Some(chunk) = incoming.chunk().await? {
            if body.len() + chunk.len() > MOST_BYTES {
                bail!(
                    "the response from {} exceeds {MOST_BYTES} bytes",
                    incoming.url()
                );
            }
            body.extend_from_slice(&chunk);
        }
        self.set_last(LastResponse {
            status: Some(incoming.status().as_u16()),
            retry_after: retry_after(incoming.headers(), SystemTime::now()),
        });
        let mut response = Response::new(body.into());
        *response.status_mut() = incoming.status();
        *response.headers_mut() = std::mem::take(incoming.headers_mut());
        Ok(response)
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let url = head.uri.clone();
            match client
                .send(Request::from_parts(head, body.to_bytes()))
                .await
            {
                Ok(response) if is_error_page(&response) => {
                    let message = format!("{url} responded with {}", response.status());
                    Err(instant_acme::Error::Other(message.into()))
                }
                Ok(response) => Ok(response.map(Full::new).into()),
                Err(error) => Err(instant_acme::Error::Other(format!("{error:#}").into())),
            }
        })
    }
}

/// An error without a problem document, as a proxy in front of the CA sends it. instant-acme would hide its status.
fn is_error_page(response: &Response<Bytes>) -> bool {
    response.status().as_u16() >= 400 && !response.body().trim_ascii_start().starts_with(b"{")
}

/// `Retry-After` in seconds from now (RFC 9110, section 10.2.3).
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    value.parse().ok().or_else(|| {
        let date = httpdate::parse_http_date(value).ok()?;
        Some(date.duration_since(now).ok()?.as_secs())
    })
}
