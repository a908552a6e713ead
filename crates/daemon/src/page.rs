//! A page for this host and for listed sources: metrics, health, what is in force. Read only.
//!
//! hyper serves it on the runtime of whoever calls [`serve`]; what is answered is the caller's.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdListener};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use config::net::IpRange;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Connections served at a time; more wait in the backlog.
const CONNECTIONS: usize = 64;
/// The same as the standard library's listeners have.
const BACKLOG: i32 = 128;
/// How long a request's head may take, and how long an idle connection is kept.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may live: scrapers come back anyway.
const LIFETIME: Duration = Duration::from_secs(300);

/// Content type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";
/// Content type of HTML.
pub const HTML: &str = "text/html; charset=utf-8";
/// Content type of JSON.
pub const JSON: &str = "application/json";
/// Content type of the Prometheus text exposition format.
pub const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What is asked: GET or HEAD, by an address of this machine. A body is not read.
pub type Request = http::Request<()>;

/// What is answered; [`answer`] makes it.
pub type Response = http::Response<Bytes>;

/// The sources that may read a page, besides the host itself. Clones share one list.
#[derive(Clone, Debug, Default)]
pub struct AllowList(Arc<Mutex<Vec<IpRange>>>);

impl AllowList {
    /// A list of these ranges.
    #[must_use]
    pub fn new(ranges: &[IpRange]) -> Self {
        Self(Arc::new(Mutex::new(ranges.to_vec())))
    }

    /// Replaces the ranges. An open connection from a removed source is closed at its next request.
    pub fn set(&self, ranges: &[IpRange]) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = ranges.to_vec();
    }

    fn admits(&self, client: Client) -> bool {
        let ranges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match client {
            Client::ThisHost => true,
            Client::Remote(source) => ranges.iter().any(|range| range.contains(source)),
        }
    }
}

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    ThisHost,
    Remote(IpAddr),
}

impl Client {
    fn of(source: IpAddr, destination: IpAddr) -> Self {
        // A listener on `[::]` sees IPv4 clients as `::ffff:a.b.c.d`.
        let canonical = source.to_canonical();
        if source == destination || canonical.is_loopback() {
            Self::ThisHost
        } else {
            Self::Remote(canonical)
        }
    }
}

/// Listens on the page's address.
///
/// # Errors
/// When the address cannot be had.
pub fn bind(address: SocketAddr) -> io::Result<StdListener> {
    let listener = StdListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Like [`bind`], also for an address that the host gets later, as from DHCP during boot.
///
/// # Errors
/// When the port is in use.
pub fn bind_early(address: SocketAddr) -> io::Result<StdListener> {
    match bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            tracing::warn!(%address, "metrics are unreachable until this host has the address");
        }
        result => return result,
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Serves the page until the runtime ends. `respond` must not block; HEAD is asked like GET.
///
/// # Errors
/// When the runtime cannot take the listener.
pub async fn serve<H>(listener: StdListener, respond: H) -> io::Result<()>
where
    H: Fn(&Request) -> Response + Send + Sync + 'static,
{
    let respond =
        move |request: &Request, _| refusal(request, false).unwrap_or_else(|| respond(request));
    serve_with(listener, true, |it| async { Some(it) }, |_| true, respond).await
}

/// Like [`serve`], for this host and the listed sources. Other connections are closed unread.
///
/// # Errors
/// When the runtime cannot take the listener.
pub async fn serve_to<H>(listener: StdListener, allow: AllowList, respond: H) -> io::Result<()>
where
    H: Fn(&Request) -> Response + Send + Sync + 'static,
{
    let respond = move |request: &Request, client| {
        // Prometheus sends its target's DNS name as the Host.
        let any_host = client != Client::ThisHost && request.uri().path() == "/metrics";
        refusal(request, any_host).unwrap_or_else(|| respond(request))
    };
    serve_with(
        listener,
        true,
        |it| async { Some(it) },
        move |client| allow.admits(client),
        respond,
    )
    .await
}

/// Serves health checks from other hosts, one on each connection. Load balancers use any method and
/// any Host, so `respond` gets every request and must reveal nothing. `prepare` reads what precedes the request.
///
/// # Errors
/// When the runtime cannot take the listener.
pub async fn serve_health<H, P>(
    listener: StdListener,
    prepare: fn(TcpStream) -> P,
    respond: H,
) -> io::Result<()>
where
    P: Future<Output = Option<TcpStream>> + Send + 'static,
    H: Fn(&Request) -> Response + Send + Sync + 'static,
{
    serve_with(listener, false, prepare, |_| true, move |it, _| respond(it)).await
}

async fn serve_with<P: Future<Output = Option<TcpStream>> + Send + 'static>(
    listener: StdListener,
    keep_alive: bool,
    prepare: fn(TcpStream) -> P,
    admits: impl Fn(Client) -> bool + Clone + Send + Sync + 'static,
    respond: impl Fn(&Request, Client) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let respond = Arc::new(respond);
    let places = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let place = Arc::clone(&places)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let (tcp, source) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of descriptors, most likely: trying again at once would spin.
                tracing::warn!(%error, "admin page: cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(200)).await;
                continue;
            }
        };
        let client = tcp.local_addr().map(|it| Client::of(source.ip(), it.ip()));
        let Some(client) = client.ok().filter(|it| admits(*it)) else {
            tracing::debug!(%source, "admin page: source is not allowed");
            continue;
        };
        let (admits, respond) = (admits.clone(), Arc::clone(&respond));
        tokio::spawn(async move {
            let Ok(Some(tcp)) = timeout(HEAD_TIMEOUT, prepare(tcp)).await else {
                return;
            };
            let service = service_fn(|request: http::Request<_>| {
                let response =
                    admits(client).then(|| respond(&request.map(drop), client).map(Full::new));
                async { response.ok_or("source is no longer allowed") }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .keep_alive(keep_alive)
                .header_read_timeout(HEAD_TIMEOUT)
                .serve_connection(TokioIo::new(tcp), service);
            // How a scraper's connection ends is of no interest.
            let _ = timeout(LIFETIME, connection).await;
            drop(place);
        });
    }
}

