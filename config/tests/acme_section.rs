//! `acme:` of `router.yaml`.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::ConfigErrors;
use config::route::HostMatch;
use config::router::{ChallengeKind, RouterConfig};

fn parse(acme: &str, more: &str) -> Result<RouterConfig, ConfigErrors> {
    let text = format!("routes: [a]\nacme: {{directory: 'https://ca.test/dir', {acme}}}\n{more}");
    RouterConfig::parse(&text, Path::new("/etc/router.yaml"))
}

#[test]
fn a_directory_is_enough_and_replaces_the_certificate_directory() {
    let router = parse("", "").unwrap();
    assert_eq!(router.certificates, None);
    let challenges = router.acme.unwrap().challenges;
    assert_eq!(
        challenges,
        [ChallengeKind::Http01, ChallengeKind::TlsAlpn01]
    );
    let neither = RouterConfig::parse("routes: [a]\n", Path::new("router.yaml"));
    assert!(neither.unwrap_err().to_string().contains("certificates"));
}

#[test]
fn a_wildcard_route_needs_a_listed_wildcard() {
    let router = parse("dns: {command: [/hook], names: ['*.k8s.test']}", "").unwrap();
    let acme = router.acme.unwrap();
    for (rule, provided) in [
        ("a.other.test", true),
        ("*-apps.k8s.test", true),
        ("*.k8s.test", true),
        ("*.a.k8s.test", false),
    ] {
        assert_eq!(
            acme.provides_for(&HostMatch::parse(rule).unwrap()),
            provided,
            "{rule}"
        );
    }
}

#[test]
fn invalid_settings_are_rejected_with_their_field() {
    let etcd = "registry: {store: {etcd: {endpoints: ['http://127.0.0.1:2379']}}}";
    for (acme, more, error) in [
        (
            "challenges: [dns-01]",
            "",
            "dns-01 requires `acme.dns.command`",
        ),
        (
            "fallback: {directory: 'https://ca.test/dir'}",
            "",
            "has the same `directory`",
        ),
        ("challenges: []", "", "acme.challenges"),
        (
            "challenges: [http-01]",
            "http: {addresses: []}",
            "http-01 requires",
        ),
        ("email: 'a@b.test,c@d.test'", "", "is not an email address"),
        ("dns: {command: [hook]}", "", "is not an absolute path"),
        (
            "dns: {command: [/hook], names: ['*-a.k8s.test']}",
            "",
            "write `*.k8s.test`",
        ),
        ("limits: {new_orders: 0}", "", "acme.limits.new_orders"),
        ("", etcd, "`acme.encryption_key` is required with etcd"),
    ] {
        let errors = parse(acme, more).unwrap_err();
        assert_eq!(errors.errors().len(), 1, "{errors}");
        assert!(errors.to_string().contains(error), "{errors}");
    }
    let plain = "routes: [a]\nacme: {directory: 'http://ca.test/dir'}";
    let errors = RouterConfig::parse(plain, Path::new("router.yaml")).unwrap_err();
    assert!(errors.to_string().contains("acme.directory"), "{errors}");
}
