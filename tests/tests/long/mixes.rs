//! Generated traffic of well-behaved clients, through the guarded router and through HAProxy.

#[test]
fn the_guarded_router_serves_what_haproxy_serves_in_200_mixes() {
    harness::edge::mixes::compare(0..200).unwrap();
}
