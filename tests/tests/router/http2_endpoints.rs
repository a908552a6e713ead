//! Endpoints that speak HTTP/2: streams that run out, clients that read slowly, connections that end.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use harness::ca::KeyKind;
use harness::clients::any::Version;
use harness::clients::blocking::{Client, Pending, upload, uploader};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, Conversation};
use harness::servers::http2::Http2Backend;
use harness::servers::nginx::{Ingress, LARGE, Nginx, pattern};
use harness::tool::Tool;
use harness::wait;
use http::{Request, StatusCode};

use crate::every_protocol::{
    edge_for_all, fetch, for_every_protocol, for_multiplexed_protocols, get, post, url,
};

for_every_protocol! {
    long_polls_leave_streams_for_others,
    clients_that_read_slowly_hold_up_nobody,
    connections_that_end_after_few_requests_lose_none,
    what_no_endpoint_has_looked_at_is_sent_anew_whatever_its_method,
    what_an_endpoint_may_have_done_is_not_done_twice,
    a_body_that_was_not_kept_is_not_sent_in_part,
    a_client_that_waits_for_100_gets_it,
    nobody_is_told_to_go_on_when_there_is_no_endpoint,
}

for_multiplexed_protocols! {
    max_body_size_limits_each_message_of_a_grpc_call,
}

/// An edge whose [`HOST`] leads to endpoints of HTTP/2 in plain text.
fn edge(label: &str, ports: &[u16], more: &str) -> (Edge, Vec<SocketAddr>) {
    let mut edge = Edge::new(label).unwrap();
    edge.more = more.into();
    edge.http3 = true;
    edge.certificate("acme", &["*.acme.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let endpoints: Vec<SocketAddr> = ports.iter().map(|port| edge.port(*port)).collect();
    let upstream = Upstream {
        protocol: "http2",
        ..Upstream::plain("workers", &endpoints)
    };
    let routes = route_file("acme", &[upstream], &[(HOST, "workers")]);
    edge.routes("acme", &routes).unwrap();
    (edge, endpoints)
}

/// Starts a GET beside those that run: on the last connection, or on a new one for HTTP/1.1.
fn start_beside(clients: &mut Vec<Client>, edge: &Edge, version: Version, path: &str) -> Pending {
    if clients.is_empty() || version == Version::H1 {
        clients.push(edge.client(version, HOST).unwrap());
    }
    clients.last_mut().unwrap().start(get(path)).unwrap()
}

fn nginx(edge: &Edge, like: Ingress<'_>) -> Nginx {
    Ingress {
        plain_http2: true,
        ..like
    }
    .start(edge.folder())
    .unwrap()
}

fn long_polls_leave_streams_for_others(version: Version) {
    let (edge, at) = edge("h2e-polls", &[31380], "timeouts: {upstream_idle: 1s}\n");
    let (polled, answer) = Backend::gated(edge.port(9001)).unwrap();
    let _nginx = nginx(
        &edge,
        Ingress {
            streams: 8,
            websocket: Some(polled.address()),
            ..Ingress::plain("acme", "a1", at[0])
        },
    );
    let router = edge.start().unwrap();
    let (mut clients, mut polls) = (Vec::new(), Vec::new());
    let mut start = |path| start_beside(&mut clients, &edge, version, path);
    for count in 1..=50 {
        polls.push(start("/ws"));
        if count % 8 == 0 {
            // Exactly as many as fit on the connections there are.
            assert_eq!(start("/hello").response().unwrap().status(), 200, "{count}");
        }
    }
    assert_eq!(fetch(&edge, version, HOST).status(), 200);
    drop(answer);
    for poll in polls {
        assert_eq!(poll.response().unwrap().body(), "ok");
    }
    wait::until_true("connections that nobody needs to be closed", || {
        let open = Tool::new("ss")
            .args(["-Htn", "state", "established", "src", &at[0].to_string()])
            .succeed()
            .unwrap();
        open.trim().is_empty()
    })
    .unwrap();
    drop(router);
}

fn clients_that_read_slowly_hold_up_nobody(version: Version) {
    let (edge, at) = edge("h2e-slow", &[31380], "");
    let _nginx = nginx(&edge, Ingress::plain("acme", "a1", at[0]));
    let _router = edge.start().unwrap();
    let mut slow = Vec::new();
    let download = |_| {
        start_beside(&mut slow, &edge, version, "/files/large")
            .head()
            .unwrap()
    };
    let mut unread = Vec::from_iter((0..60).map(download));
    let mut client = edge.client(version, HOST).unwrap();
    assert!(*client.exchange(get("/files/large")).unwrap().body() == pattern(LARGE));
    // What was not read was not lost either.
    let (mut kept, mut whole) = (unread.swap_remove(30), Vec::new());
    drop(unread);
    kept.body_mut().read_to_end(&mut whole).unwrap();
    assert!(whole == pattern(LARGE));
}

fn connections_that_end_after_few_requests_lose_none(version: Version) {
    let (edge, at) = edge("h2e-requests", &[31380], "");
    let nginx = nginx(
        &edge,
        Ingress {
            requests: 25,
            ..Ingress::plain("acme", "a1", at[0])
        },
    );
    let _router = edge.start().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = edge.client(version, HOST).unwrap();
                let streams = if version == Version::H1 { 1 } else { 10 };
                for request in [get, post].repeat(250 / streams) {
                    let start = |_| client.start(request("/hello")).unwrap();
                    for pending in Vec::from_iter((0..streams).map(start)) {
                        assert_eq!(pending.response().unwrap().status(), 200);
                    }
                }
            });
        }
    });
    assert_eq!(nginx.answered(), 2_000, "each request once");
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const REFUSED_STREAM: u32 = 7;

