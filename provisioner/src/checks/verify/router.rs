//! An HTTP client that reaches the cluster's public names through a router.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use config::cluster::ClusterSpec;
use config::net::IpRange;
use http_body_util::BodyExt as _;
use reqwest::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use reqwest::{Body, Certificate, Client, RequestBuilder, StatusCode, redirect};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Runtime;

use crate::model::pki;
use crate::model::render::registrar::api_name;

pub(super) const HTTPS: u16 = 443;
/// How long one exchange may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How much of a response is read.
const LONGEST_BODY: usize = 256 << 10;
const GRPC: (&str, &str) = ("content-type", "application/grpc");

/// Where the routers are, and which CAs their certificates come from.
#[derive(Clone)]
pub(crate) struct Router {
    addresses: Vec<SocketAddr>,
    /// Whether the address was given, so that no proxy of the environment may choose another.
    is_explicit: bool,
    /// `None`: any certificate is accepted.
    cas: Option<Vec<Certificate>>,
}

/// What came back.
pub(super) struct Response {
    pub(super) status: StatusCode,
    /// The body, or what followed an upgrade.
    pub(super) body: String,
}

impl Router {
    /// Uses `address`; or else what the API's name resolves to; or else the routers of `cluster.yaml`. Trusts the system's CAs,
    /// and `ca` or else the registry's, which runs on the routers.
    ///
    /// # Errors
    /// If the CA file cannot be read.
    pub(crate) fn new(
        spec: &ClusterSpec,
        address: Option<SocketAddr>,
        ca: Option<&Path>,
    ) -> Result<Self> {
        let ca = ca.or_else(|| spec.registry.as_ref()?.ca.as_deref());
        let pem = ca.map(pki::read_ca).transpose()?.unwrap_or_default();
        let addresses = match address {
            Some(address) => vec![address],
            None => runtime()?.block_on(locate(spec)),
        };
        Ok(Self {
            addresses,
            is_explicit: address.is_some(),
            cas: Some(Certificate::from_pem_bundle(pem.as_bytes())?),
        })
    }

    /// Sends a GET request without credentials to one listener. Its certificate is verified only if `ca` is given, against
    /// that PEM and the system's CAs. The error is the root cause.
    pub(super) fn probe(
        address: SocketAddr,
        ca: Option<&str>,
        host: &str,
        path: &str,
    ) -> Result<Response, String> {
        let exchange = async {
            let cas = ca
                .map(|it| Certificate::from_pem_bundle(it.as_bytes()))
                .transpose()?;
            let router = Self {
                addresses: vec![address],
                is_explicit: true,
                cas,
            };
            let headers = [("user-agent", broker::model::access_log::HEALTH_CHECK_AGENT)];
            read(router.begin(host, path, &headers, false)?.send().await?).await
        };
        bounded(exchange).map_err(|it| it.root_cause().to_string())
    }

    /// The same routers, for clients that also trust the certificates in `pem`.
    pub(super) fn trusting(&self, pem: &str) -> Result<Self> {
        let mut router = self.clone();
        router
            .cas
            .get_or_insert_default()
            .extend(Certificate::from_pem_bundle(pem.as_bytes())?);
        Ok(router)
    }

    /// Whether a route's allow or deny list rejects this machine.
    pub(super) fn is_denied(&self, host: &str) -> bool {
        match self.request(host, "/readyz", &[], Vec::new()) {
            Ok(response) => response.body == "403 Forbidden\n",
            // The TLS alert of a passthrough route, as rustls names it.
            Err(error) => error.to_string().contains("AccessDenied"),
        }
    }

    /// The port that clients use.
    pub(super) fn port(&self) -> u16 {
        self.addresses.first().map_or(HTTPS, SocketAddr::port)
    }

