//! What an upstream may do wrong, and what the client gets then.

use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::clients::any::Version;
use harness::clients::load::Load;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::Ingress;
use hyper::ext::ReasonPhrase;

use crate::every_protocol::{edge_for_all, for_every_protocol, get, post};

for_every_protocol! {
    bad_framing_is_502_and_harms_nobody_else,
    what_comes_behind_an_answer_is_nobodys,
    a_body_that_turns_bad_ends_the_answer_short,
    a_get_on_a_stale_connection_is_sent_once_more,
    a_post_on_a_stale_connection_is_not,
    a_connection_that_the_ingress_closes_is_not_used_again,
    connections_are_used_again,
    an_answer_that_says_close_ends_the_connection,
    an_endpoint_that_refuses_is_passed_over_and_rests,
    an_endpoint_comes_back_after_its_rest,
    no_get_fails_when_a_worker_dies,
    load_is_spread_over_the_workers,
}

/// Heads that no client may ever see. Each is followed by the answer to nobody's question.
const BAD_HEADS: &[(&str, &str)] = &[
    (
        "length with coding",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nEVIL!\r\n0\r\n\r\n",
    ),
    (
        "two lengths",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nEVIL!!",
    ),
    (
        "a list of lengths",
        "HTTP/1.1 200 OK\r\nContent-Length: 5, 6\r\n\r\nEVIL!!",
    ),
    (
        "a signed length",
        "HTTP/1.1 200 OK\r\nContent-Length: +5\r\n\r\nEVIL!",
    ),
    (
        "an overflowing length",
        "HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551621\r\n\r\nEVIL!",
    ),
    (
        "an unknown coding",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nEVIL!",
    ),
    (
        "chunked twice",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked, chunked\r\n\r\n5\r\nEVIL!\r\n0\r\n\r\n",
    ),
    (
        "obs-fold",
        "HTTP/1.1 200 OK\r\nX-A: 1\r\n EVIL\r\nContent-Length: 0\r\n\r\n",
    ),
    (
        "NUL",
        "HTTP/1.1 200 OK\r\nX-A: \x00EVIL\r\nContent-Length: 0\r\n\r\n",
    ),
    (
        "bare CR",
        "HTTP/1.1 200 OK\r\nX-A: 1\rEVIL: 2\r\nContent-Length: 0\r\n\r\n",
    ),
    (
        "bare LF",
        "HTTP/1.1 200 OK\nX-Evil: EVIL\nContent-Length: 0\n\n",
    ),
    (
        "a blank before a colon",
        "HTTP/1.1 200 OK\r\nContent-Length : 5\r\n\r\nEVIL!",
    ),
    ("no status", "HTTP/1.1 OK EVIL\r\nContent-Length: 0\r\n\r\n"),
    (
        "a status of four digits",
        "HTTP/1.1 2000 EVIL\r\nContent-Length: 0\r\n\r\n",
    ),
    (
        "101 that nobody asked for",
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: EVIL\r\n\r\nEVIL",
    ),
    ("not HTTP", "SSH-2.0-EVIL\r\n\r\n"),
    (
        "the head of a request",
        "GET /EVIL HTTP/1.1\r\nHost: EVIL\r\n\r\n",
    ),
];

fn bad_framing_is_502_and_harms_nobody_else(version: Version) {
    for (number, (what, bad)) in BAD_HEADS.iter().enumerate() {
        let edge = edge_for_all(&format!("upstream-bad-{number}"));
        let bad = bad.to_string();
        let backend = Backend::start(edge.port(9001), move |conversation| {
            while let Some(request) = conversation.request()? {
                let is_bad = request.starts_with(b"GET /bad");
                conversation.send(if is_bad { bad.as_bytes() } else { OK })?;
            }
            Ok(())
        })
        .unwrap();
        let _router = edge.start().unwrap();
        // Another client is served over the upstream connection that the bad answer will use.
        let mut other = edge.client(version, HOST).unwrap();
        assert_eq!(other.exchange(get("/good")).unwrap().body(), "ok");

        let mut victim = edge.client(version, HOST).unwrap();
        let answer = victim.exchange(get("/bad")).unwrap();
        assert_eq!(answer.status(), 502, "{what}");
        let whole =
            format!("{answer:?} {:?}", answer.extensions().get::<ReasonPhrase>()).to_uppercase();
        assert!(!whole.contains("EVIL"), "{what}: {whole:?}");
        assert_eq!(
            backend.count("/bad"),
            1,
            "{what}: an answered request was sent again"
        );

        for client in [&mut other, &mut edge.client(version, HOST).unwrap()] {
            for _ in 0..3 {
                let answer = client.exchange(get("/good")).unwrap();
                assert_eq!(answer.status(), 200, "{what}");
                assert_eq!(answer.body(), "ok", "{what}");
            }
        }
    }
}

