//! Request targets as people type them, and the log of those that are rejected.

use harness::clients::http1::{Connection, TlsClient};
use harness::servers::backend::{Backend, OK};
use harness::servers::http2::Http2Backend;
use harness::tool::Tool;

use crate::framing::{HTTP1, HTTP2, both_protocols};

#[test]
fn typed_targets_arrive_by_every_pair_of_protocols() {
    let edge = both_protocols("targets");
    let http1 = Backend::answering(edge.port(9001), OK).unwrap();
    let _http2 = Http2Backend::start(edge.port(9002), 100, |request, mut respond| async move {
        let path = request.uri().path_and_query().unwrap().to_string();
        respond
            .send_response(http::Response::new(()), false)?
            .send_data(path.into(), true)?;
        Ok(())
    })
    .unwrap();
    let router = edge.start().unwrap();
    for (typed, encoded) in [
        ("/search?q=München", "/search?q=München"),
        (r#"/query?q=up{job="node"}"#, "/query?q=up{job=%22node%22}"),
        ("/a`b<c?d>=`[1]|^\\", "/a%60b%3Cc?d%3E=`[1]|^\\"),
    ] {
        for (round, version) in ["--http1.1", "--http2"].into_iter().enumerate() {
            let curl = |host| {
                let curl = Tool::new("curl").args(edge.curl(host).unwrap());
                let url = format!("https://{host}/");
                curl.args([version, "--request-target", typed, &url])
                    .succeed()
                    .unwrap()
            };
            assert_eq!(curl(HTTP1), "ok", "{version} {typed}");
            assert_eq!(http1.count(&format!("GET {typed} HTTP/1.1\r\n")), round + 1);
            assert_eq!(curl(HTTP2), encoded, "{version}");
        }
    }
    router.wait_for_log(&["h2", "/a`b<c?d>"]).unwrap();

    let latin1 = [
        b"GET /?q=M\xfcnchen HTTP/1.1\r\nHost: ",
        HTTP1.as_bytes(),
        b"\r\n\r\n",
    ]
    .concat();
    assert_eq!(
        edge.connect(HTTP1)
            .unwrap()
            .exchange(&latin1)
            .unwrap()
            .status,
        200
    );
    assert_eq!(http1.count("GET /?q=M%FCnchen HTTP/1.1\r\n"), 1);
    let redirect = Connection::plain(edge.http[0])
        .unwrap()
        .exchange(&latin1)
        .unwrap();
    assert!(
        redirect
            .header("location")
            .unwrap()
            .ends_with("/?q=M%FCnchen")
    );
}

/// An HTTP/2 connection on which one GET for `path` was sent, with more encoded fields.
fn http2_request(edge: &harness::edge::Edge, path: &str, more: &[u8]) -> Connection {
    let mut block = vec![0x82, 0x87];
    for (index, value) in [(1, HTTP1), (4, path)] {
        block.extend([index, value.len() as u8]);
        block.extend(value.bytes());
    }
    block.extend(more);
    let mut client = TlsClient::new(&edge.ca, &["h2"])
        .connect(edge.https[0], HTTP1)
        .unwrap();
    client
        .send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .unwrap();
    client
        .send([&[0, 0, block.len() as u8, 1, 5, 0, 0, 0, 1], &block[..]].concat())
        .unwrap();
    client
}

#[test]
fn every_rejection_is_logged_and_nothing_is_forwarded() {
    let mut edge = both_protocols("targets-rejected");
    edge.more = "timeouts: {request_head: 1s}\n".into();
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let router = edge.start().unwrap();
    for (path, logged) in [
        ("/blank HTTP/1.1", "/blank "),
        ("/line\r\nX: y", "/line"),
        ("relative", "relative"),
    ] {
        let _client = http2_request(&edge, path, b"");
        router.wait_for_log(&["bad-target", logged]).unwrap();
    }
    let _client = http2_request(&edge, "/", b"\0\x0aconnection\x05close");
    router
        .wait_for_log(&["access", "http2-stream-rejected"])
        .unwrap();
    let _client = http2_request(&edge, "/", b"\xff\x7f");
    router
        .wait_for_log(&["access", "http2-protocol-error"])
        .unwrap();
    let mut plain = Connection::plain(edge.http[0]).unwrap();
    assert_eq!(
        plain
            .exchange("GET /#top HTTP/1.1\r\nHost: a\r\n\r\n")
            .unwrap()
            .status,
        400
    );
    router.wait_for_log(&["access", "fragment"]).unwrap();
    assert_eq!(
        edge.connect(HTTP1)
            .unwrap()
            .exchange("GET / HT")
            .unwrap()
            .status,
        408
    );
    router
        .wait_for_log(&["access", "request-head-timeout"])
        .unwrap();
    assert_eq!(backend.connections(), 0);
}
