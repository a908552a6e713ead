//! Plays the visitors of a mix. They repeat only a request that the GOAWAY of an upgrade excluded.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use http::{HeaderMap, Request, Response, header};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Failures;
use super::endpoint::{INTACT, VERDICT};
use super::model::{Exchange, Flow, Kind, Mix, Protocol, Route, SCRIPT, Visitor};
use super::payload::{Outgoing, Payload, Received};
use super::stall::{Stall, StallingStream};
use crate::ca::Ca;
use crate::clients::any::{Version, is_unprocessed};
use crate::clients::http1::TlsClient;
use crate::clients::http3::{H3Connection, Quic};

/// A client that receives nothing for this long gives up.
const HANG: Duration = Duration::from_secs(90);

pub(super) async fn run(mix: &Mix, proxy: SocketAddr, ca: &Ca, has_http3: bool) -> Failures {
    let mut clients = JoinSet::new();
    for visitor in &mix.visitors {
        let mut visitor = visitor.clone();
        if let (Protocol::Http3 { stream_window }, false) = (visitor.protocol, has_http3) {
            visitor.protocol = Protocol::Http2 { stream_window };
        }
        let version = match visitor.protocol {
            Protocol::Http1 => Version::H1,
            Protocol::Http2 { .. } => Version::H2,
            Protocol::Http3 { .. } => Version::H3,
        };
        let client = Client {
            proxy: (
                proxy.ip(),
                visitor.route.port(visitor.tenant).unwrap_or(proxy.port()),
            )
                .into(),
            route: visitor.route,
            host: visitor.route.host(visitor.tenant),
            tls: version.tls(ca),
            stall: Stall::new(),
            protocol: visitor.protocol,
            expects_goaway: mix.upgrade_after.is_some(),
        };
        clients.spawn(client.visit(visitor));
    }
    clients.join_all().await.into_iter().flatten().collect()
}

#[derive(Clone)]
struct Client {
    proxy: SocketAddr,
    route: Route,
    host: String,
    tls: TlsClient,
    stall: Stall,
    protocol: Protocol,
    expects_goaway: bool,
}

#[derive(Clone)]
enum Sender {
    Http2(http2::SendRequest<Outgoing>),
    Http3(H3Connection),
}

/// A connection of HTTP/2 or HTTP/3, or why there is none.
struct Multiplexed {
    client: Client,
    sender: Result<Sender, String>,
    /// The connection after a GOAWAY.
    successor: OnceCell<Box<Multiplexed>>,
}

impl Multiplexed {
    async fn open(client: Client) -> Self {
        let sender = match client.protocol {
            Protocol::Http1 => unreachable!("it has no streams"),
            Protocol::Http2 { stream_window } => {
                client
                    .unless_hung(client.connect_http2(stream_window))
                    .await
            }
            Protocol::Http3 { stream_window } => {
                client
                    .unless_hung(client.connect_http3(stream_window))
                    .await
            }
        };
        Self {
            client,
            sender: sender.map_err(|error| format!("{error:#}")),
            successor: OnceCell::new(),
        }
    }

    async fn exchange(&self, exchange: &Exchange) -> Result<()> {
        let result = self.attempt(exchange).await;
        if !self.client.expects_goaway || !result.as_ref().is_err_and(is_repeatable) {
            return result;
        }
        let reconnect = async || {
            let client = Client {
                stall: Stall::new(),
                ..self.client.clone()
            };
            Box::new(Self::open(client).await)
        };
        self.successor
            .get_or_init(reconnect)
            .await
            .attempt(exchange)
            .await
    }

    async fn attempt(&self, exchange: &Exchange) -> Result<()> {
        let work = async {
            let sender = self.sender.clone().map_err(anyhow::Error::msg)?;
            let request = request(exchange, &format!("https://{}", self.client.host))?;
            match sender {
                Sender::Http2(mut it) => verify(exchange, it.send_request(request).await?).await,
                Sender::Http3(mut it) => verify(exchange, it.send(request).await?).await,
            }
        };
        self.client.unless_cancelled(exchange, work).await
    }
}

