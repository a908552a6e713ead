//! What is passed on: each request once, byte for byte, but for what an intermediary must change.

use harness::clients::any::{Trailers, Version, body};
use harness::clients::blocking::uploader;
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use http::{HeaderMap, Request};

use crate::every_protocol::{edge_for_all, fetch, for_every_protocol, get, url};

for_every_protocol! {
    hop_by_hop_fields_of_an_answer_end_here_too,
    where_a_request_came_from_is_said_by_us,
    a_trusted_proxy_is_believed_and_added_to,
    a_client_may_wait_for_100_continue,
    early_hints_and_other_interim_answers_pass,
    chunks_and_trailers_pass_both_ways,
    trailers_cannot_bring_what_belongs_into_a_head,
    answers_without_a_body_end_with_their_head,
    an_answer_that_ends_with_its_connection_is_framed_anew,
}

fn edge(label: &str) -> (Edge, Backend) {
    let edge = edge_for_all(label);
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    (edge, backend)
}

/// The fields of a recorded head that are not the router's own, one line each.
fn passed_on(recorded: &str) -> Vec<&str> {
    let head = recorded.split("\r\n\r\n").next().unwrap_or_default();
    head.split("\r\n")
        .filter(|line| {
            let name = line
                .split(':')
                .next()
                .unwrap_or_default()
                .to_ascii_lowercase();
            !name.starts_with("x-forwarded-") && name != "forwarded"
        })
        .collect()
}

/// The values of a field in a recorded head.
fn values<'a>(recorded: &'a str, name: &str) -> Vec<&'a str> {
    let head = recorded.split("\r\n\r\n").next().unwrap_or_default();
    head.split("\r\n")
        .filter_map(|line| line.split_once(':'))
        .filter(|(it, _)| it.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim())
        .collect()
}

fn fields(pairs: &[(&str, &str)]) -> HeaderMap {
    let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
    pairs.iter().map(parse).collect()
}

/// As [`fields`], in the syntax of HTTP/1.1.
fn lines(pairs: &[(&str, &str)]) -> String {
    pairs
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect()
}

#[test]
fn a_request_is_forwarded_once_and_byte_for_byte() {
    let (edge, backend) = edge("forward-exact");
    let _router = edge.start().unwrap();
    let fields = [
        "X-CaSe: Kept As It Is",
        "x-order: 2",
        "X-Order: 1",
        "X-Order: 3",
        "Cookie: a=1; b=\"2\"",
        "Accept:  */*;q=0.5, text/html ",
        "X-Utf8: gr\u{fc}\u{df}e",
        "X_Under_Score: 1",
        "Authorization: Bearer abc==",
        "Content-Length: 11",
    ];
    let body = "a\r\nb\0c\x7f\x01d\r\n";
    assert_eq!(body.len(), 11);
    let path = "/a/../b/./c//d;p=1/%2e%2E/%00?q=%zz&x=\"'<>{}|^`[]&&=?";
    let mut client = edge.connect(HOST).unwrap();
    let request = format!(
        "PUT {path} HTTP/1.1\r\nHost: {HOST}\r\n{}\r\n\r\n{body}",
        fields.join("\r\n")
    );
    let response = client.exchange(request).unwrap();
    assert_eq!(response.status, 200, "{}", response.text());

    assert_eq!(backend.connections(), 1);
    let recorded = backend.text();
    let lines = passed_on(&recorded);
    assert_eq!(lines[0], format!("PUT {path} HTTP/1.1"));
    assert_eq!(lines[1], format!("Host: {HOST}"));
    assert_eq!(lines[2..], fields, "fields, in their order");
    assert!(
        recorded.ends_with(&format!("\r\n\r\n{body}")),
        "{recorded:?}"
    );
}

#[test]
fn hop_by_hop_fields_end_here() {
    let (edge, backend) = edge("forward-hop");
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    client
        .exchange(format!(
            "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: keep-alive, X-Named , x-other,Host, \
             X-Forwarded-For, Content-Length\r\nX-Named: 1\r\nX-Other: 1\r\nKeep-Alive: timeout=5\r\n\
             Proxy-Connection: keep-alive\r\nTE: gzip, deflate\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\
             Proxy-Authorization: Basic eA==\r\nX-Kept: 1\r\n\r\n"
        ))
        .unwrap();
    let recorded = backend.text();
    for name in [
        "x-named",
        "x-other",
        "keep-alive",
        "proxy-connection",
        "te",
        "upgrade",
        "http2-settings",
    ] {
        assert_eq!(
            values(&recorded, name),
            Vec::<&str>::new(),
            "{name} was passed on: {recorded}"
        );
    }
    assert_eq!(values(&recorded, "x-kept"), ["1"]);
    assert_eq!(
        values(&recorded, "host"),
        [HOST],
        "Connection must not take Host away"
    );
    assert_eq!(
        values(&recorded, "x-forwarded-for").len(),
        1,
        "nor our own fields: {recorded}"
    );
}

