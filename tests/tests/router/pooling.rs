//! Which requests may share a connection to an endpoint.

use std::time::Duration;

use bytes::Bytes;
use harness::clients::any::{Version, body};
use harness::clients::blocking::Client;
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::tool::Tool;
use http::Request;

use crate::every_protocol::{edge_for_all, for_every_protocol, post, url};

for_every_protocol! {
    a_connection_that_a_client_has_logged_in_on_stays_with_that_client,
    a_post_avoids_old_connections_and_is_not_repeated_once_it_was_read,
    a_refused_connection_to_the_only_endpoint_is_retried_three_times,
}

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

fn ask(client: &mut Client, method: &str, path: &str, headers: &[(&str, &str)]) -> Bytes {
    let mut request = Request::builder().method(method).uri(url(path));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    client
        .exchange(request.body(body("")).unwrap())
        .unwrap()
        .into_body()
}

fn a_connection_that_a_client_has_logged_in_on_stays_with_that_client(version: Version) {
    let mut edge = edge_for_all("private");
    edge.more = "trusted_cdns: [{addresses: [127.0.0.0/8], header: X-Real-IP}]\n".into();
    let (_backend, _router) = (numbering(&edge), edge.start().unwrap());
    let (own, other) = (("x-real-ip", "192.0.2.1"), ("x-real-ip", "192.0.2.2"));
    let next_client = || ask(&mut edge.client(version, HOST).unwrap(), "GET", "/", &[own]);
    for (credentials, is_private) in [
        ("NTLM abc", true),
        ("negotiate abc", true),
        ("Bearer abc", false),
    ] {
        let user = &mut edge.client(version, HOST).unwrap();
        let login = ask(user, "GET", "/", &[own, ("authorization", credentials)]);
        for _ in 0..2 {
            assert_eq!(next_client() != login, is_private, "{credentials}");
            assert_eq!(ask(user, "GET", "/", &[other]) != login, is_private);
            assert_eq!(ask(user, "GET", "/", &[own]), login);
        }
    }
}

fn a_post_avoids_old_connections_and_is_not_repeated_once_it_was_read(version: Version) {
    let edge = edge_for_all("recent");
    let (backend, _router) = (numbering(&edge), edge.start().unwrap());
    let client = &mut edge.client(version, HOST).unwrap();
    assert_eq!(ask(client, "GET", "/slow", &[]), "00");
    assert_eq!(
        ask(client, "GET", "/", &[]),
        "01",
        "a long response ends its connection"
    );
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(ask(client, "POST", "/", &[]), "02");
    assert_eq!(ask(client, "POST", "/die", &[]), "502 Bad Gateway\n");
    assert_eq!(backend.count("/die"), 1);
    assert_eq!(ask(client, "GET", "/", &[]), "01");
}

fn a_refused_connection_to_the_only_endpoint_is_retried_three_times(version: Version) {
    for (refusals, status) in [(3, 200), (4, 503)] {
        let edge = edge_for_all("refusals");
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
        let response = edge
            .client(version, HOST)
            .and_then(|mut it| it.exchange(post("/")));
        nft("delete table ip refusals\n").unwrap();
        assert_eq!(response.unwrap().status(), status);
    }
}
