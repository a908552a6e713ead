//! Endpoints that speak HTTP/2: streams that run out, clients that read slowly, connections that end.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use harness::ca::KeyKind;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, Conversation};
use harness::servers::http2::Http2Backend;
use harness::servers::nginx::{Ingress, LARGE, Nginx, pattern};
use harness::tool::Tool;
use harness::{folder, wait};

/// An edge whose [`HOST`] leads to endpoints of HTTP/2 in plain text.
fn edge(label: &str, ports: &[u16], more: &str) -> (Edge, Vec<SocketAddr>) {
    let mut edge = Edge::new(label).unwrap();
    edge.more = more.into();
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

fn nginx(edge: &Edge, like: Ingress<'_>) -> Nginx {
    Ingress {
        plain_http2: true,
        ..like
    }
    .start(edge.folder())
    .unwrap()
}

fn get(path: &str) -> http::Request<()> {
    http::Request::get(format!("https://{HOST}{path}"))
        .body(())
        .unwrap()
}

#[test]
fn long_polls_leave_streams_for_others() {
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
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let mut polls = Vec::new();
        for count in 1..=50 {
            polls.push(client.start(get("/ws")).await?);
            if count % 8 == 0 {
                // Exactly as many as fit on the connections there are.
                assert_eq!(client.get(HOST, "/hello").await?.status, 200, "{count}");
            }
        }
        let mut old = edge.connect(HOST)?;
        let request = format!("GET /hello HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        assert_eq!(old.exchange(request)?.status, 200);
        drop(answer);
        for poll in polls {
            assert_eq!(http2::read(poll).await?.body, b"ok");
        }
        Ok(())
    })
    .unwrap();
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

#[test]
fn clients_that_read_slowly_hold_up_nobody() {
    let (edge, at) = edge("h2e-slow", &[31380], "");
    let _nginx = nginx(&edge, Ingress::plain("acme", "a1", at[0]));
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut slow = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let mut unread = Vec::new();
        for _ in 0..60 {
            unread.push(slow.start(get("/files/large")).await?.await?);
        }
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let answer = client.get(HOST, "/files/large").await?;
        assert!(answer.body == pattern(LARGE));
        // What was not read was not lost either.
        let (_, mut body) = unread.swap_remove(30).into_parts();
        drop(unread);
        let mut whole = Vec::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            whole.extend_from_slice(&data);
        }
        assert!(whole == pattern(LARGE));
        Ok(())
    })
    .unwrap();
}

