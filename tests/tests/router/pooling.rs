//! Which requests may share a connection to an endpoint.

use std::time::Duration;

use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::{self, H2Connection};
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::tool::Tool;

/// Answers with the number of the connection. `/slow` takes seconds after the head, and `/die` gets no response.
fn numbering(edge: &Edge) -> Backend {
    Backend::start(edge.port(9001), |it| {
        while let Some(request) = it.request()? {
            if request.starts_with(b"POST /die") {
                break;
            }
            it.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")?;
            if request.starts_with(b"GET /slow") {
                std::thread::sleep(Duration::from_secs(4));
            }
            it.send(format!("{:02}", it.index))?;
        }
        Ok(())
    })
    .unwrap()
}

fn ask(client: &mut Connection, line: &str, fields: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: {HOST}\r\n{fields}\r\n");
    client.exchange(request).unwrap().text()
}

#[test]
fn a_connection_that_a_client_has_logged_in_on_stays_with_that_client() {
    let mut edge = Edge::with_backend("private", 9001).unwrap();
    edge.more = "trusted_cdns: [{addresses: [127.0.0.0/8], header: X-Real-IP}]\n".into();
    let (_backend, _router) = (numbering(&edge), edge.start().unwrap());
    let (own, other) = ("X-Real-IP: 192.0.2.1\r\n", "X-Real-IP: 192.0.2.2\r\n");
    let next_client = || ask(&mut edge.connect(HOST).unwrap(), "GET /", own);
    for (scheme, is_private) in [("NTLM", true), ("negotiate", true), ("Bearer", false)] {
        let mut user = edge.connect(HOST).unwrap();
        let login = ask(
            &mut user,
            "GET /",
            &format!("{own}Authorization: {scheme} abc\r\n"),
        );
        for _ in 0..2 {
            assert_eq!(next_client() != login, is_private, "{scheme}");
            assert_eq!(ask(&mut user, "GET /", other) != login, is_private);
            assert_eq!(ask(&mut user, "GET /", own), login);
        }
    }
    let login = http2::run(async {
        let tls = TlsClient::new(&edge.ca, &["h2"]);
        let mut user = H2Connection::open(&tls, edge.https[0], HOST).await?;
        let request = http::Request::get(format!("https://{HOST}/"))
            .header("x-real-ip", "192.0.2.1")
            .header("authorization", "NTLM abc");
        http2::read(user.start(request.body(())?).await?).await
    });
    assert_ne!(next_client().into_bytes(), login.unwrap().body);
}

#[test]
fn a_post_avoids_old_connections_and_is_not_repeated_once_it_was_read() {
    let edge = Edge::with_backend("recent", 9001).unwrap();
    let (backend, _router) = (numbering(&edge), edge.start().unwrap());
    let client = &mut edge.connect(HOST).unwrap();
    assert_eq!(ask(client, "GET /slow", ""), "00");
    assert_eq!(
        ask(client, "GET /", ""),
        "01",
        "a long response ends its connection"
    );
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(ask(client, "POST /", ""), "02");
    assert_eq!(ask(client, "POST /die", ""), "502 Bad Gateway\n");
    assert_eq!(backend.count("/die"), 1);
    assert_eq!(ask(client, "GET /", ""), "01");
}

#[test]
fn a_refused_connection_to_the_only_endpoint_is_retried_three_times() {
    for (refusals, status) in [(3, 200), (4, 503)] {
        let edge = Edge::with_backend("refusals", 9001).unwrap();
        let (_backend, _router) = (numbering(&edge), edge.start().unwrap());
        let nft = |rules: &str| Tool::new("nft").args(["-f", "-"]).input(rules).succeed();
        nft(&format!(
            "table ip refusals {{
                chain input {{
                    type filter hook input priority 0
                    ip daddr {} tcp dport 9001 tcp flags == syn numgen inc mod 100 < {refusals} reject with tcp reset
                }}
            }}\n",
            edge.port(9001).ip()
        ))
        .unwrap();
        let request = format!("POST / HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
        let response = edge.connect(HOST).and_then(|mut it| it.exchange(request));
        nft("delete table ip refusals\n").unwrap();
        assert_eq!(response.unwrap().status, status);
    }
}
