//! What `broker.yaml`, `plans.yaml`, `pool.yaml` and `platform.yaml` reject, and the defaults that depend on other fields.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::broker::{BrokerConfig, PlansFile};
use config::platform::PlatformSpec;
use config::pool::PoolFile;
use config::router::RegistryStore;

const BROKER: &str = include_str!("../examples/broker.yaml");
const PLANS: &str = include_str!("../examples/plans.yaml");
const PLATFORM: &str = include_str!("../examples/platform.yaml");
const POOL: &str = include_str!("../examples/pool.yaml");

/// Each case replaces a part of the file, and expects one error in a line that has `marker`.
fn assert_rejected<T: std::fmt::Debug>(
    parse: fn(&str, &Path) -> Result<T, config::ConfigErrors>,
    file: &str,
    cases: &[(&str, &str, &str, &str)],
) {
    for (old, new, marker, message) in cases {
        let text = file.replacen(old, new, 1);
        let errors = parse(&text, Path::new("file.yaml")).unwrap_err();
        let [error] = errors.errors() else {
            panic!("{new}: {errors}");
        };
        let line = text.lines().nth(error.position.line - 1).unwrap();
        assert!(error.message.contains(message), "{new}: {error}");
        assert!(line.contains(marker), "{new}: {error}");
    }
}

#[test]
#[rustfmt::skip]
fn a_mistake_in_the_plans_is_reported_at_its_line() {
    assert_rejected(PlansFile::parse, PLANS, &[
        ("quota: 200GiB", "quota: 200GB2", "volume_backups", "200GB2"),
        ("zone: k8s.example.org", "zone: k8s..org", "dns", "k8s..org"),
        ("  dns:", "  name: mine\n  dns:", "mine", "the broker sets `name`"),
        ("      volume_backups", "      runtime: docker\n      volume_backups", "runtime", "the same in all plans"),
        ("topology: single", "topology: single\n    workers: 1", "workers", "does not apply"),
        ("workers: 2", "workers: 2\n    max_workers: 1", "workers: 2", "more than `max_workers`"),
        ("masters: 3", "masters: 2", "masters", "2"),
        ("name: clustered", "name: other\n    id: single", "other", "listed twice"),
        ("\ncluster:", "  - {kubernetes: 1.37.3, bundle: b}\ncluster:", "bundle: b", "not newer"),
        ("\ncluster:", "  - {kubernetes: 1.39.0, bundle: b}\ncluster:", "bundle: b", "directly"),
    ]);
    let (before, after) = (PLANS.find("  registry:").unwrap(), PLANS.find("\nplans:").unwrap());
    let without = [(&PLANS[before..after], "", "dns", "missing field `registry`")];
    assert_rejected(PlansFile::parse, PLANS, &without);
}

#[test]
#[rustfmt::skip]
fn a_mistake_in_the_settings_or_the_pool_is_reported_at_its_line() {
    assert_rejected(BrokerConfig::parse, BROKER, &[
        ("127.0.0.1:9445", "0.0.0.0:9445", "admin", "not a loopback address"),
        ("name: acme ", "name: cloud-foundry ", "console", "listed twice"),
        ("# admins:", "admins:", "name: acme", "there is no provider"),
        ("    password_file: secrets/acme\n", "", "name: acme", "no way to log in"),
        ("# oidc:", "oidc: {issuer: 'http://login.example.org', client_id: a} #", "oidc", "not the URL of an issuer"),
        ("Sat,Sun", "weekends", "window", "not a maintenance window"),
    ]);
    assert_rejected(PoolFile::parse, POOL, &[
        ("10.0.7.12", "10.0.7.11", "rack1-02", "listed twice"),
        ("size: large", "host_key: SHA256:abc", "rack1-03", "not a public SSH key"),
    ]);
}

#[test]
fn a_platforms_groups_need_a_provider() {
    let case = (
        "\nedge:",
        "\naccounts: [{name: acme, viewers: [staff]}]\nedge:",
        "staff",
        "there is no provider",
    );
    assert_rejected(PlatformSpec::parse, PLATFORM, &[case]);
}

#[test]
fn a_broker_does_not_share_the_registrys_etcd_prefix() {
    let text = format!("{BROKER}store: {{etcd: {{endpoints: ['http://127.0.0.1:2379']}}}}");
    let config = BrokerConfig::parse(&text, Path::new("broker.yaml")).unwrap();
    assert!(matches!(config.store, RegistryStore::Etcd(it) if it.prefix == "/gatehouse-broker/"));
}

#[test]
#[rustfmt::skip]
fn a_platform_file_is_checked_by_the_parsers_of_the_files_that_it_becomes() {
    assert_rejected(PlatformSpec::parse, PLATFORM, &[
        ("topology: single", "topology: singel", "singel", "singel"),
        ("10.0.7.11", "10.0.0.11", "edge-1", "in the pool too"),
        ("http3: true", "addresses: []", "addresses", "`addresses` is generated"),
        ("https: {http3: true}", "acme: {email: a@example.org}", "email", "`acme` is generated"),
        ("catalog:", "broker: {backups: {keeps: 2}}\ncatalog:", "broker:", "unknown field"),
        ("catalog:", "catalog:\n  cluster: {dns: {zone: a.example}}", "cluster:", "`zone` is generated"),
        ("dns: {command: [./dns-hook]}", "", "directory:", "wildcard certificate"),
    ]);
}

#[test]
fn edge_hosts_get_the_files_that_a_platform_file_names() {
    let text = PLATFORM.replace("[./dns-hook]", "[hooks/dns, ./token, a/b]")
        .replace("catalog:", "catalog:\n  cluster: {image_pulls: {ca: ../ca.pem}, maintenance: {command: [./patch]}}");
    let spec = PlatformSpec::parse(&text, Path::new("/site/platform.yaml")).unwrap();
    let uploads = Vec::from_iter(spec.uploads());
    assert!(
        uploads
            .iter()
            .map(|it| &it.from)
            .eq(["/site/hooks/dns", "/site/token", "/site/../ca.pem"].map(Path::new))
    );
    assert_eq!(
        spec.acme.as_ref().unwrap().fields["dns"]["command"],
        serde_json::json!([uploads[0].to, uploads[1].to, "a/b"])
    );
    assert_eq!(
        spec.catalog.fields["cluster"]["image_pulls"]["ca"],
        "/etc/gatehouse/files/broker/.._2fca.pem"
    );
}
