//! Passive health checks: an endpoint that accepts connections and fails requests stops getting them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use harness::ca::KeyKind;
use harness::clients::any::Version;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::servers::backend::{Backend, Conversation, OK};
use harness::servers::http2::Http2Backend;
use harness::wait;

use crate::every_protocol::{fetch, for_every_protocol, post};

for_every_protocol! {
    every_kind_of_failure_ejects_an_endpoint,
    an_endpoint_that_times_out_is_ejected,
    an_http2_endpoint_that_resets_every_stream_is_ejected,
    a_broken_application_ejects_at_most_half_of_the_endpoints,
    when_all_are_ejected_the_first_that_serves_returns,
    an_endpoint_returns_with_slow_start,
    a_broken_application_ejects_no_ingress_and_a_broken_ingress_is_ejected,
    the_heavier_endpoint_is_ejected_only_if_the_lighter_one_does_better,
}

const UNAVAILABLE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n";
const EJECTIONS: &str = "router_upstream_endpoint_ejections_total ";

/// An edge whose upstream has the ports 9001 and 9002.
fn edge(protocol: &'static str, timeouts: &str) -> Edge {
    let mut edge = Edge::new("ejection").unwrap();
    edge.http3 = true;
    edge.more = format!("timeouts: {{{timeouts}}}\n");
    edge.certificate("acme", &[HOST], KeyKind::Ecdsa).unwrap();
    let upstream = Upstream {
        protocol,
        ..Upstream::plain("web", &[edge.port(9001), edge.port(9002)])
    };
    edge.routes("acme", &route_file("acme", &[upstream], &[(HOST, "web")]))
        .unwrap();
    edge
}

/// How many of `count` POSTs fail. The router never repeats a POST.
fn lost(edge: &Edge, version: Version, count: usize) -> usize {
    let mut client = edge.client(version, HOST).unwrap();
    let mut lost = 0;
    for _ in 0..count {
        if !client
            .exchange(post("/"))
            .is_ok_and(|it| it.status() == 200)
        {
            lost += 1;
            // A failure may end an HTTP/1.1 connection, but only a stream of the others.
            if version == Version::H1 {
                client = edge.client(version, HOST).unwrap();
            }
        }
    }
    lost
}

fn reply(conversation: &mut Conversation, bytes: &[u8]) -> io::Result<()> {
    conversation.request()?;
    conversation.send(bytes)
}

fn every_kind_of_failure_ejects_an_endpoint(version: Version) {
    type Script = fn(&mut Conversation) -> io::Result<()>;
    let kinds: [(&str, Script, usize); 5] = [
        ("closes at once", |_| Ok(()), 1),
        ("closes after the request", |it| reply(it, b""), 1),
        (
            "speaks another protocol",
            |it| reply(it, b"SSH-2.0-OpenSSH\r\n\r\n"),
            1,
        ),
        ("cuts the body", |it| reply(it, &OK[..OK.len() - 1]), 5),
        ("responds 503", |it| reply(it, UNAVAILABLE), 5),
    ];
    for (kind, script, expected) in kinds {
        let edge = edge("http1", "ejection: 1h");
        let _good = Backend::answering(edge.port(9001), OK).unwrap();
        let _bad = Backend::start(edge.port(9002), script).unwrap();
        let router = edge.start().unwrap();
        assert_eq!(lost(&edge, version, 50), expected, "{kind}");
        assert_eq!(router.metric(EJECTIONS).unwrap(), 1, "{kind}");
    }
}

fn an_endpoint_that_times_out_is_ejected(version: Version) {
    let edge = edge("http1", "ejection: 1h, response_head: 3s");
    let _good = Backend::answering(edge.port(9001), OK).unwrap();
    let _bad = Backend::start(edge.port(9002), Conversation::until_closed).unwrap();
    let _router = edge.start().unwrap();
    assert_eq!(lost(&edge, version, 30), 1);
}

