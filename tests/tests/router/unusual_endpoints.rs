//! Healthy endpoints that pause, respond early or refuse a stream lose no request.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::clients::any::{Body, Version, body};
use harness::clients::blocking::uploader;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use harness::tool::Tool;
use http::Request;

use crate::every_protocol::{edge_for_all, for_every_protocol};
use crate::framing::{HTTP2, both_protocols};

for_every_protocol! {
    an_outage_ends_no_http2_upload_but_a_request_that_never_arrived_gives_up,
    a_large_upload_is_sent_again_if_it_is_refused_within_its_first_window,
    cookies_take_one_of_an_http2_endpoints_fields,
    an_upload_continues_after_an_early_success_until_it_stalls,
    progress_reports_are_no_flood,
    a_connection_that_starts_with_goaway_is_replaced,
}

fn post(host: &str, length: usize, content: Body) -> Request<Body> {
    let request = Request::post(format!("https://{host}/")).header("content-length", length);
    request.body(content).unwrap()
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

fn an_outage_ends_no_http2_upload_but_a_request_that_never_arrived_gives_up(version: Version) {
    let mut edge = both_protocols("outage");
    edge.more = "timeouts: {connect: 1s}\n".into();
    let (_backend, _router) = (counting(&edge, false), edge.start().unwrap());
    let [mut client, mut other] = [(); 2].map(|()| edge.client(version, HTTP2).unwrap());
    let (writer, content) = uploader();
    let pending = client.start(post(HTTP2, 2, content)).unwrap();
    assert_eq!(
        other.exchange(post(HTTP2, 0, body(""))).unwrap().status(),
        200
    );
    let nft = |rules: &str| Tool::new("nft").args([rules]).succeed().unwrap();
    nft(&format!(
        "table ip outage {{ chain c {{ type filter hook input priority 0; ip daddr {0} tcp dport 9002 drop; ip saddr {0} tcp sport 9002 drop; }}; }}",
        edge.port(9002).ip()
    ));
    writer.send("a");
    let lost = other.exchange(post(HTTP2, 0, body("")));
    nft("delete table ip outage");
    assert_eq!(lost.unwrap().status(), 502);
    // The end of the request must not wait for a retransmission, or it would give up too.
    harness::wait::until_true("the retransmission", || {
        let sockets = Tool::new("ss").args(["-tni", "dst", &edge.port(9002).to_string()]);
        !sockets.succeed().unwrap().contains("unacked")
    })
    .unwrap();
    writer.finish("b");
    assert_eq!(pending.response().unwrap().headers()["bytes"], "2");
}

fn a_large_upload_is_sent_again_if_it_is_refused_within_its_first_window(version: Version) {
    let edge = both_protocols("refused-upload");
    let (_backend, _router) = (counting(&edge, true), edge.start().unwrap());
    let request = post(HTTP2, 300_000, body("x".repeat(300_000)));
    let response = edge
        .client(version, HTTP2)
        .unwrap()
        .exchange(request)
        .unwrap();
    assert_eq!(response.headers()["bytes"], "300000");
}

fn cookies_take_one_of_an_http2_endpoints_fields(version: Version) {
    let edge = both_protocols("cookies");
    let (_backend, _router) = (counting(&edge, false), edge.start().unwrap());
    let request = Request::get(format!("https://{HTTP2}/"))
        .header("cookie", "a=1")
        .header("cookie", "b=2")
        .body(body(""))
        .unwrap();
    let response = edge
        .client(version, HTTP2)
        .unwrap()
        .exchange(request)
        .unwrap();
    assert_eq!(response.headers()["cookies"], "1");
}

fn an_upload_continues_after_an_early_success_until_it_stalls(version: Version) {
    let edge = edge_for_all("accepted");
    let backend = Backend::start(edge.port(9001), |it| {
        it.head()?;
        it.send("HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")?;
        it.until_closed()
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let (writer, content) = uploader();
    assert_eq!(
        client.exchange(post(HOST, 100, content)).unwrap().status(),
        202
    );
    writer.send("later");
    backend.wait_for("later").unwrap();
    harness::wait::until_true("the upload to end", || backend.closed() == 1).unwrap();
    if version == Version::H1 {
        let mut raw = edge.connect(HOST).unwrap();
        let head = format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 100\r\n\r\n");
        assert_eq!(raw.exchange(head).unwrap().status, 202);
        assert_eq!(raw.rest().unwrap(), b"");
    }
}

fn progress_reports_are_no_flood(version: Version) {
    let edge = edge_for_all("processing");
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
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(
        client.exchange(post(HOST, 0, body(""))).unwrap().status(),
        204
    );
}

/// NGINX does this when it reloads just after accepting a connection.
fn a_connection_that_starts_with_goaway_is_replaced(version: Version) {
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
    let response = edge
        .client(version, HTTP2)
        .unwrap()
        .exchange(post(HTTP2, 0, body("")));
    assert_eq!(response.unwrap().status(), 200);
}
