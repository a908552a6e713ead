//! The tenants' application in the scenario `day`. It serves HTTP/1.1 and gRPC on port 80. After SIGTERM it refuses new
//! connections, and exits when the open ones have closed.

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::Interval;
use tokio_tungstenite::tungstenite::WebSocket;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::Role;

type AnyBody = BoxBody<Bytes, anyhow::Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(("0.0.0.0", 80)).await?;
    socket2::SockRef::from(&listener).listen(4096)?;
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(connections.spawn(serve(accepted?.0))),
            Some(_) = connections.join_next() => {}
            _ = terminate.recv() => break,
        }
    }
    drop(listener);
    connections.join_all().await;
    Ok(())
}

async fn serve(stream: TcpStream) {
    let _ = stream.set_nodelay(true);
    // As on a Windows server, a login lasts as long as its connection.
    let is_logged_in = Cell::new(false);
    let service = service_fn(move |request: Request<Incoming>| {
        if request.headers().contains_key(AUTHORIZATION) {
            is_logged_in.set(true);
        }
        respond(request, is_logged_in.get())
    });
    let server = auto::Builder::new(TokioExecutor::new());
    if let Err(error) = server
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await
    {
        eprintln!("{error:?}");
    }
}

async fn respond(request: Request<Incoming>, is_logged_in: bool) -> Result<Response<AnyBody>> {
    let (uri, response) = (request.uri().clone(), Response::builder());
    let query = uri.query().unwrap_or_default();
    Ok(match Vec::from_iter(uri.path().split('/').skip(1))[..] {
        ["gallery", images, bytes] => {
            let mut page = "<!doctype html><link rel=icon href=data:,>".to_owned();
            for number in 0..images.parse::<usize>()? {
                page += &format!("<img src='/image/{bytes}?{query}-{number}'>");
            }
            response.header(CONTENT_TYPE, "text/html").body(full(page))
        }
        ["image", bytes] => response
            .header(CONTENT_TYPE, "image/bmp")
            .body(full(bitmap(bytes.parse()?))),
        ["repeat", count] => response.body(full(query.repeat(count.parse()?))),
        ["events", count] => {
            let events = Events {
                left: count.parse()?,
                interval: tokio::time::interval(Duration::from_secs(1)),
            };
            response
                .header(CONTENT_TYPE, "text/event-stream")
                .body(events.map_err(Into::into).boxed())
        }
        ["hash"] => {
            let body = request.into_body().collect().await?.to_bytes();
            response.body(full(blake3::hash(&body).to_string()))
        }
        ["chat", "account"] => response
            .status(if is_logged_in { 200 } else { 401 })
            .body(full("")),
        ["chat", "socket"] => {
            let response = create_response_with_body(&request, || full(""))?;
            tokio::spawn(echo_websocket(request));
            Ok(response)
        }
        ["grpc.shop" | "grpc.chat", "Echo"] => {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from(0));
            let echo = request
                .into_body()
                .with_trailers(async { Some(Ok(trailers)) });
            response
                .header(CONTENT_TYPE, "application/grpc")
                .body(echo.map_err(Into::into).boxed())
        }
        _ => response.status(404).body(full("")),
    }?)
}

fn full(body: impl Into<Bytes>) -> AnyBody {
    Full::new(body.into()).map_err(Into::into).boxed()
}

/// A black image in a file of this size.
fn bitmap(bytes: u32) -> Vec<u8> {
    const HEADER: u32 = 54;
    const WIDTH: u32 = 200;
    let height = (bytes - HEADER) / (3 * WIDTH);
    // The last field is one plane of 24 bits.
    let fields = [bytes, 0, HEADER, 40, WIDTH, height, (24 << 16) | 1];
    let mut file = vec![0; bytes as usize];
    file[..2].copy_from_slice(b"BM");
    file[2..30].copy_from_slice(fields.map(u32::to_le_bytes).as_flattened());
    file
}

async fn echo_websocket(request: Request<Incoming>) -> Result<()> {
    let upgraded =
        auto::upgrade::downcast::<TokioIo<TcpStream>>(hyper::upgrade::on(request).await?);
    let stream = upgraded
        .ok()
        .context("not TCP")?
        .io
        .into_inner()
        .into_std()?;
    stream.set_nonblocking(false)?;
    std::thread::spawn(move || {
        let mut socket = WebSocket::from_raw_socket(stream, Role::Server, None);
        while let Ok(message) = socket.read() {
            if message.is_text() {
                let _ = socket.send(message);
            }
        }
    });
    Ok(())
}

/// Server-sent events.
struct Events {
    left: usize,
    interval: Interval,
}

impl Body for Events {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        ready!(self.interval.poll_tick(context));
        self.left -= 1;
        Poll::Ready(Some(Ok(Frame::data("data: tick\n\n".into()))))
    }
}
