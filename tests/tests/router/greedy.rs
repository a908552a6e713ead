//! A tenant whose clients and endpoints hold on to whatever they can, and its neighbour.

use std::any::Any;
use std::future::poll_fn;
use std::time::Duration;

use anyhow::Result;
use harness::ca::KeyKind;
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::Edge;
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;

pub(crate) const NEIGHBOUR: &str = "neighbour.example.org";
/// Far more than the buffers on the way.
const CHUNKS: usize = 1024;
static CHUNK: [u8; 65536] = [b'x'; 65536];

/// Opens a connection and leaves it in some state.
pub(crate) type Client = fn(&Edge) -> Result<Connection>;

/// Clients that hold a connection without an admitted request.
pub(crate) const SQUATTERS: [(&str, Client); 5] = [
    ("idle", |edge| send(edge, "small", "")),
    ("partial head", |edge| {
        send(edge, "small", "GET / HTTP/1.1\r\n")
    }),
    ("partial handshake", |edge| {
        let mut client = hello(edge, "small")?;
        client.take(1)?;
        Ok(client)
    }),
    ("lingering", |edge| {
        send(
            edge,
            "small",
            "POST / HTTP/1.1\r\nContent-Length: 9999\r\n\r\n",
        )
    }),
    ("unread HTTP/2 response", |edge| http2(edge, "small", 0)),
];

/// Clients whose transfers stall.
pub(crate) const STALLERS: [(&str, Client); 8] = [
    ("HTTP/1.1 from HTTP/1.1", |edge| request(edge, "large", "")),
    ("HTTP/1.1 from HTTP/2", |edge| request(edge, "h2", "")),
    ("HTTP/2 from HTTP/1.1", |edge| http2(edge, "large", 0)),
    ("HTTP/2 from HTTP/2", |edge| http2(edge, "h2", 0)),
    ("HTTP/2 with an open window", |edge| {
        http2(edge, "large", 1 << 30)
    }),
    ("WebSocket", |edge| {
        request(
            edge,
            "tunnel",
            "Connection: Upgrade\r\nUpgrade: websocket\r\n",
        )
    }),
    ("passthrough", |edge| hello(edge, "passthrough")),
    ("upload", |edge| {
        let mut client = request(edge, "deaf", "Content-Length: 100000000\r\n")?;
        client.set_patience(Duration::from_millis(50))?;
        let _stalled = (0..CHUNKS).try_for_each(|_| client.send(&CHUNK[..]));
        Ok(client)
    }),
];

/// The tenants `greedy` and `neighbour`, and their endpoints. Nothing times out.
pub(crate) fn edge(limits: &str) -> (Edge, impl Any + use<>) {
    let mut edge = Edge::new("shares").unwrap();
    edge.more = format!(
        "limits: {{{limits}}}\ntimeouts: {{handshake: 1h, request_head: 1h, client_idle: 1h, body_idle: 1h}}\n"
    );
    edge.certificate("all", &["*.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let route = |tenant, name, port, more| {
        let text = format!(
            "tenant: {tenant}\nupstreams: {{{name}: {{endpoints: ['{}'], {more}}}}}\nroutes: [{{host: {name}.example.org, upstream: {name}}}]\n",
            edge.port(port)
        );
        edge.routes(name, &text).unwrap();
        edge.port(port)
    };
    let flood = |address, head: &'static str| {
        Backend::start(address, move |it| {
            it.some()?;
            it.send(head)?;
            (0..CHUNKS).try_for_each(|_| it.send(&CHUNK[..]))
        })
    };
    let backends = [
        Backend::hanging(route("neighbour", "neighbour", 9001, "")),
        Backend::hanging(route("greedy", "small", 9002, "")),
        flood(
            route("greedy", "large", 9003, ""),
            "HTTP/1.1 200 OK\r\n\r\n",
        ),
        flood(
            route("greedy", "passthrough", 9004, "passthrough: true"),
            "",
        ),
        flood(
            route("greedy", "tunnel", 9005, ""),
            "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
        ),
    ];
    let deaf = std::net::TcpListener::bind(route("greedy", "deaf", 9006, ""));
    let h2 = Http2Backend::start(
        route("greedy", "h2", 9007, "protocol: http2"),
        100,
        |_, mut respond| async move {
            let mut body = respond.send_response(http::Response::new(()), false)?;
            (0..CHUNKS).try_for_each(|_| body.send_data(CHUNK[..].into(), false))?;
            poll_fn(|cx| body.poll_reset(cx)).await?;
            Ok(())
        },
    );
    route("neighbour", "download", 9003, "");
    (
        edge,
        (backends.map(Result::unwrap), deaf.unwrap(), h2.unwrap()),
    )
}

pub(crate) fn request(edge: &Edge, name: &str, fields: &str) -> Result<Connection> {
    send(
        edge,
        name,
        &format!("GET / HTTP/1.1\r\nHost: {name}.example.org\r\n{fields}\r\n"),
    )
}

fn send(edge: &Edge, name: &str, text: &str) -> Result<Connection> {
    let mut client = edge.connect(&format!("{name}.example.org"))?;
    client.send(text)?;
    Ok(client)
}

/// Sends only a ClientHello.
fn hello(edge: &Edge, name: &str) -> Result<Connection> {
    let (config, mut hello) = (TlsClient::new(&edge.ca, &[]).config(), Vec::new());
    rustls::ClientConnection::new(config, format!("{name}.example.org").try_into()?)?
        .write_tls(&mut hello)?;
    let mut client = Connection::plain(edge.https[0])?;
    client.send(hello)?;
    Ok(client)
}

/// Sends a GET with this stream window, and reads nothing.
fn http2(edge: &Edge, name: &str, window: u32) -> Result<Connection> {
    let host = format!("{name}.example.org");
    let frame = |kind, flags, stream, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
            payload,
        ]
        .concat()
    };
    let settings = frame(4, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat());
    let update = frame(8, 0, 0, &[64, 0, 0, 0]);
    let headers = frame(
        1,
        5,
        1,
        &[&[0x82, 0x87, 0x84, 1, host.len() as u8], host.as_bytes()].concat(),
    );
    let mut client = TlsClient::new(&edge.ca, &["h2"]).connect(edge.https[0], &host)?;
    client.send(
        [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            settings,
            update,
            headers,
        ]
        .concat(),
    )?;
    Ok(client)
}

/// The metric of what a tenant lost.
pub(crate) fn dropped(tenant: &str, kind: &str) -> String {
    format!("router_tenant_dropped_total{{tenant=\"{tenant}\",kind=\"{kind}")
}
