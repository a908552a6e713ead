//! What a visitor on a slow or distant line gets first.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use harness::clients::any::Version;
use harness::clients::blocking::Client;
use harness::edge::router::Router;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Network;
use harness::servers::backend::{Backend, Conversation};
use harness::tool::Tool;
use harness::wait;
use rustls::{ClientConnection, StreamOwned};

use crate::every_protocol::{edge_for_all, for_multiplexed_protocols, get};

for_multiplexed_protocols! {
    an_urgent_response_overtakes_images,
    urgent_responses_starve_no_other,
    a_clicked_download_yields_to_the_page,
    events_keep_up_beside_downloads,
}

const EVENT: &str = "data: {\"price\": 10.25}\n\n";
const EVENTS: usize = 300;

/// Responds to `/N` with N bytes, and to `/events` with one chunk for each event.
fn serve_sizes(conversation: &mut Conversation) -> io::Result<()> {
    while let Some(request) = conversation.request()? {
        let request = String::from_utf8_lossy(&request).into_owned();
        if request.starts_with("GET /events ") {
            let chunks = format!("{:x}\r\n{EVENT}\r\n", EVENT.len()).repeat(EVENTS);
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            conversation.send(format!("{head}{chunks}0\r\n\r\n"))?;
            continue;
        }
        let size: usize = request.split(['/', ' ']).nth(2).unwrap().parse().unwrap();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n");
        conversation.send([head.into_bytes(), vec![0; size]].concat())?;
    }
    Ok(())
}

/// A client of a router that is behind a line of 8 Mbit/s.
struct SlowVisit {
    client: Client,
    downloaded_bytes: Arc<AtomicUsize>,
    _router: Router,
    _backend: Backend,
    _edge: Edge,
    _line: Line,
    _network: Network,
}

impl SlowVisit {
    fn start(version: Version) -> Self {
        let mut network = Network::new().unwrap();
        let [router_host, visitor] = ["edge", "visitor"].map(|name| network.host(name).unwrap());
        let line = Line::to(&visitor, Shape::new(8_000, Duration::from_millis(40))).unwrap();
        let mut edge = edge_for_all("priorities");
        edge.move_to(&router_host);
        let address = (router_host.v4, 9001).into();
        let backend = Backend::start_in(&router_host.namespace, address, serve_sizes).unwrap();
        let routes = route_file(
            "acme",
            &[Upstream::plain("workers", &[backend.address()])],
            &[(HOST, "workers")],
        );
        edge.routes("acme", &routes).unwrap();
        let router = edge.start().unwrap();
        let tls = version.tls(&edge.ca);
        let client = visitor
            .namespace
            .run(|| Client::open(&tls, edge.https[0], HOST))
            .unwrap();
        Self {
            client,
            downloaded_bytes: Arc::default(),
            _router: router,
            _backend: backend,
            _edge: edge,
            _line: line,
            _network: network,
        }
    }

    /// Starts downloads, and waits until they fill the line.
    fn download(&mut self, count: usize, bytes: usize, priority: &str) {
        for _ in 0..count {
            let mut request = get(&format!("/{bytes}"));
            request
                .headers_mut()
                .insert("priority", priority.parse().unwrap());
            let download = self.client.start(request).unwrap();
            let downloaded_bytes = Arc::clone(&self.downloaded_bytes);
            thread::spawn(move || {
                let mut body = download.head().unwrap().into_body();
                while let Ok(read @ 1..) = body.read(&mut [0; 16 << 10]) {
                    downloaded_bytes.fetch_add(read, Relaxed);
                }
            });
        }
        let is_full = || self.downloaded_bytes.load(Relaxed) > 500_000;
        wait::until_true("the downloads to start", is_full).unwrap();
    }

    /// Returns how much the downloads have received while a response of this size arrived.
    fn downloaded_during(&mut self, path: &str, bytes: usize, priority: &str) -> usize {
        let mut request = get(path);
        request
            .headers_mut()
            .insert("priority", priority.parse().unwrap());
        let before = self.downloaded_bytes.load(Relaxed);
        assert_eq!(self.client.exchange(request).unwrap().body().len(), bytes);
        self.downloaded_bytes.load(Relaxed) - before
    }
}