fn what_comes_behind_an_answer_is_nobodys(version: Version) {
    let edge = edge_for_all("upstream-surplus");
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET /split") {
                let mut two = OK.to_vec();
                two.extend_from_slice(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nEVIL");
                conversation.send(two)?;
            } else {
                conversation.send(OK)?;
            }
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut first = edge.client(version, HOST).unwrap();
    assert_eq!(first.exchange(get("/split")).unwrap().body(), "ok");
    for client in [&mut first, &mut edge.client(version, HOST).unwrap()] {
        assert_eq!(
            client.exchange(get("/next")).unwrap().body(),
            "ok",
            "the surplus was served"
        );
    }
    assert!(
        backend.connections() >= 2,
        "the connection with the surplus was used again"
    );
}

fn a_body_that_turns_bad_ends_the_answer_short(version: Version) {
    for (number, (what, body)) in [
        (
            "a bad chunk size",
            "Transfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\nzz\r\nEVIL\r\n0\r\n\r\n",
        ),
        (
            "a chunk without its end",
            "Transfer-Encoding: chunked\r\n\r\n5\r\nfirstEVIL\r\n0\r\n\r\n",
        ),
        (
            "an early close, chunked",
            "Transfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n",
        ),
        (
            "an early close, by length",
            "Content-Length: 100\r\n\r\nfirst",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let edge = edge_for_all(&format!("upstream-short-{number}"));
        let answer = format!("HTTP/1.1 200 OK\r\n{body}");
        let _backend = Backend::start(edge.port(9001), move |conversation| {
            match conversation.request()? {
                Some(request) if request.starts_with(b"GET /bad") => conversation.send(&answer),
                Some(_) => conversation.send(OK),
                None => Ok(()),
            }
        })
        .unwrap();
        let _router = edge.start().unwrap();
        let mut victim = edge.client(version, HOST).unwrap();
        // The router may notice before it has sent the head.
        if let Ok(mut cut) = victim.start(get("/bad")).unwrap().head()
            && cut.status() != 502
        {
            let mut bytes = Vec::new();
            let result = cut.body_mut().read_to_end(&mut bytes);
            assert!(b"first".starts_with(&bytes), "{what}: {bytes:?}");
            assert!(result.is_err(), "{what}: a cut answer looks whole");
        }
        // Only the stream is reset, and the connection lives.
        if version != Version::H1 {
            assert_eq!(victim.exchange(get("/good")).unwrap().body(), "ok");
        }
    }
}

/// A backend that serves the first request of each connection, and cuts a connection on its
/// second one: what a stale pooled connection looks like.
fn stale(edge: &Edge) -> Backend {
    Backend::start(edge.port(9001), |conversation| {
        let Some(_) = conversation.request()? else {
            return Ok(());
        };
        conversation.send(OK)?;
        // Reads the next request and answers nothing.
        conversation.request()?;
        Ok(())
    })
    .unwrap()
}

fn a_get_on_a_stale_connection_is_sent_once_more(version: Version) {
    let edge = edge_for_all("upstream-stale-get");
    let backend = stale(&edge);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(client.exchange(get("/first")).unwrap().status(), 200);
    assert_eq!(client.exchange(get("/second")).unwrap().status(), 200);
    assert_eq!(
        backend.count("GET /second "),
        2,
        "once on the stale connection, once anew"
    );
    assert_eq!(backend.connections(), 2);
}

fn a_post_on_a_stale_connection_is_not(version: Version) {
    let edge = edge_for_all("upstream-stale-post");
    let backend = stale(&edge);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(client.exchange(get("/first")).unwrap().status(), 200);
    let answer = client.exchange(post("/second")).unwrap();
    assert_eq!(answer.status(), 502);
    assert_eq!(backend.count("POST /second "), 1, "a POST was sent twice");
}

fn a_connection_that_the_ingress_closes_is_not_used_again(version: Version) {
    let edge = edge_for_all("upstream-closed");
    let backend = Backend::start(edge.port(9001), |conversation| {
        conversation.request()?;
        conversation.send(OK)
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for number in 1..=5 {
        // A POST could not be repaired by a second attempt.
        assert_eq!(
            client.exchange(post("/")).unwrap().status(),
            200,
            "request {number}"
        );
        harness::wait::until_true("the backend to close", || backend.closed() == number).unwrap();
    }
    assert_eq!(backend.count("POST / "), 5);
}

fn connections_are_used_again(version: Version) {
    let edge = edge_for_all("upstream-reuse");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    for _ in 0..5 {
        let mut client = edge.client(version, HOST).unwrap();
        for _ in 0..5 {
            assert_eq!(client.exchange(post("/")).unwrap().status(), 200);
        }
    }
    assert_eq!(backend.count("POST / "), 25);
    assert_eq!(
        backend.connections(),
        1,
        "one client at a time needs one connection"
    );
}

fn an_answer_that_says_close_ends_the_connection(version: Version) {
    let edge = edge_for_all("upstream-says-close");
    let backend = Backend::answering(
        edge.port(9001),
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
    )
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for _ in 0..3 {
        let answer = client.exchange(get("/")).unwrap();
        assert_eq!(answer.status(), 200);
        assert!(
            !answer.headers().contains_key("connection"),
            "the upstream's connection is no business of the client's"
        );
    }
    assert_eq!(backend.connections(), 3);
}

fn an_endpoint_that_refuses_is_passed_over_and_rests(version: Version) {
    let mut edge = edge_for_all("upstream-refuses");
    edge.more = "timeouts:\n  ejection: 1h\n".into();
    let endpoints = [edge.port(9001), edge.port(9002)];
    let routes = route_file(
        "acme",
        &[Upstream::plain("workers", &endpoints)],
        &[(HOST, "workers")],
    );
    edge.routes("acme", &routes).unwrap();
    let up = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    // Each on a connection of its own upstream, since the answer is POST: no retry could hide it.
    for number in 0..40 {
        let mut client = edge.client(version, HOST).unwrap();
        assert_eq!(
            client.exchange(post("/")).unwrap().status(),
            200,
            "request {number}"
        );
        up.cut();
    }
    // By now the dead one has been tried. It rests for an hour, so coming back does not help it.
    let back = Backend::answering(edge.port(9002), OK).unwrap();
    for _ in 0..20 {
        assert_eq!(
            edge.client(version, HOST)
                .unwrap()
                .exchange(get("/"))
                .unwrap()
                .status(),
            200
        );
    }
    assert_eq!(back.connections(), 0, "a resting endpoint was asked");
}

fn an_endpoint_comes_back_after_its_rest(version: Version) {
    let mut edge = edge_for_all("upstream-returns");
    edge.more = "timeouts:\n  ejection: 100ms\n".into();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let answer = client.exchange(get("/")).unwrap();
    assert!(
        matches!(answer.status().as_u16(), 502 | 503),
        "nobody is there: {}",
        answer.status()
    );
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    harness::wait::until_true("the endpoint to be asked again", || {
        let answer = edge
            .client(version, HOST)
            .and_then(|mut it| it.exchange(get("/")));
        answer.is_ok_and(|it| it.status() == 200)
    })
    .unwrap();
}

fn no_get_fails_when_a_worker_dies(version: Version) {
    let edge = edge_for_all("upstream-death");
    let endpoints = [edge.port(31381), edge.port(31382)];
    let mut first = Ingress::plain("acme", "a1", endpoints[0])
        .start(edge.folder())
        .unwrap();
    let _second = Ingress::plain("acme", "a2", endpoints[1])
        .start(edge.folder())
        .unwrap();
    let routes = route_file(
        "acme",
        &[Upstream::plain("workers", &endpoints)],
        &[(HOST, "workers")],
    );
    edge.routes("acme", &routes).unwrap();
    let _router = edge.start().unwrap();

    let tls = version.tls(&edge.ca);
    let load = Load::start(6, &tls, edge.https[0], &[HOST], None);
    load.wait_for(200).unwrap();
    first.process.crash();
    load.wait_for(200).unwrap();
    // And back again.
    let _first = Ingress::plain("acme", "a1", endpoints[0])
        .start(edge.folder())
        .unwrap();
    load.wait_for(200).unwrap();
    let tally = load.finish();
    assert_eq!(tally.failures, Vec::<String>::new());
    assert_eq!(tally.workers.len(), 2, "{:?}", tally.workers);
}

fn load_is_spread_over_the_workers(version: Version) {
    let edge = edge_for_all("upstream-spread");
    let endpoints = [edge.port(9001), edge.port(9002), edge.port(9003)];
    let routes = route_file(
        "acme",
        &[Upstream::plain("workers", &endpoints)],
        &[(HOST, "workers")],
    );
    edge.routes("acme", &routes).unwrap();
    let asked = Arc::new(AtomicUsize::new(0));
    let backends: Vec<Backend> = endpoints
        .iter()
        .map(|address| {
            let asked = Arc::clone(&asked);
            Backend::start(*address, move |conversation| {
                while conversation.request()?.is_some() {
                    asked.fetch_add(1, Ordering::Relaxed);
                    conversation.send(OK)?;
                }
                Ok(())
            })
            .unwrap()
        })
        .collect();
    let _router = edge.start().unwrap();
    let tls = version.tls(&edge.ca);
    let load = Load::start(6, &tls, edge.https[0], &[HOST], None);
    load.wait_for(600).unwrap();
    let tally = load.finish();
    assert_eq!(tally.failures, Vec::<String>::new());
    assert_eq!(
        asked.load(Ordering::Relaxed),
        tally.answered(),
        "each request once"
    );
    for backend in &backends {
        // A third each would be 200; a share of a tenth says that nobody is forgotten.
        assert!(
            backend.count("GET / ") >= 60,
            "{} got {}",
            backend.address(),
            backend.count("GET / ")
        );
    }
}
