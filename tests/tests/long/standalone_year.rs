//! A cluster and a router without the platform renew their certificates and tokens. Needs root.

use harness::tool::Tool;

#[test]
fn they_serve_after_400_days_without_an_operator() {
    let hosts = ["playground", "--tutorial", "m2", "m3"];
    crate::platform::run_with_clock(
        Tool::new(env!("CARGO_BIN_EXE_stage")).args(hosts),
        360,
        include_str!("standalone_year.sh"),
    );
}