/// Sends one frame (RFC 9113, section 4.1).
fn send(to: &mut Conversation, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    to.send(frame)
}

/// What an endpoint does with a request that has come as a whole, or so far.
#[derive(Clone, Copy)]
enum Does {
    Answer,
    /// RST_STREAM with REFUSED_STREAM.
    Refuse,
    /// GOAWAY that names no stream, and the connection stays open for a while.
    Leave,
    /// GOAWAY that names the request, and the connection ends.
    Break,
}

/// An endpoint of HTTP/2 that treats its first request as told once so many bytes of it have come,
/// and answers all others. Gives the bodies that came, each with its connection's number.
fn endpoint(address: SocketAddr, first: Does, after: usize) -> (Backend, Bodies) {
    let bodies = Bodies::default();
    let (written, requests) = (bodies.clone(), AtomicUsize::new(0));
    let backend = Backend::start(address, move |conversation| {
        conversation.exactly(24)?;
        send(conversation, SETTINGS, 0, 0, &[])?;
        // Room for all that the tests send.
        send(conversation, WINDOW_UPDATE, 0, 0, &[0, 16, 0, 0])?;
        let mut body = Vec::new();
        let mut refused = 0;
        let mut does = Does::Answer;
        loop {
            let head = conversation.exactly(9)?;
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let payload = conversation.exactly(length as usize)?;
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            if stream == refused {
                // What was under way when it was refused, and SETTINGS.
                continue;
            }
            let ended = head[4] & END_STREAM != 0;
            match head[3] {
                HEADERS => {
                    body.clear();
                    send(conversation, WINDOW_UPDATE, 0, stream, &[0, 16, 0, 0])?;
                    does = match requests.fetch_add(1, Ordering::SeqCst) {
                        0 => first,
                        _ => Does::Answer,
                    };
                }
                DATA => body.extend(&payload),
                _ => continue,
            }
            let due = match does {
                Does::Answer => ended,
                _ => body.len() >= after,
            };
            if !due {
                continue;
            }
            written.0.lock().unwrap().push(body.clone());
            match does {
                Does::Answer => send(conversation, HEADERS, 5, stream, &[0x88])?,
                Does::Refuse => {
                    refused = stream;
                    send(
                        conversation,
                        RESET,
                        0,
                        stream,
                        &REFUSED_STREAM.to_be_bytes(),
                    )?;
                }
                Does::Leave => {
                    send(conversation, GOAWAY, 0, 0, &[0; 8])?;
                    return conversation.until_closed();
                }
                Does::Break => {
                    let last = [stream.to_be_bytes(), [0; 4]].concat();
                    return send(conversation, GOAWAY, 0, 0, &last);
                }
            }
        }
    })
    .unwrap();
    (backend, bodies)
}

#[derive(Clone, Default)]
struct Bodies(std::sync::Arc<std::sync::Mutex<Vec<Vec<u8>>>>);