fn an_urgent_response_overtakes_images(version: Version) {
    const IMAGES: usize = 20;
    const SCRIPT_BYTES: usize = 400_000;
    let mut visit = SlowVisit::start(version);
    visit.download(IMAGES, 1_000_000, "u=5, i");
    let meanwhile = visit.downloaded_during(&format!("/{SCRIPT_BYTES}"), SCRIPT_BYTES, "u=1");
    // With equal turns, each image would have got as much as the script.
    assert!(
        meanwhile < IMAGES * SCRIPT_BYTES / 4,
        "the images got {meanwhile} bytes meanwhile"
    );
}

fn urgent_responses_starve_no_other(version: Version) {
    let mut visit = SlowVisit::start(version);
    visit.download(4, 4_000_000, "u=1, i");
    // An eighth of the line, and what was buffered before.
    for (bytes, most_bytes) in [(500, 2_000_000), (100_000, 4_000_000)] {
        let meanwhile = visit.downloaded_during(&format!("/{bytes}"), bytes, "u=5");
        assert!(
            meanwhile < most_bytes,
            "{bytes} bytes waited for {meanwhile}"
        );
    }
}

/// The priorities are Chromium's, for a link and for `fetch`.
fn a_clicked_download_yields_to_the_page(version: Version) {
    const RESPONSE_BYTES: usize = 1_000_000;
    let mut visit = SlowVisit::start(version);
    visit.download(1, 25_000_000, "u=0, i");
    let path = format!("/{RESPONSE_BYTES}");
    let meanwhile = visit.downloaded_during(&path, RESPONSE_BYTES, "u=1, i");
    assert!(
        meanwhile < RESPONSE_BYTES,
        "the download got {meanwhile} bytes meanwhile"
    );
}

fn events_keep_up_beside_downloads(version: Version) {
    let mut visit = SlowVisit::start(version);
    visit.download(20, 1_200_000, "u=3, i");
    let meanwhile = visit.downloaded_during("/events", EVENTS * EVENT.len(), "u=3, i");
    // With a turn for each event, the downloads would end first.
    assert!(
        meanwhile < 8_000_000,
        "the events waited for {meanwhile} bytes"
    );
}

/// Keeps what it has read.
struct Recording(TcpStream, Vec<u8>);

impl Read for Recording {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.extend_from_slice(&buffer[..read]);
        Ok(read)
    }
}

impl Write for Recording {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.0.write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[test]
fn tls_records_are_small_at_first_and_full_later() {
    let edge = Edge::with_backend("small-records", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), serve_sizes).unwrap();
    let _router = edge.start().unwrap();
    let session =
        ClientConnection::new(Version::H1.tls(&edge.ca).config(), HOST.try_into().unwrap());
    let tcp = TcpStream::connect(edge.https[0]).unwrap();
    let mut client = StreamOwned::new(session.unwrap(), Recording(tcp, Vec::new()));
    write!(client, "GET /500000 HTTP/1.1\r\nHost: {HOST}\r\n\r\n").unwrap();
    client.read_exact(&mut vec![0; 500_000]).unwrap();
    let mut sizes = Vec::new();
    let mut received = &client.sock.1[..];
    while let [_, _, _, high, low, rest @ ..] = received {
        let size = usize::from(u16::from_be_bytes([*high, *low]));
        sizes.push(size);
        received = rest.get(size..).unwrap_or_default();
    }
    let first_large = sizes.iter().position(|size| *size > 1400).unwrap();
    assert!(
        sizes[..first_large].iter().sum::<usize>() >= 60_000,
        "{sizes:?}"
    );
    assert!(sizes.iter().any(|size| *size > 16_000), "{sizes:?}");
}

#[test]
fn clients_get_bbr_whatever_the_hosts_default_is() {
    let mut network = Network::new().unwrap();
    let host = network.host("edge").unwrap();
    let run = |program, arguments: &[&str]| {
        Tool::new(program)
            .args(arguments)
            .namespace(Some(&host.namespace))
            .succeed()
            .unwrap()
    };
    run("sysctl", &["-w", "net.ipv4.tcp_congestion_control=reno"]);
    let mut edge = Edge::with_backend("bbr", 9001).unwrap();
    edge.move_to(&host);
    let router = edge.start().unwrap();
    let _client = router.connect(edge.https[0]).unwrap();
    let sockets = run("ss", &["-Htni", "sport", "443"]);
    // A kernel may lack the module.
    assert_ne!(
        sockets.contains("bbr"),
        router.log().contains("cannot use BBR"),
        "{sockets}"
    );
}