/// An answer that nobody keeps.
pub fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// An answer in JSON, indented for people.
pub fn json(value: &serde_json::Value) -> Response {
    answer(StatusCode::OK, JSON, format!("{value:#}\n"))
}

/// What is answered without asking the program.
fn refusal(request: &Request, any_host: bool) -> Option<Response> {
    if !any_host && !is_local(request.headers()) {
        let why = "the Host header must be an IP address or localhost\n";
        return Some(answer(StatusCode::FORBIDDEN, TEXT, why));
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = answer(StatusCode::METHOD_NOT_ALLOWED, TEXT, "GET and HEAD only\n");
        let allowed = HeaderValue::from_static("GET, HEAD");
        response.headers_mut().insert(ALLOW, allowed);
        return Some(response);
    }
    None
}

/// Whether the request names this machine by address. A web page that somebody opens on it could
/// otherwise read this one under a name of its own that it resolves to 127.0.0.1.
fn is_local(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else {
        return false;
    };
    let without_port = || match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    host.parse::<SocketAddr>().is_ok()
        || host.parse::<IpAddr>().is_ok()
        || without_port().parse::<IpAddr>().is_ok()
        || without_port().starts_with('[')
        || without_port().eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    /// Sends bytes to a running page that answers with the path, and returns the whole answer.
    fn exchange(request: &str) -> String {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let address = listener.local_addr().unwrap();
            let respond =
                |request: &Request| answer(StatusCode::OK, TEXT, request.uri().path().to_owned());
            let server = tokio::spawn(serve(listener, respond));
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(request.as_bytes()).await.unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).await.unwrap();
            server.abort();
            String::from_utf8(answer).unwrap()
        })
    }

    fn ask(method: &str) -> String {
        let rest = "Host: 127.0.0.1:9180\r\nConnection: close\r\n\r\n";
        exchange(&format!("{method} /metrics HTTP/1.1\r\n{rest}"))
    }

    #[test]
    fn a_page_can_be_read_and_nothing_else() {
        let got = ask("GET");
        assert!(got.starts_with("HTTP/1.1 200 ") && got.ends_with("\r\n\r\n/metrics"));
        assert!(got.contains("cache-control: no-store\r\n"), "{got}");
        let head = ask("HEAD");
        assert!(head.contains("content-length: 8\r\n") && head.ends_with("\r\n\r\n"));
        let refused = ask("POST");
        assert!(refused.starts_with("HTTP/1.1 405 ") && refused.contains("allow: GET, HEAD"));
    }

    #[test]
    fn this_host_and_listed_sources_are_admitted() {
        let allow = AllowList::new(&[IpRange::parse("192.0.2.0/28").unwrap()]);
        for (source, destination, admitted) in [
            ("192.0.2.9", "10.0.0.1", true),
            ("::ffff:192.0.2.9", "::ffff:10.0.0.1", true),
            ("10.0.0.1", "10.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", true),
            ("192.0.2.16", "10.0.0.1", false),
            ("fd00::2", "fd00::1", false),
        ] {
            let client = Client::of(source.parse().unwrap(), destination.parse().unwrap());
            assert_eq!(allow.admits(client), admitted, "{source}");
        }
    }

    #[test]
    fn names_that_are_not_this_machines_are_refused() {
        for (host, status) in [
            ("localhost", "200"),
            ("localhost:9180", "200"),
            ("[::1]:9180", "200"),
            ("127.0.0.1", "200"),
            ("rebound.example", "403"),
            ("127.0.0.1.example:9180", "403"),
        ] {
            let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
            let answer = exchange(&request);
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status} ")),
                "{host}: {answer}"
            );
        }
    }
}
