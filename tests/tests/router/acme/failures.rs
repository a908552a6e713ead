//! Errors are reported, retried with a backoff, and stay with the tenant that causes them.

use std::time::SystemTime;

use daemon::timestamp::unix_seconds;
use harness::edge::HOST;
use harness::edge::router::{Router, tool};
use harness::folder;
use harness::hosts::faketime::Clock;
use serde_json::{Value, json};

use super::challenges::hook;
use super::front::front;
use super::{plain_setup, route, status, wait_for_error, wait_for_state};

fn seconds_until_retry(name: &Value) -> u64 {
    name["next_attempt"].as_u64().unwrap() - unix_seconds(SystemTime::now())
}

#[test]
fn a_tenant_at_its_limit_does_not_hold_back_another() {
    let (edge, pebble) = plain_setup("  limits: {certificates_per_tenant: 2}\n");
    let many: Vec<String> = (10..40).map(|it| format!("n{it}.example.org")).collect();
    route(
        &edge,
        "many",
        &many.iter().map(|it| &**it).collect::<Vec<_>>(),
    );
    let router = edge.start().unwrap();
    router
        .wait_for_metric("router_acme_names{state=\"limited\"}", 28)
        .unwrap();
    let limited = wait_for_state(&router, "n39.example.org", "limited");
    assert_eq!(
        limited["error"],
        "acme.limits.certificates_per_tenant is reached"
    );
    route(&edge, "later", &["later.example.org"]);
    router
        .wait_for_metric("router_acme_names{state=\"valid\"}", 4)
        .unwrap();

    // The budget is in the store.
    drop(router);
    let router = edge.start().unwrap();
    wait_for_state(&router, "n39.example.org", "limited");
    assert_eq!(pebble.orders(), 4);
}

#[test]
fn a_rate_limit_of_the_ca_is_waited_out_even_after_a_restart() {
    let (mut edge, pebble) = plain_setup("");
    let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"});
    let directives = format!("add_header Retry-After 7200 always; return 429 '{problem}';");
    let _front = front(&mut edge, &pebble, "newOrder", &directives);
    for _ in 0..2 {
        let router = edge.start().unwrap();
        let failed = wait_for_state(&router, HOST, "failed");
        assert_eq!(failed["error"], "too many (rateLimited)");
        assert!(
            (3600..=7200).contains(&seconds_until_retry(&failed)),
            "{failed}"
        );
    }
}

#[test]
fn a_failing_hook_is_reported_and_delays_no_other_name() {
    let (mut edge, pebble) = plain_setup("");
    let script = "[ $1 = present ] || exit 0\n\
                  case $2 in *slow*) exec sleep 600 ;; esac\n\
                  echo first line; echo zone not found >&2; exit 3";
    let names = "names: ['*.bad.example.org', '*.slow.example.org'], timeout: 3s";
    edge.more += &hook(&edge, script, names);
    let router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    for (name, error) in [
        (
            "*.bad.example.org",
            "present` failed with exit status: 3: zone not found",
        ),
        (
            "*.slow.example.org",
            "present` timed out after 3s (acme.dns.timeout)",
        ),
    ] {
        let failed = wait_for_state(&router, name, "failed");
        assert!(
            failed["error"].as_str().unwrap().ends_with(error),
            "{failed}"
        );
    }
    let problems = router.admin("/status/problems?q=bad.example").unwrap();
    assert!(problems.contains("zone not found"), "{problems}");
    assert!(
        router
            .metric("router_acme_orders_total{outcome=\"failed\"}")
            .unwrap()
            >= 2
    );
}

#[test]
fn an_untrusted_acme_server_is_not_used() {
    let (edge, pebble) = plain_setup("");
    folder::write(&pebble.file("ca.pem"), edge.ca.pem()).unwrap();
    let router = edge.start().unwrap();
    let error = wait_for_error(&router);
    assert!(error.contains("invalid peer certificate"), "{error}");
    assert_eq!(status(&router)["names"][0]["state"], "pending");
    assert!(
        router
            .admin("/status/problems")
            .unwrap()
            .contains("invalid peer certificate")
    );
    assert_eq!(pebble.accounts(), 0);
}

#[test]
fn a_router_with_a_wrong_clock_orders_nothing() {
    let (edge, pebble) = plain_setup("");
    edge.write_settings().unwrap();
    let clock = Clock::new("router", "+2h", edge.folder()).unwrap();
    let command = Router::command(&edge.configuration()).unwrap();
    let process = clock.start("router", command, None, edge.folder()).unwrap();
    let router = Router::of(process, None, &edge.https, edge.admin).unwrap();
    let error = wait_for_error(&router);
    assert!(error.starts_with("this host's clock differs"), "{error}");
    assert_eq!(pebble.accounts(), 0);
}

#[test]
fn check_names_the_field_of_an_invalid_file_and_contacts_nobody() {
    let (mut edge, pebble) = plain_setup("");
    folder::write_secret(&edge.folder().join("bad.key"), "not a key!").unwrap();
    route(&edge, "wild", &["*.wild.example.org"]);
    let mut check = |more: &str| {
        edge.more = pebble.section(more);
        edge.write_settings().unwrap();
        let check = tool(&["check", "--config"]).unwrap();
        check.args([edge.configuration()]).run().unwrap()
    };
    for (more, field) in [
        ("  encryption_key: bad.key\n", "acme.encryption_key: "),
        (
            "  external_account: {key_id: a, hmac_key: bad.key}\n",
            "acme.external_account.hmac_key: ",
        ),
        (
            "  fallback: {directory: 'https://ca.test/dir', ca: missing.pem}\n",
            "acme.fallback.ca: ",
        ),
        ("  dns: {command: [/nonexistent]}\n", "acme.dns.command: "),
    ] {
        let output = check(more);
        assert!(
            !output.status.success() && output.stderr.contains(field),
            "{}",
            output.stderr
        );
        assert!(!output.stderr.contains("not a key!"));
    }
    let output = check("");
    assert!(output.status.success(), "{}", output.stderr);
    let warnings: Vec<&str> = output.stderr.lines().collect();
    assert!(
        matches!(warnings[..], [only] if only.contains("acme.dns.names")),
        "{warnings:?}"
    );
    assert!(!edge.folder().join("state/acme").exists());
    assert_eq!(pebble.accounts(), 0);
}