#[test]
fn connections_that_end_after_few_requests_lose_none() {
    let (edge, at) = edge("h2e-requests", &[31380], "");
    let nginx = nginx(
        &edge,
        Ingress {
            requests: 25,
            ..Ingress::plain("acme", "a1", at[0])
        },
    );
    let _router = edge.start().unwrap();
    let body = edge.folder().join("body");
    folder::write(&body, "a few bytes").unwrap();
    let body = body.to_string_lossy().into_owned();
    let mut asked = 0;
    for options in [
        &["-m", "10"][..],
        &["-m", "10", "-d", &body],
        &["--h1", "-d", &body],
    ] {
        let connect = format!("--connect-to={}", edge.https[0]);
        let url = format!("https://{HOST}/hello");
        let shown = Tool::new("h2load")
            .args(["-n", "1000", "-c", "4", &connect])
            .args(options)
            .args([&url])
            .succeed()
            .unwrap();
        assert!(shown.contains("status codes: 1000 2xx"), "{shown}");
        asked += 1000;
    }
    assert_eq!(nginx.answered(), asked, "each request once");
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

/// Sends a body in pieces by HTTP/2, each once the one before has left; gives the answer's status.
async fn post(client: &mut H2Connection, pieces: &[&[u8]]) -> anyhow::Result<u16> {
    let request = http::Request::post(format!("https://{HOST}/")).body(())?;
    let mut ready = client.requests.clone().ready().await?;
    let (answer, mut stream) = ready.send_request(request, false)?;
    for (number, piece) in pieces.iter().enumerate() {
        let mut left = Bytes::copy_from_slice(piece);
        while !left.is_empty() {
            stream.reserve_capacity(left.len());
            let Some(room) = poll_fn(|cx| stream.poll_capacity(cx)).await else {
                break;
            };
            let piece = left.split_to(room?.min(left.len()));
            let last = left.is_empty() && number + 1 == pieces.len();
            if stream.send_data(piece, last).is_err() {
                break;
            }
        }
    }
    Ok(http2::read(answer).await?.status)
}

#[test]
fn what_no_endpoint_has_looked_at_is_sent_anew_whatever_its_method() {
    for (label, does) in [("h2e-refused", Does::Refuse), ("h2e-leaves", Does::Leave)] {
        // Before anything of the body has come, after some of it, and after all.
        for after in [0, 5, 15] {
            let (edge, at) = edge(label, &[9001], "");
            let (_endpoint, bodies) = endpoint(at[0], does, after);
            let _router = edge.start().unwrap();
            let tls = TlsClient::new(&edge.ca, &["h2"]);
            http2::run(async {
                let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
                let status = post(&mut client, &[b"one, ", b"two, ", b"three"]).await?;
                assert_eq!(status, 200, "{label} after {after}");
                Ok(())
            })
            .unwrap();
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

#[test]
fn what_an_endpoint_may_have_done_is_not_done_twice() {
    let (edge, at) = edge("h2e-done", &[9001], "");
    let (_endpoint, bodies) = endpoint(at[0], Does::Break, 5);
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    let request = format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n\r\nhello");
    assert_eq!(client.exchange(request).unwrap().status, 502);
    assert_eq!(bodies.take(), [b"hello"]);
}

#[test]
fn a_body_that_was_not_kept_is_not_sent_in_part() {
    let (edge, at) = edge("h2e-long", &[9001], "");
    let (_endpoint, bodies) = endpoint(at[0], Does::Leave, 100_000);
    let _router = edge.start().unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        assert_eq!(post(&mut client, &[&pattern(100_000)]).await?, 502);
        assert_eq!(post(&mut client, &[b"short"]).await?, 200);
        Ok(())
    })
    .unwrap();
    assert_eq!(bodies.take().last().unwrap(), b"short");
}

#[test]
fn a_client_that_waits_for_100_gets_it() {
    let (edge, at) = edge("h2e-expect", &[31380], "");
    let nginx = nginx(&edge, Ingress::plain("acme", "a1", at[0]));
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    for (name, framing, body) in [
        ("length", "Content-Length: 5", "hello"),
        (
            "chunked",
            "Transfer-Encoding: chunked",
            "5\r\nhello\r\n0\r\n\r\n",
        ),
    ] {
        let head = format!("PUT /upload/{name} HTTP/1.1\r\nHost: {HOST}\r\n{framing}\r\n");
        let head = format!("{head}Expect: 100-continue\r\n\r\n");
        assert_eq!(client.exchange(head).unwrap().status, 100, "{name}");
        client.send(body).unwrap();
        assert_eq!(client.response("PUT").unwrap().status, 201, "{name}");
        assert_eq!(nginx.uploaded(name).unwrap(), b"hello");
    }
    // Not asked for, not given; and the connection goes on.
    let plain = format!("PUT /upload/length HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 2\r\n\r\n");
    client.send(plain).unwrap();
    client.send("ok").unwrap();
    assert_eq!(client.response("PUT").unwrap().status, 204);

    let tls = TlsClient::new(&edge.ca, &["h2"]);
    http2::run(async {
        let client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let request = http::Request::put(format!("https://{HOST}/upload/h2"))
            .header("expect", "100-continue")
            .body(())?;
        let mut ready = client.requests.clone().ready().await?;
        let (mut answer, mut stream) = ready.send_request(request, false)?;
        let interim = poll_fn(|cx| answer.poll_informational(cx)).await;
        assert_eq!(interim.expect("an interim answer")?.status(), 100);
        stream.send_data(Bytes::from_static(b"hello"), true)?;
        assert_eq!(http2::read(answer).await?.status, 201);
        Ok(())
    })
    .unwrap();
    assert_eq!(nginx.uploaded("h2").unwrap(), b"hello");
}

#[test]
fn nobody_is_told_to_go_on_when_there_is_no_endpoint() {
    let (edge, _) = edge("h2e-nobody", &[9001], "");
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    let head = format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n");
    let answer = client.exchange(format!("{head}Expect: 100-continue\r\n\r\n"));
    assert_eq!(answer.unwrap().status, 503);
}

#[test]
fn max_body_size_limits_each_message_of_a_grpc_call() {
    let edge = Edge::with_backend("grpc-limit", 9001).unwrap();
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
    http2::run(async {
        let tls = TlsClient::new(&edge.ca, &["h2"]);
        let mut client = H2Connection::open(&tls, edge.https[0], HOST).await?;
        for (kind, length, status) in [
            ("application/grpc", 1024_u32, 200),
            ("application/grpc", 1025, 413),
            ("text/plain", 500, 413),
        ] {
            let request =
                http::Request::post(format!("https://{HOST}/")).header("content-type", kind);
            let (response, mut body) = client.requests.send_request(request.body(())?, false)?;
            let message = [&[0][..], &length.to_be_bytes(), &vec![0; length as usize]].concat();
            body.send_data(message.repeat(10).into(), true)?;
            assert_eq!(response.await?.status(), status, "{kind} {length}");
        }
        Ok(())
    })
    .unwrap();
}
