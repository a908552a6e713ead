//! Certificates are replaced in time.

use std::fs;
use std::process::Command;

use harness::edge::router::tool;
use harness::edge::upgradable::{Upgradable, is_running};
use harness::edge::{Edge, HOST};
use harness::process::Process;
use harness::program::binary;
use harness::servers::backend::Backend;
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::wait;
use serde_json::json;

use super::front::front;
use super::{plain_setup, route, setup, wait_for_state};

/// Waits until the edge has served two different certificates.
fn wait_for_renewal(edge: &Edge, pebble: &Pebble) {
    let first = pebble.wait_for(edge.https[0], HOST).unwrap();
    wait::until("a second certificate", 2 * wait::PATIENCE, || {
        pebble
            .verified(edge.https[0], HOST)
            .filter(|it| *it != first)
    })
    .unwrap();
}

#[test]
fn a_certificate_is_renewed_without_using_the_budget_for_new_names() {
    let limits = "  limits: {certificates_per_tenant: 1, new_orders: 1}\n";
    let (edge, pebble) = setup(&json!({"certificateValidityPeriod": 20}), limits);
    let router = edge.start().unwrap();
    let valid = wait_for_state(&router, HOST, "valid");
    let early = valid["expires"].as_u64().unwrap() - valid["next_attempt"].as_u64().unwrap();
    assert!(early <= 8, "{valid}");
    wait_for_renewal(&edge, &pebble);
}

#[test]
fn renewal_information_brings_a_renewal_forward() {
    // Pebble's certificates last five years. It does not know `replaces`, so the router also has to
    // order again without it.
    let (mut edge, pebble) = plain_setup("");
    let past = json!({"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}});
    let _front = front(
        &mut edge,
        &pebble,
        "renewalInfo",
        &format!("return 200 '{past}';"),
    );
    let _router = edge.start().unwrap();
    wait_for_renewal(&edge, &pebble);
    let requests = fs::read_to_string(edge.folder().join("front.access")).unwrap();
    assert!(requests.contains("GET /renewalInfo/"), "{requests}");
}

#[test]
fn an_account_that_the_ca_has_lost_is_replaced() {
    let (edge, mut pebble) = plain_setup("");
    let router = edge.start().unwrap();
    wait_for_state(&router, HOST, "valid");
    pebble.restart().unwrap();
    route(&edge, "later", &["later.example.org"]);
    pebble.wait_for(edge.https[0], "later.example.org").unwrap();
    assert_eq!(pebble.accounts(), 2);
}

#[test]
fn a_new_binary_orders_while_the_old_one_drains() {
    let (mut edge, pebble) = plain_setup("");
    edge.more += "timeouts: {drain: 10m}\n";
    let backend = Backend::hanging(edge.port(9001)).unwrap();
    let mut router = Upgradable::start(&edge).unwrap();
    let serial = pebble.wait_for(edge.https[0], HOST).unwrap();
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--cacert"])
        .arg(pebble.file("root.pem"))
        .args(["--connect-to", &format!("::{}", edge.https[0])])
        .arg(format!("https://{HOST}/hang"));
    let _request = Process::start("curl", curl, None, edge.folder()).unwrap();
    backend.wait_for("GET /hang ").unwrap();

    let old = router.pid();
    router.upgrade().unwrap();
    route(&edge, "later", &["later.example.org"]);
    pebble.wait_for(edge.https[0], "later.example.org").unwrap();
    assert!(is_running(old));
    assert_eq!(pebble.verified(edge.https[0], HOST), Some(serial));
    assert_eq!((pebble.accounts(), pebble.orders()), (1, 2));
}

#[test]
fn the_operator_renews_by_command_beyond_the_budget_and_other_users_cannot() {
    let (edge, pebble) = plain_setup("  limits: {orders_per_tenant: 1}\n");
    let router = edge.start().unwrap();
    let mut serial = pebble.wait_for(edge.https[0], HOST).unwrap();
    let pid = router.process.pid().to_string();
    let renew = |name: &str| {
        tool(&["renew", "--pid", &pid, name])
            .unwrap()
            .run()
            .unwrap()
    };

    // The open file gives the other user a path to the binary.
    let as_nobody =
        format!("exec setpriv --reuid=65534 /proc/self/fd/3 renew --pid {pid} {HOST} 3<\"$0\"");
    let shell = Tool::new("sh").args(["-c", &as_nobody]);
    let refused = shell.args([binary("router").unwrap()]).run().unwrap();
    assert!(refused.stderr.contains("as root"), "{refused:?}");
    let unknown = renew("unknown.example.org");
    assert!(
        !unknown.status.success() && unknown.stderr.contains("no automatic certificate"),
        "{unknown:?}"
    );

    for _ in 0..2 {
        assert_eq!(renew(HOST).stdout, format!("{HOST}: renewal requested\n"));
        serial = wait::until("a new certificate", wait::PATIENCE, || {
            pebble
                .verified(edge.https[0], HOST)
                .filter(|it| *it != serial)
        })
        .unwrap();
    }
    assert_eq!(pebble.issued(), 3);
}
