//! Healthy endpoints that pause, respond early or refuse a stream lose no request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use harness::tool::Tool;

use crate::framing::{HTTP2, both_protocols};

fn post(host: &str, length: usize) -> String {
    format!("POST / HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n")
}

/// Reports how many bytes and cookie fields it got. With `refuses`, it refuses the first stream once its window is full.
fn counting(edge: &Edge, refuses: bool) -> Http2Backend {
    let refuses = AtomicBool::new(refuses);
    let backend = Http2Backend::start(edge.port(9002), 100, move |request, mut respond| {
        let refuses = refuses.swap(false, Ordering::Relaxed);
        async move {
            let cookies = request.headers().get_all("cookie").iter().count();
            let (mut body, mut bytes) = (request.into_body(), 0);
            while let Some(data) = body.data().await.transpose()? {
                bytes += data.len();
                if !refuses {
                    body.flow_control().release_capacity(data.len())?;
                } else if bytes == 65_535 {
                    respond.send_reset(h2::Reason::REFUSED_STREAM);
                    return Ok(());
                }
            }
            let response = http::Response::builder()
                .header("bytes", bytes)
                .header("cookies", cookies);
            respond.send_response(response.body(())?, true)?;
            Ok(())
        }
    });
    backend.unwrap()
}

#[test]
fn an_outage_ends_no_http2_upload_but_a_request_that_never_arrived_gives_up() {
    let mut edge = both_protocols("outage");
    edge.more = "timeouts: {connect: 1s}\n".into();
    let (_backend, _router) = (counting(&edge, false), edge.start().unwrap());
    let [mut upload, mut other] = [(); 2].map(|()| edge.connect(HTTP2).unwrap());
    upload.send(post(HTTP2, 2)).unwrap();
    assert_eq!(other.exchange(post(HTTP2, 0)).unwrap().status, 200);
    let nft = |rules: &str| Tool::new("nft").args([rules]).succeed().unwrap();
    nft(&format!(
        "table ip outage {{ chain c {{ type filter hook input priority 0; ip daddr {0} tcp dport 9002 drop; ip saddr {0} tcp sport 9002 drop; }}; }}",
        edge.port(9002).ip()
    ));
    upload.send("a").unwrap();
    let lost = other.exchange(post(HTTP2, 0));
    nft("delete table ip outage");
    assert_eq!(lost.unwrap().status, 502);
    // The end of the request must not wait for a retransmission, or it would give up too.
    harness::wait::until_true("the retransmission", || {
        let sockets = Tool::new("ss").args(["-tni", "dst", &edge.port(9002).to_string()]);
        !sockets.succeed().unwrap().contains("unacked")
    })
    .unwrap();
    assert_eq!(upload.exchange("b").unwrap().header("bytes"), Some("2"));
}

#[test]
fn a_large_upload_is_sent_again_if_it_is_refused_within_its_first_window() {
    let edge = both_protocols("refused-upload");
    let (_backend, _router) = (counting(&edge, true), edge.start().unwrap());
    let request = post(HTTP2, 300_000) + &"x".repeat(300_000);
    let response = edge.connect(HTTP2).unwrap().exchange(request).unwrap();
    assert_eq!(response.header("bytes"), Some("300000"));
}

#[test]
fn cookies_take_one_of_an_http2_endpoints_fields() {
    let edge = both_protocols("cookies");
    let (_backend, _router) = (counting(&edge, false), edge.start().unwrap());
    let request = format!("GET / HTTP/1.1\r\nHost: {HTTP2}\r\nCookie: a=1\r\nCookie: b=2\r\n\r\n");
    let response = edge.connect(HTTP2).unwrap().exchange(request).unwrap();
    assert_eq!(response.header("cookies"), Some("1"));
}

#[test]
fn an_upload_continues_after_an_early_success_until_it_stalls() {
    let edge = Edge::with_backend("accepted", 9001).unwrap();
    let backend = Backend::start(edge.port(9001), |it| {
        it.head()?;
        it.send("HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")?;
        it.until_closed()
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    assert_eq!(client.exchange(post(HOST, 100)).unwrap().status, 202);
    client.send("later").unwrap();
    backend.wait_for("later").unwrap();
    assert_eq!(client.rest().unwrap(), b"");
}

#[test]
fn progress_reports_are_no_flood() {
    let edge = Edge::with_backend("processing", 9001).unwrap();
    let _backend = Backend::start(edge.port(9001), |it| {
        it.request()?;
        for count in [16, 1, 1] {
            it.send("HTTP/1.1 102 Processing\r\n\r\n".repeat(count))?;
            thread::sleep(Duration::from_secs(1));
        }
        it.send("HTTP/1.1 204 No Content\r\n\r\n")
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    client.send(post(HOST, 0)).unwrap();
    client.take_through(b"HTTP/1.1 204").unwrap();
}

/// NGINX does this when it reloads just after accepting a connection.
#[test]
fn a_connection_that_starts_with_goaway_is_replaced() {
    const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    const OK: &[u8] = &[0, 0, 1, 1, 5, 0, 0, 0, 1, 0x88];
    /// The type, flags and stream of a first request without a body.
    const HEADERS: &[u8] = &[1, 5, 0, 0, 0, 1];
    let edge = both_protocols("first-goaway");
    let _backend = Backend::start(edge.port(9002), |it| {
        if it.index == 0 {
            it.send([SETTINGS, GOAWAY].concat())?;
        } else {
            it.send(SETTINGS)?;
            it.through(HEADERS)?;
            it.send(OK)?;
        }
        it.until_closed()
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let response = edge.connect(HTTP2).unwrap().exchange(post(HTTP2, 0));
    assert_eq!(response.unwrap().status, 200);
}