    /// Sends a GET request, or a POST if there is a body.
    pub(super) fn request(
        &self,
        host: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Response> {
        self.exchange(host, async {
            let mut request = self.begin(host, path, headers, !body.is_empty())?;
            if !body.is_empty() {
                request = request.body(body);
            }
            read(request.send().await?).await
        })
    }

    /// Opens a WebSocket, sends `frame`, and reads until `awaited` has arrived or the connection is closed.
    pub(super) fn websocket(
        &self,
        host: &str,
        path: &str,
        headers: &[(&str, &str)],
        frame: &[u8],
        awaited: &str,
    ) -> Result<Response> {
        self.exchange(host, async {
            let request = self
                .begin(host, path, headers, false)?
                .header(CONNECTION, "Upgrade")
                .header(UPGRADE, "websocket")
                .header(SEC_WEBSOCKET_VERSION, "13")
                .header(SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ==");
            let response = request.send().await?;
            let status = response.status();
            if status != StatusCode::SWITCHING_PROTOCOLS {
                return read(response).await;
            }
            let mut stream = response.upgrade().await?;
            stream.write_all(frame).await?;
            let mut bytes = Vec::new();
            while bytes.len() < LONGEST_BODY
                && !String::from_utf8_lossy(&bytes).contains(awaited)
                && stream.read_buf(&mut bytes).await? > 0
            {}
            let body = String::from_utf8_lossy(&bytes).into_owned();
            Ok(Response { status, body })
        })
    }

    /// Makes a gRPC call that sends each message after the echo of the previous one. The body of the result is the `grpc-status` trailer.
    pub(super) fn grpc(&self, host: &str) -> Result<Response> {
        const MESSAGE: &[u8] = b"\0\0\0\0\x02\x08\x01";
        self.exchange(host, async {
            let (sender, mut receiver) = tokio::sync::mpsc::channel::<std::io::Result<&[u8]>>(2);
            sender.send(Ok(MESSAGE)).await?;
            let messages = Body::wrap_stream(futures_util::stream::poll_fn(move |it| {
                receiver.poll_recv(it)
            }));
            let response = self
                .begin(host, "/probe.Probe/Echo", &[GRPC, ("te", "trailers")], true)?
                .body(messages)
                .send()
                .await?;
            let status = response.status();
            let (mut body, mut sender, mut echoed) =
                (Body::from(response), Some(sender), Vec::<u8>::new());
            while status == StatusCode::OK
                && echoed.len() < LONGEST_BODY
                && let Some(frame) = body.frame().await.transpose()?
            {
                echoed.extend(frame.data_ref().into_iter().flatten());
                if let Some(sender) = sender.take_if(|_| echoed == MESSAGE) {
                    sender.send(Ok(MESSAGE)).await?;
                }
                if let Some(code) = frame.trailers_ref().and_then(|it| it.get("grpc-status"))
                    && echoed == MESSAGE.repeat(2)
                {
                    return Ok(Response {
                        status,
                        body: code.to_str()?.to_owned(),
                    });
                }
            }
            Ok(Response {
                status,
                body: String::new(),
            })
        })
    }

    fn begin(
        &self,
        host: &str,
        path: &str,
        headers: &[(&str, &str)],
        has_body: bool,
    ) -> Result<RequestBuilder> {
        let client = if headers.contains(&GRPC) {
            Client::builder().http2_prior_knowledge()
        } else {
            Client::builder().http1_only()
        };
        let mut client = client
            .redirect(redirect::Policy::none())
            .resolve_to_addrs(host, &self.addresses);
        client = match &self.cas {
            Some(cas) => client.tls_certs_merge(cas.clone()),
            None => client.tls_danger_accept_invalid_certs(true),
        };
        if self.is_explicit {
            client = client.no_proxy();
        }
        let (client, url) = (
            client.build()?,
            format!("https://{host}:{}{path}", self.port()),
        );
        let request = if has_body {
            client.post(url)
        } else {
            client.get(url)
        };
        Ok(headers
            .iter()
            .fold(request, |it, (name, value)| it.header(*name, *value)))
    }

    fn exchange(
        &self,
        host: &str,
        exchange: impl Future<Output = Result<Response>>,
    ) -> Result<Response> {
        bounded(exchange).map_err(|error| {
            let cause = error.root_cause().to_string();
            let advice = match cause.contains("certificate") {
                true => "pass the CA of the router's certificate with --ca",
                false => "check the router, or select one with --router",
            };
            let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
            anyhow!(
                "no response for {host} from {}: {cause}; {advice}",
                addresses.join(", ")
            )
        })
    }
}

pub(super) fn bounded(exchange: impl Future<Output = Result<Response>>) -> Result<Response> {
    let result = runtime()?.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await });
    result.ok().context("timed out")?
}

async fn locate(spec: &ClusterSpec) -> Vec<SocketAddr> {
    if let Ok(resolved) = tokio::net::lookup_host((api_name(spec), HTTPS)).await {
        return resolved.collect();
    }
    let listed = spec.routers.iter().flat_map(|it| &it.addresses);
    let single = listed.filter(|it| **it == IpRange::single(it.base()));
    single.map(|it| SocketAddr::new(it.base(), HTTPS)).collect()
}

/// Replaces an operator's error page with the router's own text, by which the checks recognize the router.
pub(super) async fn read(mut response: reqwest::Response) -> Result<Response> {
    let (status, (name, value)) = (response.status(), config::router::ErrorPage::HEADER);
    if response.headers().get(name).is_some_and(|it| it == value) {
        return Ok(Response {
            status,
            body: format!("{status}\n"),
        });
    }
    let mut body = Vec::new();
    while body.len() < LONGEST_BODY
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(Response {
        status,
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}
