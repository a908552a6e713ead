//! When client connections or buffer memory run out, the tenant that holds the most loses.

use harness::wait;

use crate::greedy::{NEIGHBOUR, SQUATTERS, STALLERS, dropped, edge, request};
use crate::tenant_limits::get;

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
    let (edge, _backends) = edge("buffer_memory: 8MiB");
    for (kind, open) in STALLERS {
        let router = edge.start().unwrap();
        let mut download = request(&edge, "download", "").unwrap();
        let _held = Vec::from_iter((0..20).map(|_| open(&edge).unwrap()));
        wait::until_true(kind, || {
            router.metric(&dropped("greedy", "transfer")).unwrap() >= 5
                && (1..=8 << 20).contains(&router.metric("router_buffered_bytes ").unwrap())
                && router.metric("router_requests_open ").unwrap() <= 16
        })
        .unwrap();
        download.take(4 << 20).expect(kind);
    }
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
