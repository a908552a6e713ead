//! Request targets as people type them, and the log of those that are rejected.

use harness::clients::any::Version;
use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::run;
use harness::clients::http3::Quic;
use harness::edge::Edge;
use harness::servers::backend::{Backend, OK};
use harness::servers::http2::Http2Backend;
use harness::tool::Tool;

use crate::every_protocol::for_every_protocol;
use crate::framing::{HTTP1, HTTP2, both_protocols};

for_every_protocol! {
    typed_targets_arrive_by_every_pair_of_protocols,
}

/// GETs a target that the `http` crate may reject, and returns the response's short body.
fn get_typed(edge: &Edge, version: Version, host: &str, target: &str) -> String {
    let option = match version {
        Version::H1 => "--http1.1",
        Version::H2 => "--http2",
        // Debian 12's curl has no HTTP/3.
        Version::H3 => return get_typed_over_quic(edge, host, target).unwrap(),
    };
    let curl = Tool::new("curl").args(edge.curl(host).unwrap());
    curl.args([
        option,
        "--request-target",
        target,
        &format!("https://{host}/"),
    ])
    .succeed()
    .unwrap()
}

fn get_typed_over_quic(edge: &Edge, host: &str, target: &str) -> anyhow::Result<String> {
    // QPACK: GET and https, then :authority and :path with literal values.
    let mut fields = b"\0\0\xd1\xd7".to_vec();
    for (name, value) in [(0x50, host), (0x51, target)] {
        fields.extend([name, value.len() as u8]);
        fields.extend(value.bytes());
    }
    let response = run(async {
        let quic = Quic::connect(&Version::H3.tls(&edge.ca), edge.https[0], host, 4096).await?;
        let (mut output, mut input) = quic.connection.open_bi().await?;
        output
            .write_all(&[&[1, fields.len() as u8], &fields[..]].concat())
            .await?;
        output.finish()?;
        let response = input.read_to_end(4096).await;
        quic.close().await;
        Ok(response?)
    })?;
    // The DATA frame is last, and its length takes one byte.
    let start =
        (2..response.len()).rfind(|at| response[at - 2..*at] == [0, (response.len() - at) as u8]);
    Ok(String::from_utf8(response[start.unwrap()..].to_vec())?)
}

fn typed_targets_arrive_by_every_pair_of_protocols(version: Version) {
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
        assert_eq!(get_typed(&edge, version, HTTP1, typed), "ok", "{typed}");
        assert_eq!(http1.count(&format!("GET {typed} HTTP/1.1\r\n")), 1);
        assert_eq!(get_typed(&edge, version, HTTP2, typed), encoded);
    }
    router
        .wait_for_log(&[&format!("{version:?}").to_lowercase(), "/a`b<c?d>"])
        .unwrap();
}

#[test]
fn a_target_that_is_not_utf_8_is_percent_encoded() {
    let edge = both_protocols("targets-latin1");
    let http1 = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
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
fn http2_request(edge: &Edge, path: &str, more: &[u8]) -> Connection {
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
