//! `X-Request-Id` and `traceparent`: the same values at the endpoint, in the response and in the access log.

use harness::ca::KeyKind;
use harness::clients::http1::TlsClient;
use harness::clients::http2::{self, H2Connection};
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

/// By HTTP/1.1 and by HTTP/2: the values in the response's head, and its body.
fn exchanges(edge: &Edge, host: &str) -> [(String, String); 2] {
    let fields = NAMES.into_iter().zip(SENT);
    let lines: String = fields
        .clone()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n");
    let one = edge.connect(host).unwrap().exchange(request).unwrap();
    let tls = TlsClient::new(&edge.ca, &["h2"]);
    let two = http2::run(async {
        let mut client = H2Connection::open(&tls, edge.https[0], host).await?;
        let request = http::Request::get(format!("https://{host}/"));
        let request = fields.fold(request, |it, (name, value)| it.header(name, value));
        http2::read(client.start(request.body(())?).await?).await
    });
    let two = two.unwrap();
    let of_two = NAMES.iter().flat_map(|it| two.headers.get_all(*it));
    let of_two: Vec<_> = of_two.map(|it| it.to_str().unwrap()).collect();
    [
        (
            NAMES.map(|it| one.header_values(it)).concat().join(" "),
            one.text(),
        ),
        (of_two.join(" "), String::from_utf8_lossy(&two.body).into()),
    ]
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
