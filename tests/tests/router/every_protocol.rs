//! What holds for clients of HTTP/1.1, HTTP/2 and HTTP/3 alike.

use anyhow::Result;
use harness::clients::any::{Client, Version, body};
use harness::clients::http2::run;
use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::pattern;
use harness::wait;
use http::Request;
use http_body_util::BodyExt as _;

macro_rules! for_every_protocol {
    ($($name:ident),+ $(,)?) => {$(
        mod $name {
            use super::{Version, run};

            #[test]
            fn h1() {
                run(super::$name(Version::H1)).unwrap();
            }

            #[test]
            fn h2() {
                run(super::$name(Version::H2)).unwrap();
            }

            #[test]
            fn h3() {
                run(super::$name(Version::H3)).unwrap();
            }
        }
    )+};
}

for_every_protocol! {
    a_request_is_forwarded_logged_and_counted,
    the_router_answers_for_unknown_hosts_and_dead_endpoints,
    route_options_apply,
    large_bodies_pass_in_flat_memory,
    a_cut_response_is_an_error,
    a_cancelled_request_ends_at_the_endpoint,
    head_and_informational_responses_keep_the_connection_usable,
    a_head_over_the_limit_reaches_no_endpoint,
    alt_svc_is_the_routers_own,
}

struct Site {
    router: Router,
    edge: Edge,
    version: Version,
}

impl Site {
    /// `options` are further fields of the route.
    fn start(version: Version, options: &str) -> Result<Self> {
        let mut edge = Edge::with_backend("protocols", 9001)?;
        edge.http3 = true;
        let endpoint = edge.port(9001);
        edge.routes("acme", &format!("tenant: acme\nupstreams: {{app: {{endpoints: ['{endpoint}']}}}}\nroutes: [{{host: {HOST}, upstream: app, {options}}}]\n"))?;
        Ok(Self {
            router: edge.start()?,
            edge,
            version,
        })
    }

    async fn client(&self) -> Result<Client> {
        Client::open(self.version, &self.edge.ca, self.edge.https[0], HOST).await
    }
}

fn url(path: &str) -> String {
    format!("https://{HOST}{path}")
}

async fn a_request_is_forwarded_logged_and_counted(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let backend = Backend::answering(
        site.edge.port(9001),
        "HTTP/1.1 201 Created\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nKeep-Alive: 5\r\nContent-Length: 2\r\n\r\nok",
    )?;
    let request = Request::get(url("/a%20b?c=d"))
        .header("x-forwarded-for", "192.0.2.9")
        .header("x-own", "Value");
    let response = site
        .client()
        .await?
        .exchange(request.body(body(""))?)
        .await?;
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
        .wait_for_metric(&format!("router_requests_total{{protocol=\"{label}\""), 1)?;
    site.router
        .wait_for_log(&[&format!("\"{label}\""), "\"acme\"", "201"])
        .map(drop)
}

async fn the_router_answers_for_unknown_hosts_and_dead_endpoints(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let mut client = site.client().await?;
    for (host, status) in [
        ("other.acme.example.org", 404),
        (HOST, 503),
        ("shop.globex.example.org", 421),
    ] {
        let response = client.get(&format!("https://{host}/")).await?;
        assert_eq!(response.status(), status);
        assert!(response.body().starts_with(status.to_string().as_bytes()));
    }
    Ok(())
}

async fn route_options_apply(version: Version) -> Result<()> {
    let denying = Site::start(version, "allow: [192.0.2.0/24]")?;
    assert_eq!(denying.client().await?.get(&url("/")).await?.status(), 403);

    let site = Site::start(
        version,
        "hsts: 1m, max_body_size: 1KiB, response_headers: {set: {X-Frame-Options: deny}}",
    )?;
    let _backend = Backend::answering(site.edge.port(9001), OK)?;
    let mut client = site.client().await?;
    let post = |bytes: usize| {
        Request::post(url("/"))
            .header("content-length", bytes)
            .body(body(vec![0; bytes]))
    };
    let response = client.exchange(post(1024)?).await?;
    assert_eq!(
        response.headers()["strict-transport-security"],
        "max-age=60"
    );
    assert_eq!(response.headers()["x-frame-options"], "deny");
    assert_eq!(client.exchange(post(1025)?).await?.status(), 413);
    Ok(())
}

