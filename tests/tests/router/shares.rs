//! When client connections or buffer memory run out, the tenant that holds the most loses.

use harness::clients::any::{Version, body};
use harness::edge::{Edge, HOST};
use harness::servers::backend::Backend;
use harness::tool::Tool;
use harness::wait;
use http::Request;

use crate::every_protocol::{fetch, for_every_protocol};
use crate::greedy::{Client, NEIGHBOUR, SQUATTERS, STALLERS, dropped, edge, request};
use crate::tenant_limits::{get, watch};

for_every_protocol! {
    stalled_downloads_are_cut_to_fit_and_a_neighbour_is_served,
}

#[test]
fn connections_in_any_state_leave_room_for_a_neighbour() {
    let (edge, _backends) = edge("connections: 12");
    for (kind, open) in SQUATTERS {
        let router = edge.start().unwrap();
        let mut idle = request(&edge, "neighbour", "").unwrap();
        idle.response("GET").unwrap();
        let _held = Vec::from_iter((0..24).map(|_| open(&edge)));
        assert_eq!(get(&edge, NEIGHBOUR).status, 200, "{kind}");
        assert_eq!(router.page("/readyz").unwrap().status, 200, "{kind}");
        assert!(!idle.has_ended().unwrap(), "{kind}");
    }
}

#[test]
fn stalled_transfers_of_any_kind_are_cut_to_fit_and_a_neighbours_is_not() {
    let check = |kind, open: Client| {
        let (edge, _backends) = edge("buffer_memory: 8MiB");
        let router = edge.start().unwrap();
        let mut download = request(&edge, "download", "").unwrap();
        let _held = Vec::from_iter((0..40).map(|_| open(&edge).unwrap()));
        assert_eq!(get(&edge, NEIGHBOUR).status, 200, "{kind}");
        wait::until_true(kind, || {
            router.metric(&dropped("greedy", "transfer")).unwrap() >= 5
                && (1..=8 << 20).contains(&router.metric("router_buffered_bytes ").unwrap())
        })
        .unwrap();
        router
            .wait_for_log(&["access", "greedy", "tenant-buffer-share"])
            .unwrap();
        download.take(4 << 20).expect(kind);
    };
    // Side by side, because a transfer counts as stalled only after ten seconds.
    std::thread::scope(|scope| {
        for (kind, open) in STALLERS {
            scope.spawn(move || check(kind, open));
        }
    });
}

fn stalled_downloads_are_cut_to_fit_and_a_neighbour_is_served(version: Version) {
    let (mut edge, _backends) = edge("buffer_memory: 8MiB");
    edge.http3 = true;
    let router = edge.start().unwrap();
    let hosts = ["large.example.org", "h2.example.org"].repeat(20);
    let stall = |host| {
        let mut client = edge.client(version, host).unwrap();
        let request = Request::get(format!("https://{host}/"))
            .body(body(""))
            .unwrap();
        (client.start(request).unwrap(), client)
    };
    let _held = Vec::from_iter(hosts.into_iter().map(stall));
    wait::until_true("the downloads to fit", || {
        assert_eq!(fetch(&edge, version, NEIGHBOUR).status(), 200);
        router.metric(&dropped("greedy", "transfer")).unwrap() >= 5
            && (1..=8 << 20).contains(&router.metric("router_buffered_bytes ").unwrap())
    })
    .unwrap();
}

#[test]
fn a_request_that_finds_no_memory_in_time_is_refused() {
    let (mut edge, _backends) = edge("");
    // A tunnel does not time out with `body_idle`.
    edge.more = "limits: {buffer_memory: 8MiB}\ntimeouts: {body_idle: 1s}\n".into();
    let router = edge.start().unwrap();
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    let _held = Vec::from_iter((0..60).map(|_| request(&edge, "tunnel", upgrade).unwrap()));
    router
        .wait_for_log(&["\"status\":503", "tenant-buffer-share"])
        .unwrap();
    assert!(router.metric("router_tenant_limited_total{").unwrap() > 0);
}

#[test]
fn a_stalled_passthrough_download_ends_after_body_idle() {
    let (mut edge, _backends) = edge("");
    edge.more = "timeouts: {body_idle: 1s}\n".into();
    let router = edge.start().unwrap();
    let (_, open) = STALLERS
        .iter()
        .find(|(kind, _)| *kind == "passthrough")
        .unwrap();
    let _held = open(&edge).unwrap();
    router.wait_for_metric("router_requests_total{", 1).unwrap();
}

#[test]
fn the_unread_end_of_a_response_is_charged_until_it_is_read_or_times_out() {
    // More than the client's socket takes, and less than both sockets do.
    const BYTES: usize = 180_000;
    let mut edge = Edge::with_backend("unread", 9001).unwrap();
    edge.more = "timeouts: {body_idle: 8s}\n".into();
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {BYTES}\r\n\r\n{}",
        "x".repeat(BYTES)
    );
    let _backend = Backend::answering(edge.port(9001), response).unwrap();
    let router = edge.start().unwrap();
    let [mut slow, _stalled] = [(); 2].map(|()| {
        let mut client = edge.connect(HOST).unwrap();
        client
            .send(format!(
                "GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n"
            ))
            .unwrap();
        client
    });
    router.wait_for_metric("router_requests_total{", 2).unwrap();
    // Ends the lingering.
    slow.finish().unwrap();
    let buffered = || router.metric("router_buffered_bytes ").unwrap();
    wait::until_true("the charge", || buffered() > 0).unwrap();
    assert_eq!(slow.response("GET").unwrap().body.len(), BYTES);
    wait::until_true("the charge to end", || buffered() == 0).unwrap();
    let listener = edge.https[0].to_string();
    let left = Tool::new("ss").args(["-Htn", "state", "fin-wait-1", "src", &listener]);
    assert_eq!(left.succeed().unwrap().trim(), "");
}

#[test]
fn unread_input_behind_silent_watches_is_reclaimed() {
    let (edge, _backends) = edge("buffer_memory: 8MiB");
    let router = edge.start().unwrap();
    let mut watches = Vec::from_iter((0..300).map(|_| watch(&edge, "small.example.org").unwrap()));
    let mut ordinary = watches.pop().unwrap();
    for client in &mut watches {
        client.send(vec![b'x'; 120_000]).unwrap();
    }
    wait::until_true("a reset", || {
        router.metric(&dropped("greedy", "transfer")).unwrap() > 0
    })
    .unwrap();
    assert!(!ordinary.has_ended().unwrap());
}