fn an_http2_endpoint_that_resets_every_stream_is_ejected(version: Version) {
    let edge = edge("http2", "ejection: 1h");
    let _good = Http2Backend::start(edge.port(9001), 100, |request, mut respond| async move {
        let mut body = request.into_body();
        while body.data().await.is_some() {}
        respond
            .send_response(http::Response::new(()), false)?
            .send_data("ok".into(), true)?;
        Ok(())
    })
    .unwrap();
    let _bad = Http2Backend::start(edge.port(9002), 100, |_, mut respond| async move {
        respond.send_reset(h2::Reason::INTERNAL_ERROR);
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    assert_eq!(lost(&edge, version, 50), 5);
}

fn a_broken_application_ejects_at_most_half_of_the_endpoints(version: Version) {
    let edge = edge("http1", "ejection: 1h");
    let _both = [9001, 9002].map(|port| Backend::answering(edge.port(port), UNAVAILABLE).unwrap());
    let router = edge.start().unwrap();
    assert_eq!(lost(&edge, version, 30), 30);
    assert_eq!(router.metric(EJECTIONS).unwrap(), 1);
}

/// An endpoint that closes connections until the flag is set.
fn recovering(edge: &Edge, port: u16) -> (Backend, Arc<AtomicBool>) {
    let healthy = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&healthy);
    let script = move |conversation: &mut Conversation| {
        while conversation.request()?.is_some() && flag.load(SeqCst) {
            conversation.send(OK)?;
        }
        Ok(())
    };
    (Backend::start(edge.port(port), script).unwrap(), healthy)
}

fn when_all_are_ejected_the_first_that_serves_returns(version: Version) {
    let edge = edge("http1", "ejection: 1h");
    let ((_first, healthy), _second) = (recovering(&edge, 9001), recovering(&edge, 9002));
    let router = edge.start().unwrap();
    assert_eq!(lost(&edge, version, 4), 4);
    assert_eq!(router.metric(EJECTIONS).unwrap(), 2);
    healthy.store(true, SeqCst);
    wait::until_true("a request to succeed", || lost(&edge, version, 1) == 0).unwrap();
    assert_eq!(lost(&edge, version, 20), 0);
}

fn an_endpoint_returns_with_slow_start(version: Version) {
    let edge = edge("http1", "ejection: 100ms, slow_start: 1h");
    let _good = Backend::answering(edge.port(9001), OK).unwrap();
    let (returning, healthy) = recovering(&edge, 9002);
    let _router = edge.start().unwrap();
    wait::until_true("a request to fail", || lost(&edge, version, 1) == 1).unwrap();
    healthy.store(true, SeqCst);
    wait::until_true("the endpoint to return", || {
        lost(&edge, version, 1) == 0 && returning.count("POST") > 1
    })
    .unwrap();
    assert_eq!(lost(&edge, version, 400), 0);
    // 20 are expected, and 200 without slow start.
    assert!(returning.count("POST") < 80, "{}", returning.count("POST"));
}

fn a_broken_application_ejects_no_ingress_and_a_broken_ingress_is_ejected(version: Version) {
    for failure in [UNAVAILABLE, b"", b"SSH-2.0-OpenSSH\r\n\r\n"] {
        let edge = edge("http1", "ejection: 1h");
        edge.certificate("acme", &["*.acme.example.org"], KeyKind::Ecdsa)
            .unwrap();
        let upstream = Upstream::plain("web", &[edge.port(9001), edge.port(9002)]);
        edge.routes(
            "acme",
            &route_file("acme", &[upstream], &[("*.acme.example.org", "web")]),
        )
        .unwrap();
        let _both = [9001, 9002].map(|port| {
            Backend::start(edge.port(port), move |it| {
                let request = String::from_utf8(it.request()?.unwrap_or_default()).unwrap();
                let fails =
                    request.contains("broken.") || (port == 9002 && request.contains("split."));
                it.send(if fails {
                    failure
                } else {
                    b"HTTP/1.0 200 OK\r\n\r\n"
                })
            })
            .unwrap()
        });
        let router = edge.start().unwrap();
        for (application, ejections) in [
            ("broken", 0),
            ("shop", 0),
            ("broken", 0),
            ("shop", 0),
            ("split", 1),
        ] {
            for _ in 0..20 {
                fetch(&edge, version, &format!("{application}.acme.example.org"));
            }
            assert_eq!(
                router.metric(EJECTIONS).unwrap(),
                ejections,
                "{application}"
            );
        }
    }
}

fn the_heavier_endpoint_is_ejected_only_if_the_lighter_one_does_better(version: Version) {
    for (response, is_ejected) in [(OK, true), (UNAVAILABLE, false)] {
        let edge = edge("http1", "ejection: 1h");
        let light = Backend::answering(edge.port(9001), response).unwrap();
        let heavy = Backend::answering(edge.port(9002), UNAVAILABLE).unwrap();
        let endpoints = format!(
            "'{}', {{address: '{}', weight: 3}}",
            light.address(),
            heavy.address()
        );
        let text = format!(
            "tenant: acme\nupstreams: {{web: {{endpoints: [{endpoints}]}}}}\nroutes: [{{host: {HOST}, upstream: web}}]\n"
        );
        edge.routes("acme", &text).unwrap();
        let _router = edge.start().unwrap();
        lost(&edge, version, 60);
        assert_eq!(heavy.count("POST") < 25, is_ejected);
    }
}
