//! A client that connects while the router stops is either refused or served. Only a refusal makes it try another router.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use harness::clients::http1::Connection;
use harness::edge::{Edge, HOST};
use harness::hosts::line::{Line, Shape};
use harness::hosts::namespace::Network;
use harness::wait;

const CLIENTS: u32 = 24;
const ROUND_TRIP: Duration = Duration::from_millis(60);

#[test]
fn no_distant_client_is_reset_or_cut_off_before_its_first_request() {
    let mut network = Network::new().unwrap();
    let mut edge = Edge::with_backend("stopping", 9001).unwrap();
    edge.move_to(&network.host("edge").unwrap());
    let mut router = edge.start().unwrap();
    let visitor = network.host("visitor").unwrap();
    let _line = Line::to(&visitor, Shape::new(50_000, ROUND_TRIP)).unwrap();
    let responses = AtomicUsize::new(0);
    let visit = |number: u32| {
        visit_until_refused(&responses, || {
            // Different pauses keep the clients out of step, so that some client is in each stage of a connection.
            thread::sleep(ROUND_TRIP * number / CLIENTS);
            match number % 2 {
                0 => Connection::plain(edge.http[0]),
                _ => edge.connect(HOST),
            }
        });
    };
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            let namespace = &visitor.namespace;
            scope.spawn(move || namespace.run(|| visit(number)));
        }
        let progress = wait::until_true("responses", || responses.load(Relaxed) > 100);
        router.terminate();
        progress.unwrap();
    });
    assert!(router.process.wait(wait::PATIENCE).unwrap().success());
}

/// Sends each request on a new connection. The router itself responds, because it does not serve the host.
fn visit_until_refused(responses: &AtomicUsize, connect: impl Fn() -> Result<Connection>) {
    let error = wait::until("a refusal", wait::PATIENCE, || {
        let response = connect().and_then(|mut connection| {
            connection.exchange("GET / HTTP/1.1\r\nHost: other.test\r\n\r\n")
        });
        responses.fetch_add(usize::from(response.is_ok()), Relaxed);
        response.err()
    })
    .unwrap();
    let kind = error.downcast_ref().map(io::Error::kind);
    assert_eq!(kind, Some(ErrorKind::ConnectionRefused), "{error:#}");
}
