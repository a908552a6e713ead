//! What holds for clients of HTTP/1.1, HTTP/2 and HTTP/3 alike.

use std::io::Read as _;

use anyhow::Result;
use bytes::Bytes;
use harness::clients::any::{Body, Version, body};
use harness::clients::blocking::Client;
use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::wait;
use http::{Request, Response};

/// Turns a function that takes a [`Version`] into a module with one test for each of these versions.
macro_rules! for_versions {
    ($name:ident: $($test:ident = $version:ident),+) => {
        mod $name {
            $(
                #[test]
                fn $test() {
                    super::$name(harness::clients::any::Version::$version);
                }
            )+
        }
    };
}
pub(crate) use for_versions;

/// Turns each function that takes a [`Version`] into three tests.
macro_rules! for_every_protocol {
    ($($name:ident),+ $(,)?) => {
        $($crate::every_protocol::for_versions!($name: h1 = H1, h2 = H2, h3 = H3);)+
    };
}
pub(crate) use for_every_protocol;

/// The same for what needs streams: two tests, without HTTP/1.1.
macro_rules! for_multiplexed_protocols {
    ($($name:ident),+ $(,)?) => {
        $($crate::every_protocol::for_versions!($name: h2 = H2, h3 = H3);)+
    };
}
pub(crate) use for_multiplexed_protocols;

for_every_protocol! {
    a_request_is_forwarded_logged_and_counted,
    the_router_answers_for_unknown_hosts_and_dead_endpoints,
    a_cut_response_is_an_error,
    a_cancelled_request_ends_at_the_endpoint,
    head_and_informational_responses_keep_the_connection_usable,
    a_head_over_the_limit_reaches_no_endpoint,
    alt_svc_is_the_routers_own,
}

/// An edge that serves all three, and whose [`HOST`] leads to port 9001.
pub(crate) fn edge_for_all(label: &str) -> Edge {
    let mut edge = Edge::with_backend(label, 9001).unwrap();
    edge.http3 = true;
    edge
}

pub(crate) fn url(path: &str) -> String {
    format!("https://{HOST}{path}")
}

pub(crate) fn get(path: &str) -> Request<Body> {
    Request::get(url(path)).body(body("")).unwrap()
}

/// Its body is `hello`.
pub(crate) fn post(path: &str) -> Request<Body> {
    Request::post(url(path)).body(body("hello")).unwrap()
}

/// GETs `/` on a new connection.
pub(crate) fn fetch(edge: &Edge, version: Version, host: &str) -> Response<Bytes> {
    let mut client = edge.client(version, host).unwrap();
    client.get(&format!("https://{host}/")).unwrap()
}

struct Site {
    router: Router,
    edge: Edge,
    version: Version,
}

impl Site {
    fn start(version: Version) -> Result<Self> {
        let edge = edge_for_all("protocols");
        Ok(Self {
            router: edge.start()?,
            edge,
            version,
        })
    }

    fn client(&self) -> Result<Client> {
        self.edge.client(self.version, HOST)
    }
}

fn a_request_is_forwarded_logged_and_counted(version: Version) {
    let site = Site::start(version).unwrap();
    let backend = Backend::answering(
        site.edge.port(9001),
        "HTTP/1.1 201 Created\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nKeep-Alive: 5\r\nContent-Length: 2\r\n\r\nok",
    ).unwrap();
    let request = Request::get(url("/a%20b?c=d"))
        .header("x-forwarded-for", "192.0.2.9")
        .header("x-own", "Value");
    let response = site
        .client()
        .unwrap()
        .exchange(request.body(body("")).unwrap())
        .unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.body()[..]),
        (201, &b"ok"[..])
    );
    assert_eq!(
        Vec::from_iter(response.headers().get_all("set-cookie")),
        ["a", "b"]
    );
    assert!(!response.headers().contains_key("keep-alive"));
    let received = backend.text();
    assert!(
        received.starts_with("GET /a%20b?c=d HTTP/1.1\r\n")
            && received.contains("x-own: Value\r\n"),
        "{received}"
    );
    let received = received.to_lowercase();
    assert!(
        received.contains("x-forwarded-for: 127.")
            && !received.contains("192.0.2.9")
            && !received.contains("chunked"),
        "{received}"
    );
    let label = format!("{version:?}").to_lowercase();
    site.router
        .wait_for_metric(&format!("router_requests_total{{protocol=\"{label}\""), 1)
        .unwrap();
    site.router
        .wait_for_log(&[&format!("\"{label}\""), "\"acme\"", "201"])
        .unwrap();
}