impl Client {
    async fn visit(self, visitor: Visitor) -> Failures {
        let results = match visitor.protocol {
            Protocol::Http1 => self.visit_http1(&visitor).await,
            Protocol::Http2 { .. } | Protocol::Http3 { .. } => {
                self.visit_multiplexed(&visitor).await
            }
        };
        let failure = |(id, result): (u32, Result<()>)| Some((id, format!("{:#}", result.err()?)));
        results.into_iter().filter_map(failure).collect()
    }

    async fn visit_http1(&self, visitor: &Visitor) -> Vec<(u32, Result<()>)> {
        let (mut results, mut idle) = (Vec::new(), None);
        for batch in &visitor.batches {
            sleep(batch.pause_before).await;
            self.stall.start(batch.stall);
            for exchange in &batch.exchanges {
                let work = self.exchange_http1(exchange, &mut idle);
                results.push((exchange.id, self.unless_cancelled(exchange, work).await));
            }
        }
        results
    }

    async fn exchange_http1(
        &self,
        exchange: &Exchange,
        idle: &mut Option<http1::SendRequest<Outgoing>>,
    ) -> Result<()> {
        let mut sender = match idle.take() {
            Some(sender) => sender,
            None => {
                let (sender, connection) = http1::handshake(self.connect().await?).await?;
                tokio::spawn(connection.with_upgrades());
                sender
            }
        };
        sender.ready().await.context("reuse the connection")?;
        let mut request = request(exchange, "")?;
        request
            .headers_mut()
            .insert(header::HOST, self.host.parse()?);
        let response = sender.send_request(request).await?;
        let closes = response
            .headers()
            .get(header::CONNECTION)
            .is_some_and(|it| it == "close");
        verify(exchange, response).await?;
        if !closes && !matches!(exchange.kind, Kind::Events | Kind::WebSocket) {
            *idle = Some(sender);
        }
        Ok(())
    }

    async fn visit_multiplexed(&self, visitor: &Visitor) -> Vec<(u32, Result<()>)> {
        let connection = Arc::new(Multiplexed::open(self.clone()).await);
        let mut results = Vec::new();
        for batch in &visitor.batches {
            sleep(batch.pause_before).await;
            self.stall.start(batch.stall);
            let mut streams = JoinSet::new();
            for &exchange in &batch.exchanges {
                let connection = Arc::clone(&connection);
                streams.spawn(async move { (exchange.id, connection.exchange(&exchange).await) });
            }
            results.extend(streams.join_all().await);
        }
        results
    }

    async fn connect_http2(&self, stream_window: u32) -> Result<Sender> {
        // Like Chromium, it has a large connection window and ignores late frames of cancelled streams.
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(stream_window)
            .initial_connection_window_size(15 << 20)
            .max_concurrent_reset_streams(usize::MAX)
            .reset_stream_duration(Duration::from_secs(3600))
            .handshake(self.connect().await?)
            .await?;
        tokio::spawn(connection);
        Ok(Sender::Http2(sender))
    }

