//! Ordinary clients on slow lines lose nothing to the limits and timeouts that stop abuse.

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use harness::clients::any::{Client, Version, collect};
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::clients::http3::{H3Connection, Quic};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::Backend;
use harness::wait;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::task::JoinSet;

use crate::every_protocol::{
    edge_for_all, for_every_protocol, for_multiplexed_protocols, get, url,
};

for_every_protocol! {
    a_stream_counts_its_bytes_while_it_runs_and_its_latency_until_the_head,
}

for_multiplexed_protocols! {
    a_page_loads_when_memory_or_descriptors_are_short_and_the_router_says_why_it_is_slow,
    a_draining_router_delivers_the_last_byte_to_a_client_that_still_sends_frames,
    streams_that_wait_for_their_turn_do_not_time_out,
    a_stream_that_is_not_read_times_out_beside_busy_ones_and_is_logged,
}

/// Wide enough that the line holds the data back, as with a browser.
const WIDE: u32 = 15 << 20;
/// HTTP/2's initial window, with which flow control does.
const NARROW: u32 = 65_535;

/// A tenant whose responses all have this size, and an idle neighbour.
fn gallery(bytes: usize, settings: &str) -> (Edge, Backend) {
    let mut edge = edge_for_all("gallery");
    edge.more = format!("{settings}\n");
    let upstreams = [Upstream::plain("idle", &[edge.port(9002)])];
    let neighbour = route_file("globex", &upstreams, &[("globex.example.org", "idle")]);
    edge.routes("globex", &neighbour).unwrap();
    let image = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {bytes}\r\n\r\n{}",
        "x".repeat(bytes)
    );
    let backend = Backend::answering(edge.port(9001), image).unwrap();
    (edge, backend)
}

/// Relays one connection, and delivers the router's bytes at this rate.
async fn slow_line(router: SocketAddr, bytes_per_second: usize) -> Result<SocketAddr> {
    let listener = TcpListener::bind((router.ip(), 0)).await?;
    let address = listener.local_addr()?;
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(32 << 10)?;
    SockRef::from(&socket).set_tcp_mss(1400)?;
    let (mut from_router, mut to_router) = socket.connect(router).await?.into_split();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_router).await });
        let mut piece = vec![0; bytes_per_second / 50];
        while let length @ 1.. = from_router.read(&mut piece).await? {
            to_client.write_all(&piece[..length]).await?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(())
    });
    Ok(address)
}