impl Bodies {
    fn take(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// POSTs a body of unknown length, and returns the status.
fn post_pieces(client: &mut Client, pieces: &[&[u8]]) -> StatusCode {
    let pieces = Vec::from_iter(pieces.iter().map(|it| Bytes::copy_from_slice(it)));
    let request = Request::post(url("/")).body(upload(pieces)).unwrap();
    client.exchange(request).unwrap().status()
}

fn what_no_endpoint_has_looked_at_is_sent_anew_whatever_its_method(version: Version) {
    for (label, does) in [("h2e-refused", Does::Refuse), ("h2e-leaves", Does::Leave)] {
        // Before anything of the body has come, after some of it, and after all.
        for after in [0, 5, 15] {
            let (edge, at) = edge(label, &[9001], "");
            let (_endpoint, bodies) = endpoint(at[0], does, after);
            let _router = edge.start().unwrap();
            let mut client = edge.client(version, HOST).unwrap();
            let status = post_pieces(&mut client, &[b"one, ", b"two, ", b"three"]);
            assert_eq!(status, 200, "{label} after {after}");
            let came = bodies.take();
            assert_eq!(
                came.last().unwrap(),
                b"one, two, three",
                "{label} after {after}"
            );
            assert_eq!(came.len(), 2, "{label} after {after}");
        }
    }
}

fn what_an_endpoint_may_have_done_is_not_done_twice(version: Version) {
    let (edge, at) = edge("h2e-done", &[9001], "");
    let (_endpoint, bodies) = endpoint(at[0], Does::Break, 5);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(client.exchange(post("/")).unwrap().status(), 502);
    assert_eq!(bodies.take(), [b"hello"]);
}

fn a_body_that_was_not_kept_is_not_sent_in_part(version: Version) {
    let (edge, at) = edge("h2e-long", &[9001], "");
    let (_endpoint, bodies) = endpoint(at[0], Does::Leave, 100_000);
    let _router = edge.start().unwrap();
    let client = || edge.client(version, HOST).unwrap();
    assert_eq!(post_pieces(&mut client(), &[&pattern(100_000)]), 502);
    assert_eq!(post_pieces(&mut client(), &[b"short"]), 200);
    assert_eq!(bodies.take().last().unwrap(), b"short");
}

fn a_client_that_waits_for_100_gets_it(version: Version) {
    let (edge, at) = edge("h2e-expect", &[31380], "");
    let nginx = nginx(&edge, Ingress::plain("acme", "a1", at[0]));
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for (name, headers, status) in [
        (
            "length",
            &[("expect", "100-continue"), ("content-length", "5")][..],
            201,
        ),
        ("streamed", &[("expect", "100-continue")], 201),
        ("length", &[("content-length", "5")], 204),
    ] {
        let (writer, content) = uploader();
        let mut request = Request::put(url(&format!("/upload/{name}")));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let pending = client.start(request.body(content).unwrap()).unwrap();
        if headers[0].0 == "expect" {
            assert_eq!(pending.interim().unwrap().status(), 100, "{name}");
        }
        writer.finish("hello");
        pending
            .interim()
            .expect_err("an interim response that nobody asked for");
        assert_eq!(pending.response().unwrap().status(), status, "{name}");
        assert_eq!(nginx.uploaded(name).unwrap(), b"hello");
    }
}

fn nobody_is_told_to_go_on_when_there_is_no_endpoint(version: Version) {
    let (edge, _) = edge("h2e-nobody", &[9001], "");
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let (_writer, content) = uploader();
    let request = Request::put(url("/"))
        .header("content-length", 5)
        .header("expect", "100-continue");
    let pending = client.start(request.body(content).unwrap()).unwrap();
    pending.interim().unwrap_err();
    assert_eq!(pending.response().unwrap().status(), 503);
}

fn max_body_size_limits_each_message_of_a_grpc_call(version: Version) {
    let edge = edge_for_all("grpc-limit");
    let routes = format!(
        "tenant: acme\nupstreams: {{api: {{endpoints: ['{}'], protocol: http2}}}}\nroutes: [{{host: {HOST}, upstream: api, max_body_size: 1KiB}}]\n",
        edge.port(9001)
    );
    edge.routes("acme", &routes).unwrap();
    let _backend =
        Http2Backend::start(edge.port(9001), 10, |mut request, mut respond| async move {
            while request.body_mut().data().await.transpose()?.is_some() {}
            respond.send_response(http::Response::new(()), true)?;
            Ok(())
        })
        .unwrap();
    let _router = edge.start().unwrap();
    for (kind, length, status) in [
        ("application/grpc", 1024_u32, 200),
        ("application/grpc", 1025, 413),
        ("text/plain", 500, 413),
    ] {
        let message = [&[0][..], &length.to_be_bytes(), &vec![0; length as usize]].concat();
        let request = Request::post(url("/")).header("content-type", kind);
        let request = request.body(upload([message.repeat(10).into()])).unwrap();
        let response = edge.client(version, HOST).unwrap().exchange(request);
        assert_eq!(response.unwrap().status(), status, "{kind} {length}");
    }
}
