//! Every combination of client protocol, endpoint protocol, method, status and framing: the response is
//! complete, ends without a wait, and leaves the connection fit for the next one.

use anyhow::{Result, ensure};
use bytes::Bytes;
use harness::ca::KeyKind;
use harness::clients::any::{Version, body};
use harness::clients::http1::Connection;
use harness::edge::{Edge, Upstream, route_file};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use http::Request;

use crate::every_protocol::for_every_protocol;

for_every_protocol! {
    every_response_is_complete,
}

pub(crate) const HTTP1: &str = "one.example.org";
pub(crate) const HTTP2: &str = "two.example.org";

/// An edge where [`HTTP1`] leads to port 9001 and [`HTTP2`] to port 9002.
pub(crate) fn both_protocols(label: &str) -> Edge {
    let mut edge = Edge::new(label).unwrap();
    edge.http3 = true;
    edge.certificate("all", &["*.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let upstreams = [
        Upstream::plain("one", &[edge.port(9001)]),
        Upstream {
            protocol: "http2",
            ..Upstream::plain("two", &[edge.port(9002)])
        },
    ];
    let routes = route_file("acme", &upstreams, &[(HTTP1, "one"), (HTTP2, "two")]);
    edge.routes("acme", &routes).unwrap();
    edge
}

/// What the path `/STATUS/FRAMING/BODY` asks the endpoint for.
struct Case {
    status: u16,
    /// `length`, `streamed`, or `bare`: until close in HTTP/1, ended as early as possible in HTTP/2.
    framing: String,
    body: String,
    has_body: bool,
}

impl Case {
    fn new(method: &str, path: &str) -> Self {
        let parts: Vec<_> = path.split('/').collect();
        let status = parts[1].parse().unwrap();
        Self {
            status,
            framing: parts[2].into(),
            body: parts[3].into(),
            has_body: method != "HEAD" && status != 204 && status != 304,
        }
    }

    fn sent(&self) -> &str {
        if self.has_body { &self.body } else { "" }
    }
}

fn cases() -> Vec<(&'static str, &'static str, String)> {
    let mut cases = Vec::new();
    for host in [HTTP1, HTTP2] {
        for method in ["GET", "HEAD"] {
            for status in [200, 204, 302, 304, 401, 503] {
                for framing in ["length", "streamed", "bare"] {
                    for body in ["", "text"]
                        .iter()
                        .filter(|it| status != 204 || it.is_empty())
                    {
                        cases.push((host, method, format!("/{status}/{framing}/{body}")));
                    }
                }
            }
        }
    }
    cases
}

fn endpoints(edge: &Edge) -> (Backend, Http2Backend) {
    let http1 = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            let request = String::from_utf8(request).unwrap();
            let line: Vec<_> = request.split(' ').collect();
            let case = Case::new(line[0], line[1]);
            let (field, body) = match (&*case.framing, case.sent()) {
                ("length", sent) => (format!("Content-Length: {}", case.body.len()), sent.into()),
                ("bare", sent) => ("Connection: close".into(), sent.into()),
                (_, sent) => (
                    "Transfer-Encoding: chunked".into(),
                    match (case.has_body, sent) {
                        (false, _) => String::new(),
                        (true, "") => "0\r\n\r\n".into(),
                        (true, sent) => format!("{:x}\r\n{sent}\r\n0\r\n\r\n", sent.len()),
                    },
                ),
            };
            conversation.send(format!(
                "HTTP/1.1 {} X\r\n{field}\r\n\r\n{body}",
                case.status
            ))?;
            if case.framing == "bare" {
                break;
            }
        }
        Ok(())
    });
    let http2 = Http2Backend::start(edge.port(9002), 100, |request, mut respond| async move {
        let case = Case::new(request.method().as_str(), request.uri().path());
        let mut response = http::Response::builder().status(case.status);
        if case.framing == "length" {
            response = response.header("content-length", case.body.len());
        }
        let ends = case.sent().is_empty() && case.framing != "streamed";
        let mut body = respond.send_response(response.body(())?, ends)?;
        if !ends && !case.has_body {
            // The end of the stream is late; the client must not have to wait for it.
            std::future::poll_fn(|cx| body.poll_reset(cx)).await?;
        } else if !ends {
            body.send_data(Bytes::from(case.body), true)?;
        }
        Ok(())
    });
    (http1.unwrap(), http2.unwrap())
}

/// Whether the connection can be used again.
fn over_http1(
    client: &mut Connection,
    version: &str,
    (host, method, path): (&str, &str, &str),
) -> Result<bool> {
    let case = Case::new(method, path);
    let request =
        format!("{method} {path} HTTP/{version}\r\nHost: {host}\r\nConnection: keep-alive\r\n\r\n");
    let response = client.exchange(request)?;
    ensure!(
        (response.status, &*response.text()) == (case.status, case.sent()),
        "{response:?}"
    );
    let is_chunked = response.header("transfer-encoding").is_some();
    let has_length = response.header("content-length").is_some();
    ensure!(!is_chunked || (case.has_body && version == "1.1"), "chunks");
    ensure!(case.status != 204 || !has_length, "a length");
    if response.closes() {
        ensure!(
            version == "1.0" && case.has_body && !has_length,
            "needless close"
        );
    } else if version == "1.0" {
        ensure!(
            response.header("connection") == Some("keep-alive"),
            "no keep-alive"
        );
    }
    Ok(!response.closes())
}

#[test]
fn every_response_is_framed_for_http1_clients() {
    let edge = both_protocols("framing-http1");
    let _endpoints = endpoints(&edge);
    let _router = edge.start().unwrap();
    for version in ["1.1", "1.0"] {
        let mut client = edge.connect(HTTP1).unwrap();
        for (host, method, path) in cases() {
            match over_http1(&mut client, version, (host, method, &path)) {
                Ok(true) => {}
                Ok(false) => client = edge.connect(HTTP1).unwrap(),
                Err(error) => panic!("HTTP/{version} {method} {host}{path}: {error:#}"),
            }
        }
    }
}

fn every_response_is_complete(version: Version) {
    let edge = both_protocols("framing");
    let _endpoints = endpoints(&edge);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HTTP1).unwrap();
    for (host, method, path) in cases() {
        let (case, uri) = (Case::new(method, &path), format!("https://{host}{path}"));
        let request = Request::builder().method(method).uri(&uri);
        let response = client.exchange(request.body(body("")).unwrap()).unwrap();
        assert_eq!(response.status(), case.status, "{method} {uri}");
        assert_eq!(response.body(), case.sent(), "{method} {uri}");
        assert!(
            case.status != 204 || !response.headers().contains_key("content-length"),
            "{uri}"
        );
    }
}

#[test]
fn the_routers_own_responses_do_not_leave_an_http10_client_waiting() {
    let edge = both_protocols("framing-own");
    let _router = edge.start().unwrap();
    for (client, host, status) in [
        (edge.connect(HTTP1), "unrouted.example.org", 404),
        (edge.connect(HTTP1), HTTP1, 503),
        (edge.connect(HTTP1), HTTP2, 503),
        (Connection::plain(edge.http[0]), HTTP1, 308),
    ] {
        let request = format!("GET / HTTP/1.0\r\nHost: {host}\r\nConnection: keep-alive\r\n\r\n");
        let response = client.unwrap().exchange(request).unwrap();
        assert_eq!((response.status, response.closes()), (status, true));
    }
}