async fn large_bodies_pass_in_flat_memory(version: Version) -> Result<()> {
    const BYTES: usize = 48 << 20;
    let site = Site::start(version, "")?;
    let _backend = Backend::start(site.edge.port(9001), |conversation| {
        conversation.head()?;
        let received = conversation.exactly(BYTES)?;
        conversation.send(format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {BYTES}\r\n\r\n"
        ))?;
        conversation.send(received)
    })?;
    let (mut client, sent) = (site.client().await?, pattern(BYTES));
    let before = site.router.process.resident_bytes()?;
    let request = Request::put(url("/"))
        .header("content-length", BYTES)
        .body(body(sent.clone()))?;
    assert!(*client.exchange(request).await?.body() == sent);
    assert!(site.router.process.resident_bytes()? < before + BYTES as u64 / 2);
    Ok(())
}

async fn a_cut_response_is_an_error(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let _backend = Backend::start(site.edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n")
    })?;
    assert!(site.client().await?.get(&url("/")).await.is_err());
    Ok(())
}

async fn a_cancelled_request_ends_at_the_endpoint(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let backend = Backend::start(site.edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n")?;
        conversation.until_closed()
    })?;
    let mut client = site.client().await?;
    let mut response = client
        .send(Request::get(url("/watch")).body(body(""))?)
        .await?;
    assert_eq!(response.frame().await.unwrap()?.into_data().unwrap(), "ok");
    drop(response);
    tokio::task::spawn_blocking(move || {
        wait::until_true("the endpoint's connection to close", || {
            backend.closed() == 1
        })
    })
    .await?
}

async fn head_and_informational_responses_keep_the_connection_usable(
    version: Version,
) -> Result<()> {
    let site = Site::start(version, "")?;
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
    })?;
    let mut client = site.client().await?;
    let response = client
        .exchange(Request::head(url("/")).body(body(""))?)
        .await?;
    assert!(response.headers()["content-length"] == "2" && response.body().is_empty());
    // More than a connection may have open at once.
    for _ in 0..300 {
        assert_eq!(client.get(&url("/")).await?.body(), "ok");
    }
    Ok(())
}

async fn a_head_over_the_limit_reaches_no_endpoint(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let backend = Backend::answering(site.edge.port(9001), OK)?;
    let mut client = site.client().await?;
    let request = |bytes| {
        Request::get(url("/"))
            .header("cookie", "a".repeat(bytes))
            .body(body(""))
    };
    assert_eq!(client.exchange(request(30_000)?).await?.status(), 200);
    // A client that has read the router's settings does not send it at all.
    let response = client.exchange(request(40_000)?).await;
    assert!(response.ok().is_none_or(|it| it.status() == 431));
    assert_eq!(backend.count("GET"), 1);
    Ok(())
}

async fn alt_svc_is_the_routers_own(version: Version) -> Result<()> {
    let site = Site::start(version, "")?;
    let _backend = Backend::answering(
        site.edge.port(9001),
        "HTTP/1.1 204 OK\r\nAlt-Svc: h3=\":31390\"\r\n\r\n",
    )?;
    for (port, expected) in [
        ("", "h3=\":443\"; ma=86400"),
        (":8443", "h3=\":8443\"; ma=86400"),
    ] {
        let mut client = site.client().await?;
        let first = client.get(&url(&format!("{port}/"))).await?;
        assert_eq!(
            Vec::from_iter(first.headers().get_all("alt-svc")),
            [expected]
        );
        assert!(
            !client
                .get(&url("/"))
                .await?
                .headers()
                .contains_key("alt-svc")
        );
    }
    Ok(())
}
