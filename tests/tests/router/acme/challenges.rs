//! Each way to a first certificate.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use harness::ca::KeyKind;
use harness::clients::http1::{Connection, TlsClient};
use harness::edge::router::tool;
use harness::edge::{Edge, HOST};
use harness::folder;
use harness::servers::backend::{Backend, OK};
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::wait;
use serde_json::json;

use super::{plain_setup, route, setup, status, wait_for_error, wait_for_state};

/// Writes a hook; returns the `dns:` section that uses it.
pub(super) fn hook(edge: &Edge, script: &str, more: &str) -> String {
    let file = edge.folder().join("hook");
    folder::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o700)).unwrap();
    format!("  dns: {{command: ['{}'], {more}}}\n", file.display())
}

/// A script that updates Pebble's DNS server, and appends its arguments to `hook.calls`.
pub(super) fn dns_script(pebble: &Pebble) -> String {
    let (set, clear) = (pebble.dns_url("/set-txt"), pebble.dns_url("/clear-txt"));
    format!(
        r#"echo "$1 $2" >>"$0.calls"
case $1 in present) url={set} ;; cleanup) url={clear} ;; esac
curl --silent --fail --data "{{\"host\": \"$2\", \"value\": \"$3\"}}" "$url""#
    )
}

#[test]
fn http_01_issues_a_certificate_that_survives_a_restart() {
    let (edge, mut pebble) = plain_setup("  challenges: [http-01]\n  email: ops@example.org\n");
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let router = edge.start().unwrap();
    let serial = pebble.wait_for(edge.https[0], HOST).unwrap();
    let response = Tool::new("curl")
        .args(["--silent", "--include", "--connect-to"])
        .args([format!("::{}", edge.https[0]), format!("https://{HOST}/")])
        .args(["--cacert".into(), pebble.file("root.pem")])
        .succeed()
        .unwrap();
    assert!(response.starts_with("HTTP/2 200"), "{response}");
    assert_eq!(wait_for_state(&router, HOST, "valid")["tenant"], "shop");
    assert_eq!(
        router
            .metric("router_acme_orders_total{outcome=\"issued\"}")
            .unwrap(),
        1
    );
    assert!(
        router
            .metric("router_acme_soonest_expiry_timestamp_seconds ")
            .unwrap()
            > 0
    );
    router
        .wait_for_metric("router_routes_without_certificate ", 0)
        .unwrap();

    let page = |table| router.admin(&format!("/status/{table}")).unwrap();
    assert!(page("certificates").contains(r#""source":"ACME""#));
    assert!(page("routes").contains(r#""state":"ok""#));

    // Other tokens are the tenant's, and are redirected like any path.
    let other = format!("GET /.well-known/acme-challenge/x HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    let other = Connection::plain(edge.http[0]).unwrap().exchange(other);
    assert_eq!(other.unwrap().status, 308);

    let cached = edge
        .folder()
        .join(format!("state/acme/certificates/{HOST}.pem"));
    wait::until_true("the cache to be written", || cached.exists()).unwrap();
    assert_eq!(
        fs::metadata(&cached).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let explained = tool(&["explain", &format!("https://{HOST}/"), "--config"]).unwrap();
    let explained = explained.args([edge.configuration()]).succeed().unwrap();
    assert!(
        explained.contains(&*cached.to_string_lossy()),
        "{explained}"
    );

    drop(router);
    pebble.stop();
    let router = edge.start().unwrap();
    assert_eq!(pebble.verified(edge.https[0], HOST), Some(serial));
    wait_for_state(&router, HOST, "valid");
    assert_eq!((pebble.accounts(), pebble.orders()), (1, 1));
}

#[test]
fn tls_alpn_01_needs_no_http_listener() {
    let (mut edge, pebble) = plain_setup("");
    edge.http.clear();
    let mut router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    router.wait_for_log(&["validating", "tls-alpn-01"]).unwrap();
    assert_eq!(pebble.orders(), 1);

    // The TLS policy applies to automatic certificates too, after a reload as well.
    let old_tls = || {
        let client = Tool::new("openssl").args(["s_client", "-tls1_2", "-servername", HOST]);
        let client = client.args(["-connect", &edge.https[0].to_string()]);
        client.input("").run().unwrap().status.success()
    };
    assert!(old_tls());
    let strict = edge
        .settings()
        .replace("https:\n", "https:\n  minimum_tls: '1.3'\n");
    folder::write(&edge.configuration(), strict).unwrap();
    router.reload();
    wait::until_true("TLS 1.2 to be rejected", || !old_tls()).unwrap();
    assert!(pebble.verified(edge.https[0], HOST).is_some());
}

#[test]
fn the_next_challenge_type_is_used_after_a_failure() {
    // Port 80 is blocked, as the CA sees it.
    let (edge, pebble) = setup(&json!({"httpPort": 1}), "");
    let router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    router
        .wait_for_log(&["ACME order failed", "(connection)"])
        .unwrap();
    assert_eq!(pebble.orders(), 2);
    assert!(wait_for_state(&router, HOST, "valid")["error"].is_null());
}

#[test]
fn dns_01_issues_a_wildcard_that_covers_routes() {
    let (mut edge, pebble) = plain_setup("");
    edge.more += &hook(&edge, &dns_script(&pebble), "names: ['*.acme.example.org']");
    route(&edge, "apps", &["*-apps-7.acme.example.org"]);
    let router = edge.start().unwrap();
    let serial = pebble.wait_for(edge.https[0], HOST).unwrap();
    let app = pebble.verified(edge.https[0], "a-apps-7.acme.example.org");
    assert_eq!(app, Some(serial));
    assert!(wait_for_state(&router, "*.acme.example.org", "valid")["tenant"].is_null());
    let expected = "present _acme-challenge.acme.example.org.\n\
                    cleanup _acme-challenge.acme.example.org.\n";
    let calls = || fs::read_to_string(edge.folder().join("hook.calls")).unwrap();
    wait::until_true("the record to be removed", || calls() == expected).unwrap();
    assert_eq!(pebble.orders(), 1);
}

#[test]
fn dns_01_also_serves_the_names_of_routes() {
    let (mut edge, pebble) = setup(
        &json!({"httpPort": 1, "tlsPort": 1}),
        "  challenges: [dns-01]\n",
    );
    edge.more += &hook(&edge, &dns_script(&pebble), "");
    let _router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
}

#[test]
fn external_account_binding_needs_the_right_key() {
    const KEY: &str = "c2VjcmV0LW9mLXRoZS10ZXN0LXdpdGgtMzItYnl0ZXM";
    let settings = json!({
        "externalAccountBindingRequired": true,
        "externalAccountMACKeys": {"kid-1": KEY},
    });
    let section = "  external_account: {key_id: kid-1, hmac_key: eab.key}\n";
    let (edge, pebble) = setup(&settings, section);
    let file = edge.folder().join("eab.key");
    folder::write_secret(&file, KEY.replace('c', "d")).unwrap();
    let router = edge.start().unwrap();
    let error = wait_for_error(&router);
    assert!(error.starts_with("cannot register an account: "), "{error}");
    assert_eq!(router.metric("router_acme_error ").unwrap(), 1);

    folder::write_secret(&file, format!("{KEY}=\n")).unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    router.wait_for_metric("router_acme_error ", 0).unwrap();
    assert!(!router.log().contains(KEY));
}

#[test]
fn only_routes_without_a_certificate_file_are_ordered() {
    let (edge, pebble) = plain_setup("");
    let (filed, later) = ("www.filed.example.org", "later.example.org");
    edge.certificate("filed", &["*.filed.example.org"], KeyKind::Ecdsa)
        .unwrap();
    route(&edge, "others", &[filed, "*.wild.example.org"]);
    let passthrough = format!(
        "tenant: own\nupstreams: {{api: {{endpoints: ['{}'], passthrough: true}}}}\n\
         routes: [{{host: api.example.org, upstream: api}}]\n",
        edge.port(9002)
    );
    edge.routes("own", &passthrough).unwrap();
    let router = edge.start().unwrap();
    pebble.wait_for(edge.https[0], HOST).unwrap();
    for unrouted in ["a.wild.example.org", "unknown.example.org"] {
        assert_eq!(pebble.verified(edge.https[0], unrouted), None);
    }
    route(&edge, "later", &[later]);
    wait_for_state(&router, later, "valid");
    assert_eq!(router.metric("router_routes ").unwrap(), 5);
    assert_eq!(status(&router)["names"].as_array().unwrap().len(), 2);
    assert_eq!(pebble.orders(), 2);

    // A file from another CA takes the name only if it is named after it.
    let serial = pebble.verified(edge.https[0], HOST).unwrap();
    edge.certificate("neighbour", &[HOST], KeyKind::Ecdsa)
        .unwrap();
    router
        .wait_for_log(&["would displace the ACME certificate"])
        .unwrap();
    assert_eq!(pebble.verified(edge.https[0], HOST), Some(serial));
    wait_for_state(&router, HOST, "valid");
    wait::until_true("`router check` to report the conflict", || {
        let check = tool(&["check", "--config"]).unwrap();
        let output = check.args([edge.configuration()]).run().unwrap();
        !output.status.success() && output.stderr.contains("would displace")
    })
    .unwrap();
    edge.certificate(HOST, &[HOST], KeyKind::Ecdsa).unwrap();
    let client = TlsClient::new(&edge.ca, &["http/1.1"]);
    wait::until_true("the file to be served", || {
        client.connect(edge.https[0], HOST).is_ok()
    })
    .unwrap();
}
