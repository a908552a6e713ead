//! Endpoints at the end of a long line.

use std::future::poll_fn;
use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use harness::clients::any::Version;
use harness::edge::{Edge, HOST};
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Namespace;
use harness::servers::backend::{Backend, OK};
use harness::servers::http2::Http2Backend;

use crate::every_protocol::{edge_for_all, fetch, for_every_protocol, get, post, url};

for_every_protocol! {
    the_receive_buffer_grows_while_the_client_keeps_up,
    an_http2_endpoint_gets_a_wide_window,
    a_post_that_crosses_the_endpoints_close_is_sent_again,
    a_burst_waits_for_connections_as_long_as_the_endpoint_accepts_them,
}

/// Runs `test` beside a router whose endpoint, with this protocol, is in a distant namespace.
fn far(
    round_trip: Duration,
    protocol: &str,
    test: impl FnOnce(&Edge, &Namespace, SocketAddr) + Send,
) {
    let [near, far] = [(); 2].map(|()| Namespace::new().unwrap());
    let endpoint = SocketAddr::from(([192, 0, 2, 2], 80));
    let ends = [(&near, [192, 0, 2, 1].into()), (&far, endpoint.ip())];
    let _line = Line::between(ends, Shape::new(1_000_000, round_trip)).unwrap();
    near.run(|| {
        let mut edge = edge_for_all("far-endpoint");
        edge.more = "timeouts: {connect: 10s, body_idle: 10s}\n".into();
        let routes = format!(
            "tenant: acme\nupstreams: {{far: {{endpoints: ['{endpoint}'], protocol: {protocol}}}}}\nroutes: [{{host: {HOST}, upstream: far}}]\n"
        );
        edge.routes("acme", &routes).unwrap();
        let _router = edge.start_under(&["nsenter", &format!("--net={}", near.path())]).unwrap();
        test(&edge, &far, endpoint);
    });
}

fn the_receive_buffer_grows_while_the_client_keeps_up(version: Version) {
    far(
        Duration::from_millis(100),
        "http1",
        |edge, far, endpoint| {
            let _backend = Backend::start_in(far, endpoint, |it| {
                it.request()?;
                it.send("HTTP/1.1 200 OK\r\n\r\n")?;
                it.send(vec![0; 8 << 20])?;
                it.until_closed()
            })
            .unwrap();
            let mut response = edge
                .client(version, HOST)
                .unwrap()
                .download(&url("/"))
                .unwrap();
            response
                .body_mut()
                .read_exact(&mut vec![0; 8 << 20])
                .unwrap();
            let socket = std::process::Command::new("ss")
                .args(["-tnm", "dst", &endpoint.to_string()])
                .output()
                .unwrap();
            let socket = String::from_utf8_lossy(&socket.stdout);
            let size = socket.split(',').find_map(|it| it.strip_prefix("rb"));
            assert!(
                size.unwrap().parse::<usize>().unwrap() > 512 << 10,
                "{socket}"
            );
        },
    );
}

fn an_http2_endpoint_gets_a_wide_window(version: Version) {
    far(Duration::from_millis(30), "http2", |edge, far, endpoint| {
        let start = || {
            Http2Backend::start(endpoint, 100, |_, mut respond| async move {
                let mut body = respond.send_response(http::Response::new(()), false)?;
                body.reserve_capacity(1 << 20);
                while body.capacity() < 100_000 {
                    poll_fn(|cx| body.poll_capacity(cx)).await.unwrap()?;
                }
                Ok(body.send_data(body.capacity().to_string().into(), true)?)
            })
        };
        let _backend = far.run(start).unwrap();
        let window = fetch(edge, version, HOST).into_body();
        assert!(str::from_utf8(&window).unwrap().parse::<usize>().unwrap() > 256 << 10);
    });
}

fn a_post_that_crosses_the_endpoints_close_is_sent_again(version: Version) {
    far(Duration::from_secs(2), "http1", |edge, far, endpoint| {
        let backend = Backend::start_in(far, endpoint, |it| {
            it.request()?;
            it.send(OK)?;
            // Its keep-alive timeout.
            std::thread::sleep(Duration::from_millis(300));
            Ok(())
        })
        .unwrap();
        let mut client = edge.client(version, HOST).unwrap();
        client.exchange(get("/")).unwrap();
        assert_eq!(client.exchange(post("/")).unwrap().status(), 200);
        assert_eq!(backend.count("\r\n\r\nhello"), 1);
    });
}

fn a_burst_waits_for_connections_as_long_as_the_endpoint_accepts_them(version: Version) {
    far(Duration::from_secs(2), "http1", |edge, far, endpoint| {
        let response = "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
        let _backend = Backend::start_in(far, endpoint, move |it| {
            it.request()?;
            it.send(response)
        })
        .unwrap();
        // At 32 connections per round trip, the last requests wait for longer than both timeouts.
        let mut clients = Vec::from_iter((0..224).map(|_| edge.client(version, HOST).unwrap()));
        let requests = Vec::from_iter(clients.iter_mut().map(|it| it.start(get("/")).unwrap()));
        for request in requests {
            assert_eq!(request.response().unwrap().status(), 204);
        }
    });
}
