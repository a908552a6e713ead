//! The HTTP probe of the agent and the load balancer: one GET on a new connection, without proxies or redirects.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use certificates::pem;
use daemon::probe::read_http1;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::LOCATION;
use hyper::{Response, StatusCode, Uri};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use super::Tree;
use crate::component::{Authority, Shared};
use crate::layout;

const USER_AGENT: &str = "gatehouse-agent";

/// A body is not read beyond this size.
const MAX_BODY_BYTES: usize = 16 << 10;

/// How long a connection may take. An answer may take longer.
const CONNECT: Duration = Duration::from_secs(2);

/// Whom to trust, how to prove oneself, and the server's name if its certificate does not name its address.
#[derive(Clone, Debug)]
pub(crate) struct Trust(pub(crate) Arc<ClientConfig>, Option<ServerName<'static>>);

impl Trust {
    /// Trusts the authorities in the PEM file `ca` alone. `identity` is the stem of a client's certificate and key.
    pub(crate) fn read(ca: &Path, identity: Option<&Path>) -> Result<Self> {
        let text = fs::read(ca).with_context(|| format!("read {}", ca.display()))?;
        let authorities = pem::authorities(&text).with_context(|| ca.display().to_string())?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(authorities.roots().clone());
        let config = match identity {
            None => config.with_no_client_auth(),
            Some(stem) => {
                let chain = fs::read(with_ending(stem, "crt"))?;
                let chain = pem::parse_chain(&chain).with_context(|| stem.display().to_string())?;
                let key = pem::parse_key(&fs::read(with_ending(stem, "key"))?)
                    .with_context(|| stem.display().to_string())?;
                config.with_client_auth_cert(chain, key)?
            }
        };
        Ok(Self(Arc::new(config), None))
    }

    /// Trusts the server for which the cluster's CA has signed `name`, and presents no certificate.
    pub(crate) fn cluster_server(tree: &Tree, name: String) -> Result<Self> {
        let ca = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
        let Self(config, _) = Self::read(&tree.at(ca)?, None)?;
        Ok(Self(config, Some(name.try_into()?)))
    }
}

/// A path with `.crt` or `.key` behind it, whatever dots it has.
pub(crate) fn with_ending(stem: &Path, ending: &str) -> std::path::PathBuf {
    let mut path = stem.as_os_str().to_owned();
    path.push(".");
    path.push(ending);
    path.into()
}

/// Asks `http://ADDRESS:PORT/PATH`, or `https://` with somebody to trust, and insists on status 200.
///
/// # Errors
/// Why there is no such answer, with the first line of what was said.
pub(crate) fn get(url: &str, trust: Option<&Trust>, limit: Duration) -> Result<()> {
    block_on(check(url, trust, limit))
}

/// As [`get`], in a runtime.
pub(crate) async fn check(url: &str, trust: Option<&Trust>, limit: Duration) -> Result<()> {
    let response = exchange(url, None, trust, limit).await?;
    ensure!(
        response.status() == StatusCode::OK,
        "status {}: {}",
        response.status().as_str(),
        last_words(response.body())
    );
    Ok(())
}

/// Asks `http://ADDRESS:PORT/PATH` for a host of another name. Gives the status, and where it leads to: `301 https://…`.
///
/// # Errors
/// Why there is no answer.
pub(crate) fn status(
    url: &str,
    host: &str,
    trust: Option<&Trust>,
    limit: Duration,
) -> Result<String> {
    let response = block_on(exchange(url, Some(host), trust, limit))?;
    let status = response.status().as_u16();
    Ok(match response.headers().get(LOCATION) {
        Some(location) => format!("{status} {}", String::from_utf8_lossy(location.as_bytes())),
        None => status.to_string(),
    })
}

pub(crate) fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(future)
}

/// The response, with as much of its body as arrives in time: the status decides, and the body only explains.
async fn exchange(
    url: &str,
    host: Option<&str>,
    trust: Option<&Trust>,
    limit: Duration,
) -> Result<Response<String>> {
    let deadline = Instant::now() + limit;
    let response = timeout_at(deadline, request(url, host, trust, deadline))
        .await
        .ok();
    response.context("timed out waiting for a response")?
}

