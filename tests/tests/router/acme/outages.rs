//! Neither a failing CA nor the end of a process costs an order or a tenant's budget.

use std::fs;

use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::servers::pebble::Pebble;
use harness::wait;
use serde_json::json;

use super::challenges::{dns_script, hook};
use super::front::{broken, repair};
use super::{plain_setup, route, wait_for_error, wait_for_state};

const ONE_ORDER: &str = "  limits: {orders_per_tenant: 1, new_orders: 1}\n";

fn problem(status: u16, kind: &str, detail: &str) -> String {
    let problem = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail});
    format!("return {status} '{problem}';")
}

fn wait_for_hook_calls(edge: &Edge, expected: &[&str]) {
    wait::until(
        &format!("the hook calls {expected:?}"),
        2 * wait::PATIENCE,
        || {
            let calls = fs::read_to_string(edge.folder().join("hook.calls")).ok()?;
            let actions: Vec<_> = calls.split_whitespace().step_by(2).collect();
            (actions == expected).then_some(())
        },
    )
    .unwrap();
}

/// An edge whose first `present` lasts as long as the process that runs it.
fn stalling_hook() -> (Edge, Pebble) {
    let (mut edge, pebble) = plain_setup("  challenges: [dns-01]\n");
    let stall = r#"if [ -n "$first" ]; then
        while grep -qs '^State:.[^Z]' /proc/$PPID/status; do sleep 0.1; done
    fi"#;
    let script = format!(
        "[ -e \"$0.calls\" ] || first=1\n{}\n{stall}",
        dns_script(&pebble)
    );
    edge.more += &hook(&edge, &script, "");
    (edge, pebble)
}

#[test]
fn a_signed_certificate_is_fetched_after_a_failed_download_and_a_crash() {
    let (mut edge, pebble) = plain_setup(ONE_ORDER);
    let _front = broken(
        &mut edge,
        &pebble,
        "/certZ/",
        &problem(404, "malformed", "replica lags"),
    );
    let mut router = edge.start().unwrap();
    router
        .wait_for_log(&["ACME order delayed", "replica lags"])
        .unwrap();
    router.process.crash();
    repair(&edge);
    let _router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    assert_eq!((pebble.orders(), pebble.issued()), (1, 1));
}

#[test]
fn an_outage_and_a_deactivated_account_cost_no_budget() {
    for (directives, is_replaced) in [
        (problem(503, "serverInternal", "busy"), false),
        (
            problem(403, "unauthorized", "Account has been deactivated"),
            true,
        ),
    ] {
        let (mut edge, pebble) = plain_setup(ONE_ORDER);
        let _front = broken(&mut edge, &pebble, "/order-plz", &directives);
        let router = edge.start().unwrap();
        wait_for_error(&router);
        wait_for_state(&router, HOST, "pending");
        repair(&edge);
        pebble.wait_for(edge.https[0], HOST).unwrap();
        router.wait_for_metric("router_acme_error ", 0).unwrap();
        assert_eq!(pebble.accounts() > 1, is_replaced);
    }
}

#[test]
fn retry_after_holds_for_other_tenants_and_after_a_restart() {
    let (mut edge, pebble) = plain_setup("");
    let _front = broken(
        &mut edge,
        &pebble,
        "/order-plz",
        "add_header Retry-After 3600 always; return 503;",
    );
    wait_for_error(&edge.start().unwrap());
    repair(&edge);
    route(&edge, "later", &["later.example.org"]);
    let router = edge.start().unwrap();
    wait::until_true("the new name to wait", || {
        wait_for_state(&router, "later.example.org", "pending")["next_attempt"].is_u64()
    })
    .unwrap();
    assert_eq!(pebble.orders(), 0);
    let overview = router.admin("/status/overview").unwrap();
    assert!(
        overview.contains(r#""acme_unavailable":true"#) && overview.contains(r#""missing":2"#),
        "{overview}"
    );
}

#[test]
fn the_fallback_ca_issues_while_the_primary_is_down() {
    let (mut edge, mut primary) = plain_setup("");
    let fallback = Pebble::start(edge.https[0].ip(), &json!({})).unwrap();
    let section =
        json!({"directory": fallback.url("/dir"), "ca": fallback.file("ca.pem"), "after": "1s"});
    edge.more += &format!("  fallback: {section}\n");
    primary.stop();
    let router = edge.start().unwrap();
    fallback.wait_for(edge.https[0], HOST).unwrap();
    router
        .wait_for_metric("router_acme_fallback_certificates ", 1)
        .unwrap();
}

#[test]
fn an_upgrade_during_dns_01_resumes_the_order_and_removes_the_record() {
    let (edge, pebble) = stalling_hook();
    let mut router = Upgradable::start(&edge).unwrap();
    wait_for_hook_calls(&edge, &["present"]);
    router.upgrade().unwrap();
    wait_for_hook_calls(&edge, &["present", "cleanup", "present", "cleanup"]);
    pebble.wait_for(edge.https[0], HOST).unwrap();
    assert_eq!(pebble.orders(), 1);
}

#[test]
fn the_dns_record_of_a_removed_route_is_cleaned_up_after_a_crash() {
    let (edge, _pebble) = stalling_hook();
    let mut router = edge.start().unwrap();
    wait_for_hook_calls(&edge, &["present"]);
    router.process.crash();
    route(&edge, "shop", &["*.wild.example.org"]);
    let _router = edge.start().unwrap();
    wait_for_hook_calls(&edge, &["present", "cleanup"]);
}

#[test]
fn an_error_without_a_problem_document_is_reported_by_its_status() {
    let (mut edge, pebble) = plain_setup(ONE_ORDER);
    let _front = broken(&mut edge, &pebble, "/certZ/", "return 502;");
    let router = edge.start().unwrap();
    router
        .wait_for_log(&["ACME order delayed", "responded with 502"])
        .unwrap();
}
