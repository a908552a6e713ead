//! One generated mix of each quick theme. The scenario `mixes` runs many more.

#[test]
fn the_guarded_router_serves_what_haproxy_serves() {
    harness::edge::mixes::compare(0..6).unwrap();
}