fn hop_by_hop_fields_of_an_answer_end_here_too(version: Version) {
    let edge = edge_for_all("forward-hop-back");
    let _backend = Backend::answering(
        edge.port(9001),
        "HTTP/1.1 200 Fine\r\nConnection: X-Named, keep-alive\r\nX-Named: 1\r\nKeep-Alive: timeout=5\r\n\
         Proxy-Connection: x\r\nX-KePt: 1\r\nSet-Cookie: a\r\nSet-Cookie: b\r\nContent-Length: 2\r\n\r\nok",
    )
    .unwrap();
    let _router = edge.start().unwrap();
    let response = fetch(&edge, version, HOST);
    for name in ["x-named", "keep-alive", "proxy-connection", "connection"] {
        assert_eq!(response.headers().get(name), None, "{name}");
    }
    assert_eq!(response.headers()["x-kept"], "1");
    assert_eq!(
        Vec::from_iter(response.headers().get_all("set-cookie")),
        ["a", "b"]
    );
    if version == Version::H1 {
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        let head = edge.connect(HOST).unwrap().exchange(request).unwrap().head;
        let head = String::from_utf8(head).unwrap();
        assert!(head.starts_with("HTTP/1.1 200 Fine\r\n"), "{head}");
        assert!(head.contains("\r\nX-KePt: 1\r\n"), "{head}");
    }
}

/// The source address of connections to any loopback address.
const OWN: &str = "127.0.0.1";

fn get_with(edge: &Edge, version: Version, headers: &[(&str, &str)]) {
    if version == Version::H1 {
        // hyper would send the names in lower case.
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n{}\r\n", lines(headers));
        edge.connect(HOST).unwrap().exchange(request).unwrap();
        return;
    }
    let mut request = get("/");
    *request.headers_mut() = fields(headers);
    let mut client = edge.client(version, HOST).unwrap();
    client.exchange(request).unwrap();
}

fn where_a_request_came_from_is_said_by_us(version: Version) {
    let (edge, backend) = edge("forward-from");
    let _router = edge.start().unwrap();
    let spoofed = [
        ("X-Forwarded-For", "6.6.6.6"),
        ("X-Forwarded-Proto", "gopher"),
        ("X-Forwarded-Host", "evil.example"),
        ("X-Forwarded-Port", "1"),
        ("Forwarded", "for=6.6.6.6;host=evil.example"),
        ("X-Real-IP", "6.6.6.6"),
    ];
    get_with(&edge, version, &spoofed);
    let recorded = backend.text();
    assert_eq!(values(&recorded, "x-forwarded-for"), [OWN]);
    assert_eq!(values(&recorded, "x-forwarded-proto"), ["https"]);
    assert_eq!(values(&recorded, "x-forwarded-host"), [HOST]);
    assert_eq!(
        values(&recorded, "x-forwarded-port"),
        [edge.https[0].port().to_string().as_str()]
    );
    let forwarded = values(&recorded, "forwarded");
    assert_eq!(forwarded.len(), 1);
    for part in [format!("for={OWN}"), "proto=https".into(), HOST.into()] {
        assert!(
            forwarded[0].contains(&part),
            "{part} is not in {forwarded:?}"
        );
    }
    for spoof in ["6.6.6.6", "evil.example", "gopher"] {
        assert!(
            !recorded.contains(spoof),
            "{spoof} was passed on: {recorded}"
        );
    }
}

fn a_trusted_proxy_is_believed_and_added_to(version: Version) {
    let (mut edge, backend) = edge("forward-trusted");
    edge.more = "trusted_proxies: [\"127.0.0.0/8\"]\n".into();
    let _router = edge.start().unwrap();
    let trusted = [
        ("X-Forwarded-For", "192.0.2.7"),
        ("X-Forwarded-Proto", "http"),
        ("X-Forwarded-Host", "outer.example"),
        ("X-Forwarded-Port", "81"),
        ("Forwarded", "for=192.0.2.7"),
    ];
    get_with(&edge, version, &trusted);
    let recorded = backend.text();
    assert_eq!(
        values(&recorded, "x-forwarded-for"),
        [format!("192.0.2.7, {OWN}")]
    );
    assert_eq!(values(&recorded, "x-forwarded-proto"), ["http"]);
    assert_eq!(values(&recorded, "x-forwarded-host"), ["outer.example"]);
    assert_eq!(values(&recorded, "x-forwarded-port"), ["81"]);
    let forwarded = values(&recorded, "forwarded").join(", ");
    assert!(forwarded.starts_with("for=192.0.2.7, for="), "{forwarded}");
}

