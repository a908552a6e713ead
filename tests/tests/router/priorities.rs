//! What a visitor on a slow or distant line gets first.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use harness::clients::any::Version;
use harness::clients::blocking::Client;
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
}

/// Responds to `/N` with N bytes.
fn serve_sizes(conversation: &mut Conversation) -> io::Result<()> {
    while let Some(request) = conversation.request()? {
        let request = String::from_utf8_lossy(&request).into_owned();
        let size: usize = request.split(['/', ' ']).nth(2).unwrap().parse().unwrap();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n");
        conversation.send([head.into_bytes(), vec![0; size]].concat())?;
    }
    Ok(())
}

fn an_urgent_response_overtakes_images(version: Version) {
    const IMAGES: usize = 20;
    const SCRIPT_BYTES: usize = 400_000;
    let mut network = Network::new().unwrap();
    let [router_host, visitor] = ["edge", "visitor"].map(|name| network.host(name).unwrap());
    let _line = Line::to(&visitor, Shape::new(8_000, Duration::from_millis(40))).unwrap();
    let mut edge = edge_for_all("priorities");
    edge.move_to(&router_host);
    let backend = Backend::start_in(
        &router_host.namespace,
        (router_host.v4, 9001).into(),
        serve_sizes,
    )
    .unwrap();
    let routes = route_file(
        "acme",
        &[Upstream::plain("workers", &[backend.address()])],
        &[(HOST, "workers")],
    );
    edge.routes("acme", &routes).unwrap();
    let _router = edge.start().unwrap();
    let tls = version.tls(&edge.ca);
    let mut client = visitor
        .namespace
        .run(|| Client::open(&tls, edge.https[0], HOST))
        .unwrap();
    let request = |size: usize, priority: &str| {
        let mut request = get(&format!("/{size}"));
        request
            .headers_mut()
            .insert("priority", priority.parse().unwrap());
        request
    };
    let image_bytes = Arc::new(AtomicUsize::new(0));
    for _ in 0..IMAGES {
        let image = client.start(request(1_000_000, "u=5, i")).unwrap();
        let image_bytes = Arc::clone(&image_bytes);
        thread::spawn(move || {
            let mut body = image.head().unwrap().into_body();
            while let Ok(read @ 1..) = body.read(&mut [0; 16 << 10]) {
                image_bytes.fetch_add(read, Relaxed);
            }
        });
    }
    wait::until_true("the images to load", || image_bytes.load(Relaxed) > 500_000).unwrap();

    let before = image_bytes.load(Relaxed);
    let script = client.exchange(request(SCRIPT_BYTES, "u=1")).unwrap();
    let meanwhile = image_bytes.load(Relaxed) - before;
    assert_eq!(script.body().len(), SCRIPT_BYTES);
    // With equal turns, each image would have got as much as the script.
    assert!(
        meanwhile < IMAGES * SCRIPT_BYTES / 4,
        "the images got {meanwhile} bytes meanwhile"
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
    let first_large = sizes.iter().position(|size| *size > 4200).unwrap();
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