    async fn connect_http3(&self, stream_window: u32) -> Result<Sender> {
        let quic = Quic::connect(&self.tls, self.proxy, &self.host, stream_window).await?;
        let (connection, stall) = (quic.connection.clone(), self.stall.clone());
        tokio::spawn(async move {
            let mut frames = 0;
            while connection.close_reason().is_none() {
                if std::mem::replace(&mut frames, connection.stats().frame_rx.stream) != frames {
                    stall.note_input();
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
        Ok(Sender::Http3(H3Connection::new(quic).await?))
    }

    async fn connect(&self) -> Result<TokioIo<TlsStream<StallingStream>>> {
        let mut tcp = TcpStream::connect(self.proxy).await.context("connect")?;
        tcp.set_nodelay(true)?;
        let [greeting, expected] = self.route.greetings();
        tcp.write_all(greeting).await?;
        let mut received = expected.to_vec();
        tcp.read_exact(&mut received)
            .await
            .context("read the greeting")?;
        ensure!(received == expected, "wrong greeting {received:?}");
        let stream = StallingStream {
            tcp,
            stall: self.stall.clone(),
        };
        let handshake =
            TlsConnector::from(self.tls.config()).connect(self.host.clone().try_into()?, stream);
        Ok(TokioIo::new(handshake.await.context("TLS handshake")?))
    }

    /// An exchange that is cancelled must have been correct until then.
    async fn unless_cancelled(
        &self,
        exchange: &Exchange,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        match exchange.cancel_after {
            Some(delay) => timeout(delay, work).await.unwrap_or(Ok(())),
            None => self.unless_hung(work).await,
        }
    }

    async fn unless_hung<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let deadline = async {
            while let Some(left) = HANG.checked_sub(self.stall.silence()) {
                sleep(left).await;
            }
        };
        tokio::select! {
            result = work => result,
            () = deadline => Err(anyhow!("nothing arrived for {HANG:?}")),
        }
    }
}

/// hyper cancels a request that it has not sent when the connection ends.
fn is_repeatable(error: &anyhow::Error) -> bool {
    is_unprocessed(error) || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
}

/// Builds the request, and starts to write its body.
fn request(exchange: &Exchange, origin: &str) -> Result<Request<Outgoing>> {
    let mut request = Request::get(format!("{origin}/{}", exchange.id))
        .header(SCRIPT, serde_json::to_string(exchange)?)
        .header(header::COOKIE, cookie(exchange));
    if exchange.up.has_length {
        request = request.header(header::CONTENT_LENGTH, exchange.up.bytes);
    }
    let upload = || {
        let (sender, body) = Outgoing::channel();
        let payload = Payload::new(exchange.id, exchange.up);
        tokio::spawn(async move { payload.send(&sender).await });
        body
    };
    let request = match exchange.kind {
        Kind::Get | Kind::NotModified | Kind::Events => request.body(Outgoing::default()),
        Kind::Head => request.method("HEAD").body(Outgoing::default()),
        Kind::Post => request.method("POST").body(upload()),
        Kind::Grpc => request
            .method("POST")
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(upload()),
        Kind::WebSocket => request
            .header(header::CONNECTION, "upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, 13)
            .header(header::SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ==")
            .body(Outgoing::default()),
    };
    Ok(request?)
}

fn cookie(exchange: &Exchange) -> String {
    format!("id={}{}", exchange.id, "x".repeat(exchange.cookie_bytes))
}

async fn verify(exchange: &Exchange, response: Response<impl Received>) -> Result<()> {
    let status = match exchange.kind {
        Kind::WebSocket => 101,
        Kind::NotModified => 304,
        _ => 200,
    };
    ensure!(response.status() == status, "status {}", response.status());
    let echoed = response.headers().get(header::SET_COOKIE);
    ensure!(
        echoed.is_some_and(|it| *it == cookie(exchange)),
        "wrong cookie {echoed:?}"
    );

    let [up, down] = [exchange.up, exchange.down].map(|it| Payload::new(exchange.id, it));
    match exchange.kind {
        Kind::Head | Kind::NotModified => {
            let empty = Payload::new(exchange.id, Flow::default());
            empty.receive_to_end(response.into_body()).await?;
        }
        Kind::Get | Kind::Post => {
            check_verdict(response.headers())?;
            down.receive_to_end(response.into_body()).await?;
        }
        Kind::Events => down.receive(&mut response.into_body()).await?,
        Kind::Grpc => {
            let trailers = down.receive_to_end(response.into_body()).await?;
            check_verdict(&trailers.context("no trailers")?)?;
        }
        Kind::WebSocket => {
            let mut tunnel = TokioIo::new(hyper::upgrade::on(response).await?);
            up.swap(down, &mut tunnel).await?;
            let mut verdict = String::new();
            tunnel
                .read_to_string(&mut verdict)
                .await
                .context("read the end of the tunnel")?;
            ensure!(verdict == INTACT, "the endpoint reports {verdict:?}");
        }
    }
    Ok(())
}

fn check_verdict(fields: &HeaderMap) -> Result<()> {
    let verdict = fields.get(VERDICT).context("no verdict")?;
    ensure!(verdict == INTACT, "the endpoint reports {verdict:?}");
    Ok(())
}
