//! Route options mean the same in files and in JSON, and merge without losing a restriction.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::ConfigErrors;
use config::registrar::RegistrarConfig;
use config::route::{RouteFile, RouteOptions, RoutePolicy};
use config::router::RouterConfig;
use proptest::prelude::*;
use serde_json::{Value, json};

fn every_option(number: u8) -> Value {
    let (time, address) = (format!("{number}s"), format!("10.0.0.{number}"));
    let rules = json!({"set": {"x-a": time}, "remove": ["server"]});
    json!({
        "allow": ["192.0.2.0/24", address], "deny": [address],
        "client_requests_per_second": number, "client_connections": number, "client_ipv6_prefix": 32 + number,
        "client_request_burst": number,
        "hsts": time, "request_headers": rules, "response_headers": rules, "max_body_size": format!("{number}KiB"),
        "response_head_timeout": time, "response_idle_timeout": time,
        "body_idle_timeout": time, "upgraded_idle_timeout": time,
    })
}

fn policy() -> impl Strategy<Value = RoutePolicy> {
    let names =
        prop::sample::subsequence(RouteOptions::NAMES.to_vec(), 0..=RouteOptions::NAMES.len());
    (1..60_u8, names).prop_filter_map("a prefix needs a limit", |(number, names)| {
        let all = every_option(number);
        let some: Value = names.into_iter().map(|it| (it, all[it].clone())).collect();
        RoutePolicy::from_json(&some).ok()
    })
}

/// As a route file and `registrar.yaml` read the options.
fn in_files(options: &Value, passthrough: bool) -> [Result<RoutePolicy, ConfigErrors>; 2] {
    let route = |mut route: Value| {
        route["host"] = json!("a.example.org");
        route
            .as_object_mut()
            .unwrap()
            .extend(options.as_object().unwrap().clone());
        route
    };
    let routes = json!({
        "tenant": "acme", "upstreams": {"web": {"endpoints": ["10.0.0.1:1"], "passthrough": passthrough}},
        "routes": [route(json!({"upstream": "web"}))],
    });
    let registrar = json!({
        "tenant": "acme", "instance": "w1", "registries": ["https://10.0.0.2:8444"], "ca": "ca.pem",
        "credentials": {"token": "token"},
        "routes": [route(json!({"endpoint": "10.0.0.1:1", "passthrough": passthrough, "check": {"kind": "tcp"}}))],
    });
    let file = Path::new("file.yaml");
    [
        RouteFile::parse(&format!("{routes:#}"), file).map(|it| it.routes[0].policy.clone()),
        RegistrarConfig::parse(&format!("{registrar:#}"), file)
            .map(|it| it.routes[0].policy.clone()),
    ]
}

proptest! {
    #[test]
    fn a_policy_is_the_same_in_every_form(policy in policy()) {
        let written = json!(policy);
        prop_assert_eq!(&serde_json::from_value::<RoutePolicy>(written.clone()).unwrap(), &policy);
        prop_assert_eq!(&RoutePolicy::deserialize_reported(&written).unwrap(), &policy);
        for read in in_files(&written, false) {
            prop_assert_eq!(&read.unwrap(), &policy);
        }
        for read in in_files(&written, true) {
            prop_assert_eq!(read.is_ok(), policy.http_only().next().is_none());
        }
    }

    #[test]
    fn no_source_lifts_the_policy_of_another(sources in prop::collection::vec(policy(), 1..4)) {
        let merged = RoutePolicy::merge(&sources);
        let written = json!(merged);
        for source in &sources {
            prop_assert!(source.entries().all(|(name, _)| written.get(name).is_some()));
            prop_assert!(source.max_body_size.is_none() || merged.max_body_size <= source.max_body_size);
            for range in source.deny.iter().flat_map(|it| it.ranges()) {
                prop_assert!(merged.deny.as_ref().unwrap().contains(range.base()));
            }
        }
    }
}

#[test]
fn a_policy_is_written_as_it_was_given() {
    let policy = RoutePolicy::from_json(&every_option(7)).unwrap();
    assert_eq!(policy.entries().count(), RouteOptions::NAMES.len());
    assert_eq!(json!(policy), every_option(7));
}

#[test]
fn a_reported_policy_may_have_an_empty_list_and_newer_options() {
    let read = RoutePolicy::deserialize_reported(json!({"allow": [], "hsts": {"preload": true}}));
    assert_eq!(read.unwrap(), RoutePolicy::allowing(&[]));
}

#[test]
fn an_invalid_policy_is_rejected_in_every_form() {
    let set = |name: &str, value: &str| json!({"response_headers": {"set": {name: value}}});
    for (options, says) in [
        (set("Content-Length", "0"), "is reserved"),
        (set("Transfer_Encoding", "chunked"), "not a header name"),
        (set("Set-Cookie", "a=1; Domain=example.org"), "other hosts"),
        (set("Strict-Transport-Security", "max-age=1"), "`hsts`"),
        (set("a", "1\r\nb: 2"), "not a header value"),
        (set("a", &"b ".repeat(2)), "not a header value"),
        (set("a", &"b".repeat(4096)), "the limit is 4096"),
        (
            json!({"request_headers": {"remove": ["X-Forwarded-For"]}}),
            "is reserved",
        ),
        (
            json!({"request_headers": {"set": {"A": "1"}, "remove": ["a"]}}),
            "twice",
        ),
        (json!({"request_headers": {}}), "1 to 32"),
        (json!({"deny": vec!["10.0.0.1"; 257]}), "1 to 256"),
        (json!({"client_ipv6_prefix": 48}), "has no effect"),
        (json!({"response_head_timeout": 0}), "must be from"),
    ] {
        let error = RoutePolicy::from_json(&options).unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
        assert!(in_files(&options, false).iter().all(Result::is_err));
    }
}

#[test]
fn invalid_cdns_and_error_pages_are_rejected() {
    for (more, says) in [
        (
            "trusted_cdns: [{addresses: [0.0.0.0/0], header: a}]",
            "every client",
        ),
        (
            "trusted_cdns: [{addresses: [10.0.0.1], header: Forwarded}]",
            "not a list",
        ),
        (
            "error_pages: [{statuses: [404], file: a.php}]",
            "content type",
        ),
        (
            "error_pages: [{statuses: [404, 404], file: a.html}]",
            "twice",
        ),
    ] {
        let text = format!("certificates: {{directory: c}}\nroutes: [r]\n{more}\n");
        let error = RouterConfig::parse(&text, Path::new("router.yaml")).unwrap_err();
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn a_burst_needs_a_rate() {
    let error = RoutePolicy::from_json(&json!({"client_request_burst": 9})).unwrap_err();
    assert!(
        error.to_string().contains("without a request rate"),
        "{error}"
    );
}
