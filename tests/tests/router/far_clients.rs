//! Uploads over HTTP/2 from far away: as fast as their line, and in bounded memory.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// How long a byte is under way.
const WAY: Duration = Duration::from_millis(25);

/// A long line to `to`: whatever comes arrives [`WAY`] later, however much it is.
async fn line(to: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind((to.ip(), 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            carry(near_in, far_out);
            carry(far_in, near_out);
        }
    });
    Ok(address)
}

fn carry(mut from: tokio::net::tcp::OwnedReadHalf, mut to: tokio::net::tcp::OwnedWriteHalf) {
    let (sender, mut receiver) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, piece)) = receiver.recv().await {
            tokio::time::sleep_until(due.into()).await;
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
    });
    tokio::spawn(async move {
        let mut piece = vec![0; 128 * 1024];
        while let Ok(length @ 1..) = from.read(&mut piece).await {
            let _ = sender.send((Instant::now() + WAY, piece[..length].to_vec()));
        }
    });
}

/// Sends what the window allows until `length` bytes have gone, or nothing has moved for `patience`.
async fn send(
    body: &mut h2::SendStream<Bytes>,
    length: usize,
    patience: Duration,
) -> Result<usize> {
    let piece = Bytes::from(vec![0; 64 * 1024]);
    let mut sent = 0;
    while sent < length {
        body.reserve_capacity(piece.len().min(length - sent));
        let room = poll_fn(|cx| body.poll_capacity(cx));
        let Ok(room) = tokio::time::timeout(patience, room).await else {
            return Ok(sent);
        };
        let room = room.unwrap()?.min(length - sent);
        sent += room;
        body.send_data(piece.slice(..room), sent == length)?;
    }
    Ok(sent)
}

#[test]
fn an_upload_fills_a_long_line() {
    const LENGTH: usize = 16 * 1024 * 1024;
    let edge = Edge::with_backend("far-upload", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), |conversation| {
        while conversation.head()?.is_some() {
            conversation.swallow(LENGTH as u64)?;
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    let window = http2::run(async {
        let address = line(edge.https[0]).await?;
        let mut client = h2::client::Builder::new();
        client.max_send_buffer_size(LENGTH);
        let connection = H2Connection::open_as(&client, &tls, address, HOST).await?;
        let put = async || {
            let request = Request::put(format!("https://{HOST}/"))
                .header("content-length", LENGTH)
                .body(())?;
            let mut ready = connection.requests.clone().ready().await?;
            anyhow::Ok(ready.send_request(request, false)?)
        };
        for _ in 0..2 {
            let (answer, mut body) = put().await?;
            assert_eq!(send(&mut body, LENGTH, Duration::MAX).await?, LENGTH);
            assert_eq!(http2::read(answer).await?.status, 200);
        }
        // What a new stream may send before it hears from the router.
        let (_answer, mut body) = put().await?;
        body.reserve_capacity(LENGTH);
        Ok(poll_fn(|cx| body.poll_capacity(cx)).await.unwrap()?)
    })
    .unwrap();
    assert!(
        window >= 4 * 64 * 1024,
        "{window} bytes for each round trip"
    );
}

#[test]
fn what_an_endpoint_does_not_read_stays_with_the_client() {
    const CLIENTS: usize = 16;
    let edge = Edge::with_backend("far-stalled", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), |conversation| {
        conversation.head()?;
        std::thread::sleep(Duration::from_secs(10));
        Ok(())
    })
    .unwrap();
    let router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    let before = router.process.resident_bytes().unwrap();
    let sent = http2::run(async {
        let address = line(edge.https[0]).await?;
        let mut uploads = Vec::new();
        for _ in 0..CLIENTS {
            let connection = H2Connection::open(&tls, address, HOST).await?;
            let request = Request::put(format!("https://{HOST}/")).body(())?;
            let mut ready = connection.requests.clone().ready().await?;
            let (_answer, mut body) = ready.send_request(request, false)?;
            uploads.push(tokio::spawn(async move {
                let sent = send(&mut body, usize::MAX, 20 * WAY).await;
                // Held until all are done: a reset would free what is kept.
                sent.map(|sent| (sent, connection, _answer, body))
            }));
        }
        let mut sent = Vec::new();
        for upload in uploads {
            sent.push(upload.await??);
        }
        let grown = router.process.resident_bytes()?.saturating_sub(before);
        let most = sent.iter().map(|it| it.0).max().unwrap_or_default();
        // Windows and buffers of a client, twice.
        assert!(
            grown < (CLIENTS * 1024 * 1024) as u64,
            "grew by {} KiB",
            grown / 1024
        );
        Ok(most)
    })
    .unwrap();
    assert!(
        sent < 2 * 1024 * 1024,
        "{sent} bytes were taken for an endpoint that reads nothing"
    );
}
