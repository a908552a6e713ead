//! One GET to something on this host, and the status that it answers with.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use certificates::pem;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

/// Bytes of an answer that are looked at.
const MOST_ANSWER: u64 = 16 << 10;

/// How long a connection may take. An answer may take longer.
const CONNECT: Duration = Duration::from_secs(2);

/// Whom to trust, and how to prove oneself.
#[derive(Clone, Debug)]
pub(crate) struct Trust(Arc<ClientConfig>);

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
        Ok(Self(Arc::new(config)))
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
pub(crate) fn get(url: &str, trust: Option<&Trust>, patience: Duration) -> Result<()> {
    let answer = exchange(url, None, trust, patience)?;
    let line = answer.lines().next().unwrap_or_default();
    match line.split(' ').nth(1) {
        Some("200") => Ok(()),
        Some(status) => {
            let body = answer.split_once("\r\n\r\n").map_or("", |it| it.1);
            bail!("status {status}: {}", last_words(body))
        }
        None => bail!("invalid HTTP response: `{line}`"),
    }
}

/// Asks `http://ADDRESS:PORT/PATH` for a host of another name. Gives the status, and where it leads to: `301 https://…`.
///
/// # Errors
/// Why there is no answer.
pub(crate) fn status(url: &str, host: &str, patience: Duration) -> Result<String> {
    let answer = exchange(url, Some(host), None, patience)?;
    let mut lines = answer.split("\r\n");
    let line = lines.next().unwrap_or_default();
    let status = line.split(' ').nth(1).context("invalid HTTP response")?;
    let mut fields = lines.take_while(|it| !it.is_empty());
    let place = fields.find_map(|it| {
        let (name, value) = it.split_once(':')?;
        name.eq_ignore_ascii_case("location")
            .then(|| value.trim().to_owned())
    });
    Ok(match place {
        Some(place) => format!("{status} {place}"),
        None => status.to_owned(),
    })
}

/// One request and the beginning of its answer.
fn exchange(
    url: &str,
    host: Option<&str>,
    trust: Option<&Trust>,
    patience: Duration,
) -> Result<String> {
    let (scheme, rest) = url.split_once("://").context("no URL")?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let address: SocketAddr = authority
        .parse()
        .with_context(|| format!("`{authority}` is not an address with a port"))?;
    let deadline = Instant::now() + patience;
    let stream = TcpStream::connect_timeout(&address, patience.min(CONNECT))
        .with_context(|| format!("connect to {address}"))?;
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    let host = host.unwrap_or(authority);
    let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    match (scheme, trust) {
        ("http", _) => ask(stream, &request, deadline),
        ("https", Some(trust)) => {
            let name = ServerName::from(address.ip());
            let session = ClientConnection::new(Arc::clone(&trust.0), name)?;
            ask(StreamOwned::new(session, stream), &request, deadline)
        }
        ("https", None) => bail!("{url}: no CA certificate is configured"),
        _ => bail!("{url} is neither http nor https"),
    }
}

/// The whole answer, as far as it is looked at.
fn ask(mut stream: impl Read + Write, request: &str, deadline: Instant) -> Result<String> {
    stream.write_all(request.as_bytes()).map_err(in_words)?;
    let mut answer = Vec::new();
    let mut chunk = [0; 4096];
    while (answer.len() as u64) < MOST_ANSWER {
        match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(read) => answer.extend_from_slice(&chunk[..read]),
            // Servers may close without a farewell. What is there is judged.
            Err(_) if !answer.is_empty() => break,
            Err(error) => return Err(in_words(error)),
        }
        if Instant::now() > deadline {
            bail!("the response is incomplete");
        }
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// A socket whose time is up says that a resource is unavailable.
fn in_words(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => anyhow!("timed out waiting for a response"),
        _ => anyhow::Error::new(error).context("no response"),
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