fn a_client_may_wait_for_100_continue(version: Version) {
    let edge = edge_for_all("forward-continue");
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(head) = conversation.head()? {
            if head.starts_with(b"POST /no") {
                conversation.send(
                    "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
                )?;
                return Ok(());
            }
            conversation.send("HTTP/1.1 100 Continue\r\n\r\n")?;
            conversation.exactly(5)?;
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let request = |path| {
        Request::post(url(path))
            .header("expect", "100-continue")
            .header("content-length", 5)
    };
    let mut client = edge.client(version, HOST).unwrap();
    let (writer, content) = uploader();
    let pending = client
        .start(request("/yes").body(content).unwrap())
        .unwrap();
    assert_eq!(pending.interim().unwrap().status(), 100);
    writer.finish("hello");
    let response = pending.response().unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.body(), "ok");
    assert!(backend.text().ends_with("\r\n\r\nhello"));

    let (_writer, content) = uploader();
    let pending = client.start(request("/no").body(content).unwrap()).unwrap();
    pending.interim().expect_err("a response instead of 100");
    assert_eq!(pending.response().unwrap().status(), 413);
}

fn early_hints_and_other_interim_answers_pass(version: Version) {
    let edge = edge_for_all("forward-interim");
    let _backend = Backend::answering(
        edge.port(9001),
        "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
    )
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let pending = client.start(get("/")).unwrap();
    let hints = pending.interim().unwrap();
    assert_eq!(hints.status(), 103);
    assert_eq!(hints.headers()["link"], "</a.css>");
    let response = pending.response().unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.body(), "ok");
}

