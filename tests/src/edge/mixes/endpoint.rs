//! An endpoint that follows the script in each request, and tells the client whether the request arrived intact.

use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::model::{Exchange, Kind, Route, SCRIPT};
use super::payload::{Outgoing, Payload};
use crate::ca::Leaf;
use crate::hosts::namespace::Host;

pub(super) const PLAIN_PORT: u16 = 80;
pub(super) const TLS_PORT: u16 = 443;
/// The header or trailer with [`INTACT`] or an error. In a tunnel, the verdict follows the payload.
pub(super) const VERDICT: &str = "x-verdict";
pub(super) const INTACT: &str = "intact";

/// Serves HTTP/1.1 and HTTP/2 on all ports until it is dropped.
pub(super) struct Endpoint {
    pub(super) address: IpAddr,
    _running: oneshot::Sender<()>,
}

impl Endpoint {
    pub(super) fn start(host: &Host, tenant: &str, leaf: &Leaf) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut ports = vec![(PLAIN_PORT, Route::Http1), (TLS_PORT, Route::Http1Tls)];
        ports.extend(
            Route::ALL
                .into_iter()
                .filter_map(|it| Some((it.port(tenant)?, it))),
        );
        for (port, route) in ports {
            let tls = (port != PLAIN_PORT).then(|| acceptor(leaf)).transpose()?;
            let _context = runtime.enter();
            let socket = host.namespace.run(TcpSocket::new_v4)?;
            socket.set_nodelay(true)?;
            socket.bind((host.v4, port).into())?;
            runtime.spawn(accept(socket.listen(4096)?, tls, route));
        }
        let (running, stopped) = oneshot::channel();
        thread::spawn(move || runtime.block_on(stopped));
        Ok(Self {
            address: host.v4,
            _running: running,
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "it was made by this harness")]
fn acceptor(leaf: &Leaf) -> Result<TlsAcceptor> {
    let chain = CertificateDer::pem_slice_iter(leaf.chain.as_bytes()).collect::<Result<_, _>>()?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(leaf.key.as_bytes())?)?;
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    Ok(Arc::new(config).into())
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, route: Route) {
    loop {
        let (mut tcp, _) = listener.accept().await.expect("enough file descriptors");
        let tls = tls.clone();
        tokio::spawn(async move {
            let [expected, greeting] = route.greetings();
            let mut received = expected.to_vec();
            tcp.read_exact(&mut received).await?;
            ensure!(received == expected);
            tcp.write_all(greeting).await?;
            match tls {
                Some(tls) => serve(tls.accept(tcp).await?).await,
                None => serve(tcp).await,
            }
        });
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<()> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // The library's defences against resets and small frames must not decide the result.
    builder
        .http2()
        .max_pending_accept_reset_streams(usize::MAX)
        .max_local_error_reset_streams(None)
        .initial_connection_window_size(1 << 30)
        .initial_stream_window_size(256 << 10);
    let connection =
        builder.serve_connection_with_upgrades(TokioIo::new(stream), service_fn(respond));
    connection.await.map_err(anyhow::Error::from_boxed)
}

async fn respond(request: Request<Incoming>) -> Result<Response<Outgoing>> {
    let script = request.headers().get(SCRIPT).context("no script")?;
    let exchange: Exchange = serde_json::from_slice(script.as_bytes())?;
    let [up, down] = [exchange.up, exchange.down].map(|it| Payload::new(exchange.id, it));
    ensure!(request.uri().path() == format!("/{}", exchange.id));
    tokio::time::sleep(Duration::from_millis(exchange.think_ms)).await;

    let mut response = Response::builder();
    if let Some(cookie) = request.headers().get(header::COOKIE) {
        response = response.header(header::SET_COOKIE, cookie);
    }
    if exchange.down.has_length {
        response = response.header(header::CONTENT_LENGTH, exchange.down.bytes);
    }
    let (sender, body) = Outgoing::channel();
    let response = match exchange.kind {
        Kind::Head => response.body(Outgoing::default()),
        Kind::NotModified => response.status(304).body(Outgoing::default()),
        Kind::Get | Kind::Post => {
            let received = up.receive_to_end(request.into_body()).await;
            tokio::spawn(async move { down.send(&sender).await });
            response.header(VERDICT, verdict(received)).body(body)
        }
        Kind::Events => {
            tokio::spawn(async move {
                down.send(&sender).await;
                sender.closed().await;
            });
            response
                .header(header::CONTENT_TYPE, "text/event-stream")
                .body(body)
        }
        Kind::Grpc => {
            tokio::spawn(async move {
                let (received, ()) =
                    tokio::join!(up.receive_to_end(request.into_body()), down.send(&sender));
                let mut trailers = HeaderMap::new();
                trailers.insert(VERDICT, verdict(received));
                sender.send(Frame::trailers(trailers)).await
            });
            response
                .header(header::CONTENT_TYPE, "application/grpc")
                .body(body)
        }
        Kind::WebSocket => {
            let key = request.headers().get(header::SEC_WEBSOCKET_KEY);
            let accept = derive_accept_key(key.context("no key")?.as_bytes());
            tokio::spawn(async move {
                let mut tunnel = TokioIo::new(hyper::upgrade::on(request).await?);
                let verdict = verdict(down.swap(up, &mut tunnel).await);
                tunnel.write_all(verdict.as_bytes()).await?;
                anyhow::Ok(tunnel.shutdown().await?)
            });
            response
                .status(101)
                .header(header::CONNECTION, "upgrade")
                .header(header::UPGRADE, "websocket")
                .header(header::SEC_WEBSOCKET_ACCEPT, accept)
                .body(Outgoing::default())
        }
    };
    Ok(response?)
}

fn verdict<T>(received: Result<T>) -> HeaderValue {
    let text = received.map_or_else(|error| format!("{error:#}"), |_| INTACT.to_owned());
    text.parse().expect("an error is one line")
}