fn the_router_answers_for_unknown_hosts_and_dead_endpoints(version: Version) {
    let site = Site::start(version).unwrap();
    let mut client = site.client().unwrap();
    for (host, status) in [
        ("other.acme.example.org", 404),
        (HOST, 503),
        ("shop.globex.example.org", 421),
    ] {
        let response = client.get(&format!("https://{host}/")).unwrap();
        assert_eq!(response.status(), status);
        assert!(response.body().starts_with(status.to_string().as_bytes()));
    }
}

fn a_cut_response_is_an_error(version: Version) {
    let site = Site::start(version).unwrap();
    let _backend = Backend::start(site.edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n")
    })
    .unwrap();
    assert!(site.client().unwrap().get(&url("/")).is_err());
}

/// The client stays open, so only the stream tells the router.
fn a_cancelled_request_ends_at_the_endpoint(version: Version) {
    let site = Site::start(version).unwrap();
    let backend = Backend::start(site.edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n")?;
        conversation.until_closed()
    })
    .unwrap();
    let mut client = site.client().unwrap();
    let mut response = client.start(get("/watch")).unwrap().head().unwrap();
    response.body_mut().read_exact(&mut [0; 2]).unwrap();
    drop(response);
    wait::until_true("the endpoint's connection to close", || {
        backend.closed() == 1
    })
    .unwrap();
}

fn head_and_informational_responses_keep_the_connection_usable(version: Version) {
    let site = Site::start(version).unwrap();
    let _backend = Backend::start(site.edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            conversation.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")?;
            conversation.send(if request.starts_with(b"HEAD") {
                ""
            } else {
                "ok"
            })?;
        }
        Ok(())
    }).unwrap();
    let mut client = site.client().unwrap();
    let response = client
        .exchange(Request::head(url("/")).body(body("")).unwrap())
        .unwrap();
    assert!(response.headers()["content-length"] == "2" && response.body().is_empty());
    // More than a connection may have open at once.
    for _ in 0..300 {
        assert_eq!(client.get(&url("/")).unwrap().body(), "ok");
    }
}

fn a_head_over_the_limit_reaches_no_endpoint(version: Version) {
    let site = Site::start(version).unwrap();
    let backend = Backend::answering(site.edge.port(9001), OK).unwrap();
    let mut client = site.client().unwrap();
    let request = |bytes| {
        Request::get(url("/"))
            .header("cookie", "a".repeat(bytes))
            .body(body(""))
    };
    assert_eq!(
        client.exchange(request(30_000).unwrap()).unwrap().status(),
        200
    );
    // A client that has read the router's settings does not send it at all.
    let response = client.exchange(request(40_000).unwrap());
    assert!(response.ok().is_none_or(|it| it.status() == 431));
    assert_eq!(backend.count("GET"), 1);
}

fn alt_svc_is_the_routers_own(version: Version) {
    let site = Site::start(version).unwrap();
    let _backend = Backend::answering(
        site.edge.port(9001),
        "HTTP/1.1 204 OK\r\nAlt-Svc: h3=\":31390\"\r\n\r\n",
    )
    .unwrap();
    for (port, expected) in [
        ("", "h3=\":443\"; ma=86400"),
        (":8443", "h3=\":8443\"; ma=86400"),
    ] {
        let mut client = site.client().unwrap();
        let first = client.get(&url(&format!("{port}/"))).unwrap();
        assert_eq!(
            Vec::from_iter(first.headers().get_all("alt-svc")),
            [expected]
        );
        assert!(
            !client
                .get(&url("/"))
                .unwrap()
                .headers()
                .contains_key("alt-svc")
        );
    }
}