fn chunks_and_trailers_pass_both_ways(version: Version) {
    let edge = edge_for_all("forward-chunks");
    let backend = Backend::start(edge.port(9001), |conversation| {
        while conversation.head()?.is_some() {
            conversation.through(b": up\r\n\r\n")?;
            conversation.send(
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n\
                 3\r\nabc\r\n0A\r\n0123456789\r\n0\r\nX-Sum: down\r\n\r\n",
            )?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for round in 1..=2 {
        let (writer, content) = uploader();
        writer.send("hello");
        writer.trailers(fields(&[("x-sum", "up")]));
        let request = Request::post(url("/"))
            .header("te", "trailers")
            .header("trailer", "x-sum");
        let response = client.exchange(request.body(content).unwrap()).unwrap();
        assert_eq!(response.body(), "abc0123456789", "round {round}");
        let Trailers(trailers) = response.extensions().get().unwrap();
        assert_eq!(*trailers, fields(&[("x-sum", "down")]));
    }
    let recorded = backend.text();
    assert_eq!(values(&recorded, "te"), ["trailers"]);
    assert_eq!(backend.connections(), 1);
    assert_eq!(
        backend
            .text()
            .to_lowercase()
            .matches("x-sum: up\r\n\r\n")
            .count(),
        2
    );
}

#[test]
fn chunk_extensions_and_padded_chunk_sizes_are_accepted() {
    let (edge, backend) = edge("forward-chunk-syntax");
    let _router = edge.start().unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n\
         5;ext=1\r\nhello\r\n006\r\n world\r\n0\r\n\r\n"
    );
    assert_eq!(
        edge.connect(HOST)
            .unwrap()
            .exchange(request)
            .unwrap()
            .status,
        200
    );
    let recorded = backend.text();
    let (_, chunks) = recorded.split_once("\r\n\r\n").unwrap();
    assert_eq!(
        String::from_iter(chunks.split("\r\n").skip(1).step_by(2)),
        "hello world"
    );
}

#[test]
fn a_trailer_keeps_the_case_of_its_name() {
    let edge = edge_for_all("forward-trailer-case");
    let backend = Backend::start(edge.port(9001), |conversation| {
        conversation.through(b": up\r\n\r\n")?;
        conversation.send(OK)
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\nX-Sum: up\r\n\r\n"
    );
    edge.connect(HOST).unwrap().exchange(request).unwrap();
    assert_eq!(backend.count("X-Sum: up\r\n\r\n"), 1);
}

fn trailers_cannot_bring_what_belongs_into_a_head(version: Version) {
    let (edge, backend) = edge("forward-trailers");
    let _router = edge.start().unwrap();
    let evil = [
        ("Content-Length", "7"),
        ("Host", "evil.example"),
        ("X-Forwarded-For", "6.6.6.6"),
        ("Transfer-Encoding", "gzip"),
    ];
    // Each alone too, because one field can make the whole section malformed.
    for trailers in evil.chunks(1).chain([&evil[..]]) {
        if version == Version::H1 {
            // hyper does not send such trailers.
            let lines = lines(trailers);
            let _ = edge.connect(HOST).unwrap().exchange(format!(
                "POST / HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n{lines}\r\n"
            ));
        } else {
            let (writer, content) = uploader();
            writer.send("hello");
            writer.trailers(fields(trailers));
            let request = Request::post(url("/")).body(content).unwrap();
            let _ = edge.client(version, HOST).unwrap().exchange(request);
        }
    }
    let recorded = backend.text().to_lowercase();
    for evil in ["content-length", "evil.example", "6.6.6.6", "gzip"] {
        assert!(!recorded.contains(evil), "{evil} was passed on: {recorded}");
    }
}

fn answers_without_a_body_end_with_their_head(version: Version) {
    let edge = edge_for_all("forward-bodyless");
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            let text = String::from_utf8_lossy(&request).into_owned();
            conversation.send(match text.split(' ').nth(1) {
                Some("/204") => "HTTP/1.1 204 No Content\r\n\r\n".as_bytes(),
                Some("/304") => {
                    b"HTTP/1.1 304 Not Modified\r\nContent-Length: 99\r\nETag: \"a\"\r\n\r\n"
                }
                Some("/head") => b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n",
                Some("/head-chunked") => b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
                _ => OK,
            })?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for (method, path, status) in [
        ("GET", "/204", 204),
        ("GET", "/304", 304),
        ("HEAD", "/head", 200),
        ("HEAD", "/head-chunked", 200),
    ] {
        let request = Request::builder().method(method).uri(url(path));
        let answer = client.exchange(request.body(body("")).unwrap()).unwrap();
        assert_eq!(answer.status(), status, "{path}");
        if path == "/head" {
            assert_eq!(answer.headers()["content-length"], "99");
        }
        // Had a body been waited for or made up, this would hang or be garbage.
        let next = client.exchange(get("/")).unwrap();
        assert_eq!(next.body(), "ok", "after {path}");
    }
    assert_eq!(backend.connections(), 1);
}

fn an_answer_that_ends_with_its_connection_is_framed_anew(version: Version) {
    let edge = edge_for_all("forward-until-close");
    let _backend = Backend::start(edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.0 200 OK\r\n\r\nold and long")
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for _ in 0..2 {
        let answer = client.exchange(get("/")).unwrap();
        assert_eq!(answer.body(), "old and long");
        let is_chunked = answer
            .headers()
            .get("transfer-encoding")
            .is_some_and(|it| it == "chunked");
        assert_eq!(is_chunked, version == Version::H1);
    }
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let edge = Edge::with_backend("forward-pipeline", 9001).unwrap();
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            let text = String::from_utf8_lossy(&request).into_owned();
            let path = text.split(' ').nth(1).unwrap_or_default().to_owned();
            conversation.send(format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{path}",
                path.len()
            ))?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let requests: String = (0..20)
        .map(|number| {
            if number % 3 == 0 {
                format!("POST /{number} HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 5\r\n\r\nhello")
            } else {
                format!("GET /{number} HTTP/1.1\r\nHost: {HOST}\r\n\r\n")
            }
        })
        .collect();
    let mut client = edge.connect(HOST).unwrap();
    client.send(&requests).unwrap();
    for number in 0..20 {
        assert_eq!(client.response("GET").unwrap().text(), format!("/{number}"));
    }
    for number in 0..20 {
        assert_eq!(backend.count(&format!(" /{number} HTTP/1.1\r\n")), 1);
    }
}

#[test]
fn an_http_1_0_client_is_understood() {
    let edge = Edge::with_backend("forward-1-0", 9001).unwrap();
    let backend = Backend::answering(
        edge.port(9001),
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    )
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    let answer = client
        .exchange(format!("GET /old HTTP/1.0\r\nHost: {HOST}\r\n\r\n"))
        .unwrap();
    assert_eq!(
        answer.header("transfer-encoding"),
        None,
        "HTTP/1.0 knows no chunks"
    );
    assert_eq!(answer.text(), "ok");
    assert_eq!(client.rest().unwrap(), b"");
    assert_eq!(backend.count("GET /old HTTP/1.1\r\n"), 1);
}

#[test]
fn a_client_that_says_close_is_obeyed() {
    let (edge, _backend) = edge("forward-close");
    let _router = edge.start().unwrap();
    let mut client = edge.connect(HOST).unwrap();
    let answer = client
        .exchange(format!(
            "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n"
        ))
        .unwrap();
    assert_eq!(answer.text(), "ok");
    assert!(answer.closes());
    assert_eq!(client.rest().unwrap(), b"");
}