async fn with_body(response: Response<Incoming>, deadline: Instant) -> Response<String> {
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while bytes.len() < MAX_BODY_BYTES
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        bytes.extend(frame.into_data().unwrap_or_default());
    }
    Response::from_parts(head, String::from_utf8_lossy(&bytes).into_owned())
}

async fn request(
    url: &str,
    host: Option<&str>,
    trust: Option<&Trust>,
    deadline: Instant,
) -> Result<Response<String>> {
    let uri: Uri = url
        .parse()
        .with_context(|| format!("`{url}` is not a URL"))?;
    let authority = uri.authority().map_or("", |it| it.as_str());
    let address: SocketAddr = authority
        .parse()
        .with_context(|| format!("`{authority}` is not an address with a port"))?;
    let (host, path) = (
        host.unwrap_or(authority),
        uri.path_and_query().map_or("/", |it| it.as_str()),
    );
    let read = |response| with_body(response, deadline);
    let connected = timeout(CONNECT, TcpStream::connect(address)).await;
    let stream = connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .with_context(|| format!("connect to {address}"))?;
    match (uri.scheme_str(), trust) {
        (Some("http"), _) => Ok(read_http1(stream, host, path, USER_AGENT, read).await?),
        (Some("https"), Some(trust)) => {
            let connector = TlsConnector::from(Arc::clone(&trust.0));
            let name = trust.1.clone().unwrap_or_else(|| address.ip().into());
            let stream = connector.connect(name, stream).await;
            Ok(read_http1(
                stream.context("TLS handshake")?,
                host,
                path,
                USER_AGENT,
                read,
            )
            .await?)
        }
        (Some("https"), None) => bail!("{url}: no CA certificate is configured"),
        _ => bail!("{url} is neither http nor https"),
    }
}

/// What `readyz` says of a failure stands at its end.
fn last_words(body: &str) -> String {
    let lines: Vec<&str> = body.lines().filter(|it| it.contains("failed")).collect();
    let words = if lines.is_empty() {
        body.trim().to_owned()
    } else {
        lines.join("; ")
    };
    words.chars().take(400).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// The probe's error. The server sends `response`, and waits until the client closes the connection.
    fn error_for(response: &str, limit: Duration) -> String {
        let result = block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let url = format!("http://{}", listener.local_addr()?);
            let server = async {
                let (mut client, _) = listener.accept().await.unwrap();
                client.read_u8().await.unwrap();
                let _ = client.write_all(response.as_bytes()).await;
                let _ = client.read_to_end(&mut Vec::new()).await;
            };
            tokio::join!(check(&url, None, limit), server).0
        });
        result.unwrap_err().to_string()
    }

    proptest! {
        #[test]
        fn chunks_of_any_size_are_decoded(size in 1..30_usize) {
            let mut response = "HTTP/1.1 500 No\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned();
            for chunk in b"[+]ping ok\n[-]etcd failed\n".chunks(size).chain([&[][..]]) {
                response += &format!("{:x}\r\n{}\r\n", chunk.len(), str::from_utf8(chunk).unwrap());
            }
            prop_assert_eq!(error_for(&response, Duration::from_secs(60)), "status 500: [-]etcd failed");
        }
    }

    #[test]
    fn a_server_that_stalls_loses_its_connection() {
        let limit = Duration::from_secs(2);
        assert_eq!(error_for("", limit), "timed out waiting for a response");
        assert_eq!(
            error_for("HTTP/1.1 503 No\r\n\r\nbusy", limit),
            "status 503: busy"
        );
    }

    #[test]
    fn an_endless_body_is_cut_off() {
        let response = format!("HTTP/1.1 503 No\r\n\r\n{}", "x".repeat(MAX_BODY_BYTES));
        assert_eq!(
            error_for(&response, Duration::from_secs(3600)),
            format!("status 503: {}", "x".repeat(400))
        );
    }
}