/// As [`slow_line`], for UDP. What does not fit into the line's queue is lost.
async fn slow_udp_line(router: SocketAddr, bytes_per_second: usize) -> Result<SocketAddr> {
    let near = UdpSocket::bind((router.ip(), 0)).await?;
    let far = UdpSocket::bind((router.ip(), 0)).await?;
    let address = near.local_addr()?;
    SockRef::from(&far).set_recv_buffer_size(32 << 10)?;
    far.connect(router).await?;
    tokio::spawn(async move {
        let (mut up, mut down) = ([0; 2048], [0; 2048]);
        near.connect(near.peek_sender().await?).await?;
        let to_router = async {
            while let Ok(length) = near.recv(&mut up).await {
                let _ = far.send(&up[..length]).await;
            }
        };
        let to_client = async {
            let mut sent = 0;
            while let Ok(length) = far.recv(&mut down).await {
                let _ = near.send(&down[..length]).await;
                sent += length;
                if sent >= bytes_per_second / 50 {
                    sent -= bytes_per_second / 50;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        };
        tokio::join!(to_router, to_client);
        anyhow::Ok(())
    });
    Ok(address)
}

/// Connects over a slow line. The connection's window applies only to HTTP/2.
async fn connect(
    edge: &Edge,
    version: Version,
    [stream_window, connection_window]: [u32; 2],
    bytes_per_second: usize,
) -> Result<Client> {
    let tls = version.tls(&edge.ca);
    if version == Version::H3 {
        let line = slow_udp_line(edge.https[0], bytes_per_second).await?;
        let quic = Quic::connect(&tls, line, HOST, stream_window).await?;
        return Ok(Client::H3(H3Connection::new(quic).await?));
    }
    let mut settings = h2::client::Builder::new();
    settings
        .initial_window_size(stream_window)
        .initial_connection_window_size(connection_window);
    let line = slow_line(edge.https[0], bytes_per_second).await?;
    Ok(Client::H2(
        H2Connection::open_as(&settings, &tls, line, HOST).await?,
    ))
}

/// Starts a GET, and returns a future for the length of its body.
async fn load(client: &mut Client) -> Result<impl Future<Output = Result<usize>> + use<>> {
    let response = client.start(get("/")).await?;
    Ok(async { Ok(collect(response.await?).await?.body().len()) })
}

/// A visitor for each connection window loads all images at once. Returns the bytes that arrived.
fn visit(
    edge: &Edge,
    version: Version,
    windows: &[u32],
    images: usize,
    bytes_per_second: usize,
) -> usize {
    http2::run(async {
        let (mut clients, mut loading) = (Vec::new(), JoinSet::new());
        for window in windows {
            let mut client = connect(edge, version, [WIDE, *window], bytes_per_second).await?;
            for _ in 0..images {
                loading.spawn(load(&mut client).await?);
            }
            clients.push(client);
        }
        let images = loading.join_all().await;
        for client in clients {
            client.close().await;
        }
        images.into_iter().sum()
    })
    .unwrap()
}

fn a_page_loads_when_memory_or_descriptors_are_short_and_the_router_says_why_it_is_slow(
    version: Version,
) {
    for (settings, files, limit) in [
        (
            "limits: {buffer_memory: 8MiB}",
            "--nofile=4096",
            "tenant-buffer-share",
        ),
        ("", "--nofile=600", "tenant-connection-share"),
    ] {
        let (edge, _backend) = gallery(150_000, settings);
        let router = edge.start_under(&["prlimit", files]).unwrap();
        assert_eq!(
            visit(&edge, version, &[WIDE; 3], 40, 1_000_000),
            120 * 150_000,
            "{limit}"
        );
        router
            .wait_for_log(&["slowing requests", "acme", limit])
            .unwrap();
        assert!(router.metric("router_tenant_slowed_total{").unwrap() > 0);
        assert!(!router.log().contains("\"reason\":\""), "{}", router.log());
    }
}

fn a_draining_router_delivers_the_last_byte_to_a_client_that_still_sends_frames(version: Version) {
    for bytes in [60_000, 400_000] {
        let (edge, backend) = gallery(bytes, "");
        let mut router = edge.start().unwrap();
        let received = http2::run(async {
            // The client sends a WINDOW_UPDATE for each third of its window that it has read.
            let window = bytes as u32 / 2;
            let mut client = connect(&edge, version, [window, WIDE], bytes / 6).await?;
            let response = tokio::spawn(load(&mut client).await?);
            while backend.count("GET /") == 0 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            router.terminate();
            response.await?
        });
        assert_eq!(received.unwrap(), bytes);
    }
}

fn streams_that_wait_for_their_turn_do_not_time_out(version: Version) {
    let (edge, _backend) = gallery(20_000, "timeouts: {client_idle: 5s, body_idle: 5s}");
    let router = edge.start().unwrap();
    assert_eq!(
        visit(&edge, version, &[WIDE, NARROW], 100, 125_000),
        200 * 20_000
    );
    assert_eq!(router.metric("router_tenant_slowed_total{").unwrap(), 0);
}

fn a_stream_that_is_not_read_times_out_beside_busy_ones_and_is_logged(version: Version) {
    let (edge, _backend) = gallery(70_000, "timeouts: {body_idle: 5s}");
    let router = edge.start().unwrap();
    http2::run(async {
        let mut client = connect(&edge, version, [NARROW, WIDE], 5_000_000).await?;
        let _unread = client.start(get("/unread")).await?.await?;
        while !router.log().contains("/unread") {
            assert_eq!(load(&mut client).await?.await?, 70_000);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        client.close().await;
        Ok(())
    })
    .unwrap();
    router.wait_for_log(&["/unread", "client-stalled"]).unwrap();
}

#[test]
fn cancellations_that_arrive_together_are_tolerated_and_a_flood_is_not() {
    let (edge, backend) = gallery(2, "");
    let router = edge.start().unwrap();
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags][..],
            &stream.to_be_bytes(),
            payload,
        ]
        .concat()
    };
    let head = [&[0x82, 0x87, 0x84, 1, HOST.len() as u8], HOST.as_bytes()].concat();
    let mut client = TlsClient::new(&edge.ca, &["h2"])
        .connect(edge.https[0], HOST)
        .unwrap();
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    client.send(frame(4, 0, 0, &[])).unwrap();
    let mut streams = (1..).step_by(2);
    // 300 cancelled requests, and one that is answered.
    let mut round = || {
        let mut bytes = Vec::new();
        for stream in streams.by_ref().take(300) {
            bytes.extend(frame(1, 5, stream, &head));
            bytes.extend(frame(3, 0, stream, &[0, 0, 0, 8]));
        }
        let last = streams.next().unwrap();
        client.send([bytes, frame(1, 5, last, &head)].concat())?;
        client.take_through(&frame(0, 1, last, b"xx"))
    };
    round().unwrap();
    assert!(
        backend.count("GET /") < 10,
        "cancelled requests were forwarded"
    );
    assert!((0..200).any(|_| round().is_err()));
    router.wait_for_log(&["http2-cancellation-flood"]).unwrap();
}

fn a_stream_counts_its_bytes_while_it_runs_and_its_latency_until_the_head(version: Version) {
    let edge = edge_for_all("running");
    let _backend = Backend::start(edge.port(9001), |it| {
        it.request()?;
        it.send("HTTP/1.1 200 OK\r\n\r\n12345")?;
        it.until_closed()
    })
    .unwrap();
    let router = edge.start().unwrap();
    let started = std::time::Instant::now();
    let mut client = edge
        .client(version, HOST)
        .unwrap()
        .download(&url("/"))
        .unwrap();
    client.body_mut().read_exact(&mut [0; 5]).unwrap();
    let until_head = started.elapsed();
    router
        .wait_for_metric("router_tenant_bytes_total{", 5)
        .unwrap();
    drop(client);
    wait::until_true("the request to be counted", || {
        router.metric("router_tenant_requests_total{").unwrap() == 1
    })
    .unwrap();
    let metrics = router.admin("/metrics").unwrap();
    let sum = "router_tenant_request_duration_seconds_sum{tenant=\"acme\"} ";
    let latency = metrics.lines().find_map(|it| it.strip_prefix(sum));
    assert!(latency.unwrap().parse::<f64>().unwrap() <= until_head.as_secs_f64());
}
