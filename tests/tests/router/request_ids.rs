//! `X-Request-Id` and `traceparent`: the same values at the endpoint, in the response and in the access log.

use harness::ca::KeyKind;
use harness::clients::any::{Version, body};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::Backend;
use harness::servers::http2::Http2Backend;

const OVER_HTTP2: &str = "h2.acme.example.org";
const NAMES: [&str; 3] = ["x-request-id", "traceparent", "tracestate"];
const SENT: [&str; 3] = [
    "from-the-client",
    "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    "vendor=1",
];
const BOTH: &str = "tracing: {request_id: true, traceparent: true}\n";

/// Each endpoint responds with the values that it received, and with a request ID of its own.
fn edge(more: &str) -> (Edge, Backend, Http2Backend) {
    let mut edge = Edge::new("request-ids").unwrap();
    edge.more = more.into();
    edge.http3 = true;
    edge.certificate("acme", &["*.acme.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let second = Upstream {
        protocol: "http2",
        ..Upstream::plain("two", &[edge.port(9002)])
    };
    let upstreams = [Upstream::plain("one", &[edge.port(9001)]), second];
    let routes = route_file("acme", &upstreams, &[(HOST, "one"), (OVER_HTTP2, "two")]);
    edge.routes("acme", &routes).unwrap();
    let one = Backend::start(edge.port(9001), |it| {
        while let Some(request) = it.request()? {
            let request = String::from_utf8(request).unwrap();
            let values = NAMES.iter().flat_map(|name| {
                request
                    .lines()
                    .filter_map(move |it| it.strip_prefix(name)?.strip_prefix(": "))
            });
            let body = values.collect::<Vec<_>>().join(" ");
            let length = body.len();
            it.send(format!(
                "HTTP/1.1 200 OK\r\nX-Request-Id: own\r\nContent-Length: {length}\r\n\r\n{body}"
            ))?;
        }
        Ok(())
    });
    let two = Http2Backend::start(edge.port(9002), 9, |request, mut respond| async move {
        let values = NAMES.iter().flat_map(|it| request.headers().get_all(*it));
        let body = values
            .map(|it| it.to_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ");
        let response = http::Response::builder().header(NAMES[0], "own").body(())?;
        Ok(respond
            .send_response(response, false)?
            .send_data(body.into(), true)?)
    });
    (edge, one.unwrap(), two.unwrap())
}

/// For each version of HTTP: the values in the response's head, and its body.
fn exchanges(edge: &Edge, host: &str) -> [(String, String); 3] {
    Version::ALL.map(|version| {
        let mut request = http::Request::get(format!("https://{host}/"));
        for (name, value) in NAMES.into_iter().zip(SENT) {
            request = request.header(name, value);
        }
        let mut client = edge.client(version, host).unwrap();
        let response = client.exchange(request.body(body("")).unwrap()).unwrap();
        let values = NAMES.iter().flat_map(|it| response.headers().get_all(*it));
        let values = Vec::from_iter(values.map(|it| it.to_str().unwrap()));
        (
            values.join(" "),
            String::from_utf8_lossy(response.body()).into(),
        )
    })
}

#[test]
fn the_values_of_a_client_are_replaced_with_new_ones() {
    let (edge, _one, _two) = edge(BOTH);
    let router = edge.start().unwrap();
    let mut seen = Vec::new();
    for host in [HOST, OVER_HTTP2, "unknown.acme.example.org"] {
        for (returned, received) in exchanges(&edge, host) {
            assert!(
                returned == received || received == "404 Not Found\n",
                "{returned}: {received}"
            );
            let (id, parent) = returned.split_once(' ').unwrap();
            assert!(
                parent.len() == 55 && parent.starts_with(&format!("00-{id}-")),
                "{returned}"
            );
            assert!(!seen.contains(&returned));
            let logged = [
                format!("\"request_id\":\"{id}\""),
                format!("\"traceparent\":\"{parent}\""),
            ];
            router
                .wait_for_log(&[&logged[0], &logged[1], host])
                .unwrap();
            seen.push(returned);
        }
    }
}

#[test]
fn the_values_of_a_trusted_proxy_are_kept_and_by_default_nothing_changes() {
    for (more, returned) in [
        (
            format!("{BOTH}trusted_proxies: [127.0.0.0/8]\n"),
            SENT[..2].join(" "),
        ),
        (String::new(), "own".to_owned()),
    ] {
        let (edge, _one, _two) = edge(&more);
        let _router = edge.start().unwrap();
        for exchange in [HOST, OVER_HTTP2].map(|it| exchanges(&edge, it)).concat() {
            assert_eq!(exchange, (returned.clone(), SENT.join(" ")));
        }
    }
}
