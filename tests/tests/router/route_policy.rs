//! Route options, trusted CDNs and error pages, for each pair of HTTP versions.

use std::time::Instant;

use bytes::Bytes;
use harness::clients::any::{Version, body};
use harness::clients::blocking::upload;
use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;
use harness::{folder, wait};
use http::{Request, Response};

use crate::every_protocol::edge_for_all;

const OVER_HTTP2: &str = "h2.acme.example.org";
/// The client's version, and the host, which selects the endpoint's version.
type Path = (Version, &'static str);
const PATHS: [Path; 6] = [
    (Version::H1, HOST),
    (Version::H2, HOST),
    (Version::H3, HOST),
    (Version::H1, OVER_HTTP2),
    (Version::H2, OVER_HTTP2),
    (Version::H3, OVER_HTTP2),
];
const CDN: &str = "trusted_cdns: [{addresses: [127.0.0.0/8], header: Cdn-Client}]\n";
const HSTS: &str = "strict-transport-security";
const COOKIES: [&str; 2] = [
    "a=1; Domain=acme.example.org",
    "b=2; Domain=example.org; Secure",
];

/// Each endpoint reads the whole request and responds with its headers. `/hang` gets no response, `/watch` no body.
struct Site {
    router: Router,
    backends: (Backend, Http2Backend),
    edge: Edge,
}

fn write_routes(edge: &Edge, port: u16, options: &str) {
    let (one, two) = (edge.port(port), edge.port(9002));
    let text = format!(
        "tenant: acme\nupstreams: {{one: {{endpoints: ['{one}']}}, two: {{protocol: http2, endpoints: ['{two}']}}}}\n\
         routes: [{{host: {HOST}, upstream: one, {options}}}, {{host: {OVER_HTTP2}, upstream: two, {options}}}]\n"
    );
    edge.routes("acme", &text).unwrap();
}

impl Site {
    fn start(settings: &str, options: &str) -> Self {
        let mut edge = edge_for_all("route-policy");
        edge.more = settings.into();
        edge.workers = 2;
        write_routes(&edge, 9001, options);
        folder::write(&edge.folder().join("page.html"), "first").unwrap();
        let one = Backend::start(edge.port(9001), |it| {
            while let Some(request) = it.request()? {
                let body = String::from_utf8_lossy(&request).to_lowercase();
                let length = body.len();
                if body.contains(" /watch ") {
                    it.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
                } else if body.contains("upgrade: websocket") {
                    it.send(
                        "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
                    )?;
                } else if !body.contains(" /hang ") {
                    it.send(format!("HTTP/1.1 200 OK\r\nServer: own\r\n{HSTS}: own\r\nSet-Cookie: {}\r\nContent-Length: {length}\r\n\r\n{body}", COOKIES.join("\r\nSet-Cookie: ")))?;
                }
            }
            Ok(())
        });
        let two = Http2Backend::start(edge.port(9002), 9, |request, mut respond| async move {
            let (head, mut upload) = request.into_parts();
            while let Some(data) = upload.data().await {
                data?;
            }
            if head.uri.path() == "/hang" {
                std::future::pending::<()>().await;
            }
            let response = http::Response::builder()
                .header("server", "own")
                .header(HSTS, "own")
                .header("set-cookie", COOKIES[0])
                .header("set-cookie", COOKIES[1])
                .body(())?;
            let mut out = respond.send_response(response, false)?;
            if head.uri.path() == "/watch" {
                std::future::pending::<()>().await;
            }
            let body: String = head
                .headers
                .iter()
                .map(|(name, it)| format!("{name}: {}\r\n", it.to_str().unwrap()))
                .collect();
            Ok(out.send_data(body.into(), true)?)
        });
        Self {
            router: edge.start().unwrap(),
            backends: (one.unwrap(), two.unwrap()),
            edge,
        }
    }

    /// A POST on a new connection. Without `content-length` in `headers`, the body's length is not declared. An empty chunk stalls it.
    fn post(
        &self,
        (version, host): Path,
        target: &str,
        headers: &[(&str, &str)],
        chunks: &[usize],
    ) -> anyhow::Result<Response<Bytes>> {
        let mut request = Request::post(format!("https://{host}{target}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = match chunks {
            [] => body(""),
            _ => upload(Vec::from_iter(
                chunks.iter().map(|it| "x".repeat(*it).into()),
            )),
        };
        self.edge
            .client(version, host)?
            .exchange(request.body(body)?)
    }

    fn as_client(&self, path: Path, client: &str) -> Response<Bytes> {
        self.post(path, "/", &[("cdn-client", client)], &[])
            .unwrap()
    }
}

#[test]
fn headers_are_set_and_removed() {
    let options = "hsts: 1d, request_headers: {set: {X-Edge: ours}, remove: [X-Debug]}, \
                   response_headers: {set: {X-Frame-Options: DENY}, remove: [Server]}";
    let site = Site::start("tracing: {request_id: true}\n", options);
    for path in PATHS {
        let sent = ["x-edge", "x_edge", "x-debug"].map(|it| (it, "theirs"));
        let response = site.post(path, "/", &sent, &[]).unwrap();
        let (headers, seen) = (response.headers(), String::from_utf8_lossy(response.body()));
        assert!(
            seen.contains("x-edge: ours") && !seen.contains("theirs"),
            "{seen}"
        );
        assert_eq!(headers[HSTS], "max-age=86400", "{path:?}");
        assert_eq!(headers["x-frame-options"], "DENY");
        assert!(!headers.contains_key("server") && headers.contains_key("x-request-id"));
    }
}

#[test]
fn a_cookie_cannot_be_set_for_a_domain_that_tenants_share() {
    let site = Site::start("", "");
    let cookies = |path| {
        let response = site.post(path, "/", &[], &[]).unwrap();
        let values = response.headers().get_all("set-cookie").into_iter();
        Vec::from_iter(values.map(|it| it.to_str().unwrap().to_owned()))
    };
    assert_eq!(cookies(PATHS[0]), COOKIES);
    let neighbour = "tenant: globex\nupstreams: {web: {endpoints: ['127.0.0.1:9']}}\n\
                     routes: [{host: globex.example.org, upstream: web}]\n";
    site.edge.routes("globex", neighbour).unwrap();
    wait::until_true("the neighbour's route", || cookies(PATHS[0]) != COOKIES).unwrap();
    for path in PATHS {
        assert_eq!(cookies(path), [COOKIES[0], "b=2; Secure"], "{path:?}");
    }
}

#[test]
fn only_a_trusted_cdn_can_name_the_client() {
    let site = Site::start(CDN, "deny: [192.0.2.1]");
    let direct = Site::start(&CDN.replace("127.", "10."), "deny: [127.0.0.0/8]");
    for path in PATHS {
        assert_eq!(site.as_client(path, "192.0.2.2, 192.0.2.1").status(), 403);
        assert_eq!(site.as_client(path, "unknown").status(), 400);
        let seen = String::from_utf8(site.as_client(path, "192.0.2.2").body().to_vec()).unwrap();
        assert!(seen.contains("x-forwarded-for: 192.0.2.2\r\n"), "{seen}");
        assert_eq!(direct.as_client(path, "192.0.2.2").status(), 403);
    }
    let hop_by_hop = [("cdn-client", "192.0.2.1"), ("connection", "cdn-client")];
    assert_eq!(
        site.post(PATHS[0], "/", &hop_by_hop, &[]).unwrap().status(),
        403
    );
    site.router
        .wait_for_log(&["192.0.2.1:0", "client-denied"])
        .unwrap();
}

#[test]
fn each_client_has_one_rate_over_all_workers() {
    let site = Site::start(
        CDN,
        "client_requests_per_second: 1, client_request_burst: 1",
    );
    for (network, path) in PATHS.into_iter().enumerate() {
        let (started, mut served, mut limited) = (Instant::now(), 0_u64, 0_u64);
        wait::until_true("eight rejections", || {
            let client = format!("2001:db8:{network}::{:x}", served + limited);
            let response = site.as_client(path, &client);
            served += u64::from(response.status() == 200);
            limited +=
                u64::from(response.status() == 429 && response.headers()["retry-after"] == "1");
            limited == 8
        })
        .unwrap();
        assert!((1..=1 + started.elapsed().as_secs()).contains(&served));
        assert_eq!(
            site.as_client(path, &format!("192.0.2.{network}")).status(),
            200
        );
    }
}

#[test]
fn a_client_that_awaits_each_response_is_slowed_and_not_rejected() {
    let site = Site::start(
        CDN,
        "client_requests_per_second: 3, client_request_burst: 1",
    );
    wait::until_true("a delayed request", || {
        for path in PATHS.into_iter().chain(PATHS) {
            assert_eq!(site.as_client(path, "192.0.2.1").status(), 200);
        }
        site.router.log().contains("client-rate-limit")
    })
    .unwrap();
}

#[test]
fn open_connections_still_count_after_the_endpoints_change() {
    let mut site = Site::start(CDN, "client_connections: 1");
    let watches = [HOST, OVER_HTTP2].map(|host| {
        let mut watch = site.edge.connect(host).unwrap();
        watch
            .send(format!(
                "GET /watch HTTP/1.1\r\nHost: {host}\r\nCdn-Client: 192.0.2.1\r\n\r\n"
            ))
            .unwrap();
        assert!(
            watch
                .take_through(b"\r\n\r\n")
                .unwrap()
                .starts_with(b"HTTP/1.1 200")
        );
        watch
    });
    let _moved = Backend::hanging(site.edge.port(9003)).unwrap();
    write_routes(&site.edge, 9003, "client_connections: 1, hsts: 1d");
    site.router.reload();
    wait::until_true("the new endpoint", || {
        site.as_client(PATHS[0], "192.0.2.2").body() == "ok"
    })
    .unwrap();
    for path in PATHS {
        assert_eq!(site.as_client(path, "192.0.2.1").status(), 429, "{path:?}");
    }
    drop(watches);
    for path in PATHS {
        wait::until_true("200", || site.as_client(path, "192.0.2.1").status() == 200).unwrap();
    }
}

#[test]
fn the_lower_body_limit_applies_with_and_without_a_length() {
    for (operator, options) in [
        ("1MiB", "max_body_size: 1KiB"),
        ("1KiB", "max_body_size: 1MiB"),
        ("1KiB", "shared: false"),
    ] {
        let site = Site::start(&format!("limits: {{max_body_size: {operator}}}\n"), options);
        for path in PATHS {
            for (size, status) in [(1024_usize, 200), (1025, 413)] {
                let length = size.to_string();
                for headers in [vec![("content-length", length.as_str())], vec![]] {
                    let response = site.post(path, "/", &headers, &[1000, size - 1000]);
                    assert_eq!(response.unwrap().status(), status, "{path:?} {headers:?}");
                }
            }
        }
        assert_eq!(site.backends.0.count(": 1025"), 0);
    }
}

#[test]
fn the_shorter_timeout_applies() {
    for (operator, own) in [("1h", "200ms"), ("200ms", "1h")] {
        let settings = format!("timeouts: {{response_head: {operator}}}\n");
        let site = Site::start(&settings, &format!("response_head_timeout: {own}"));
        for path in PATHS {
            assert_eq!(site.post(path, "/hang", &[], &[]).unwrap().status(), 504);
        }
    }
}

#[test]
fn idle_transfers_end_after_the_timeouts_of_the_route() {
    let options = "hsts: 1d, response_idle_timeout: 200ms, body_idle_timeout: 1s, upgraded_idle_timeout: 200ms";
    let site = Site::start("timeouts: {body_idle: 1h}\n", options);
    for (number, path) in PATHS.into_iter().enumerate() {
        let agent = format!("watcher-{number}");
        site.post(path, "/watch", &[("user-agent", agent.as_str())], &[])
            .unwrap_err();
        site.router
            .wait_for_log(&[agent.as_str(), "upstream-stalled"])
            .unwrap();
    }
    for path in PATHS {
        let response = site.post(path, "/", &[("content-length", "2")], &[1, 0]);
        assert_eq!(response.unwrap().status(), 408, "{path:?}");
    }
    let mut socket = site.edge.connect(HOST).unwrap();
    socket
        .send(format!(
            "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        ))
        .unwrap();
    let head = String::from_utf8(socket.rest().unwrap()).unwrap();
    assert!(
        head.starts_with("HTTP/1.1 101") && head.contains("max-age=86400"),
        "{head}"
    );
}

#[test]
fn an_error_page_is_reloaded_and_a_tenant_cannot_change_it() {
    let options = "deny: [127.0.0.0/8], hsts: 1d, response_headers: {set: {Content-Type: a/b}}";
    let mut site = Site::start(
        "error_pages: [{statuses: [403], file: page.html}]\n",
        options,
    );
    for path in PATHS {
        let response = site.post(path, "/", &[], &[]).unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.body()[..]),
            (403, &b"first"[..])
        );
        assert_eq!(
            response.headers()["content-type"],
            "text/html; charset=utf-8"
        );
        assert_eq!(
            response.headers()["proxy-status"],
            "gatehouse; error=proxy_internal_response"
        );
        assert_eq!(response.headers()[HSTS], "max-age=86400");
    }
    folder::write(&site.edge.folder().join("page.html"), "second").unwrap();
    site.router.reload();
    wait::until_true("the new page", || {
        site.post(PATHS[0], "/", &[], &[]).unwrap().body() == "second"
    })
    .unwrap();
}
