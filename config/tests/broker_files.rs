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
fn a_limit_for_a_group_without_a_role_is_rejected() {
    let case = (
        "\nedge:",
        "\naccounts: [{name: acme, clusters: {stuff: [shop]}}]\nedge:",
        "stuff",
        "has no role in this account",
    );
    assert_rejected(PlatformSpec::parse, PLATFORM, &[case]);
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
        ("serve: true", "serve: false", "directory:", "wildcard certificate"),
        ("  directory:", "  dns: {names: [example.com]}\n  directory:", "names:", "do not serve the zone of example.com"),
        ("# public_addresses: {edge-1", "public_addresses: {edge-9", "serve:", "is not an edge host"),
        ("# public_addresses: {edge-1: [203.0.113.11]}", "public_addresses: {edge-1: [0.0.0.0]}", "serve:", "no client can reach"),
    ]);
}

#[test]
fn edge_hosts_get_the_files_that_a_platform_file_names() {
    let text = PLATFORM.replace("  directory:", "  dns: {command: [hooks/dns, ./token, a/b]}\n  directory:")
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

/// The errors of the example platform with this line in place of `router.tcp`, and with further top-level fields.
fn platform_errors(router: &str, more: &str) -> String {
    let text = PLATFORM.replace("tcp: {pool: 20000-20999}", router) + more;
    let parsed = PlatformSpec::parse(&text, Path::new("platform.yaml"));
    parsed
        .err()
        .map(|errors| errors.to_string())
        .unwrap_or_default()
}

#[test]
fn the_router_cannot_publish_the_port_of_another_service() {
    for port in [
        22, 53, 80, 443, 2379, 2380, 8443, 8444, 8445, 8446, 9180, 9190, 9445, 10250, 31390,
    ] {
        for router in [
            format!("tcp: {{ports: [5000, {port}]}}"),
            format!("tcp: {{ports: [{}-{port}]}}", port - 5),
            format!("tcp: {{pool: {port}-{}}}", port + 5),
            format!("postgres: {{addresses: ['0.0.0.0:{port}']}}"),
            format!("postgres: {{addresses: ['[::]:{port}']}}"),
        ] {
            let errors = platform_errors(&router, "");
            assert!(errors.contains(&port.to_string()), "{router}: {errors}");
        }
    }
    assert!(platform_errors("readiness: 0.0.0.0:8445", "").contains("the broker"));
    for port in ["80", "443", "8444"] {
        assert!(platform_errors(&format!("readiness: '[::]:{port}'"), "").contains(port));
    }
    assert_eq!(platform_errors("readiness: 0.0.0.0:10256", ""), "");
    assert_eq!(
        platform_errors("tcp: {ports: [21, 23-52, 54-79, 2222, 8447]}", ""),
        ""
    );
}

#[test]
fn only_the_ports_of_hosts_with_a_router_are_reserved() {
    let moved = "ssh: {port: 2222}";
    assert_eq!(platform_errors("tcp: {ports: [22]}", moved), "");
    assert!(platform_errors("tcp: {pool: 2200-2299}", moved).contains("SSH port of edge-1"));
    let internal = "internal: [{name: core, address: 10.0.0.21, ssh: {port: 2222}}]";
    assert_eq!(platform_errors("tcp: {ports: [2222, 8445]}", internal), "");
    assert!(platform_errors("tcp: {ports: [2379]}", internal).contains("isolates"));
    let own_port = (
        "10.0.0.11}",
        "10.0.0.11, ssh: {port: 20022}}",
        "https:",
        "SSH port",
    );
    assert_rejected(PlatformSpec::parse, PLATFORM, &[own_port]);
}

#[test]
fn an_exposed_port_of_the_platform_cannot_override_ssh_from() {
    for (entry, is_refused) in [
        ("ports: [22], from: [0.0.0.0/0]", true),
        ("ports: [1-1024], protocol: 6, from: [10.0.0.0/16]", true),
        ("ports: [22], from: ['::/0']", true),
        ("ports: [22], from: [0.0.0.0/0], to: [10.0.0.0/24]", true),
        ("ports: [22], from: [0.0.0.0/0], to: [192.0.2.7]", false),
        ("ports: [22], from: [0.0.0.0/0], protocol: udp", false),
        ("ports: [1-1024], from: [10.0.1.9]", false),
    ] {
        let firewall = format!("firewall: {{ssh_from: [10.0.1.0/28], expose: [{{{entry}}}]}}");
        let errors = platform_errors("", &firewall);
        assert_eq!(
            errors.contains("SSH port 22"),
            is_refused,
            "{entry}: {errors}"
        );
        assert_eq!(
            platform_errors("", &format!("firewall: {{expose: [{{{entry}}}]}}")),
            ""
        );
    }
}

#[test]
fn an_exposed_source_may_be_spread_over_several_ranges_of_ssh_from() {
    // Each part has a bit for each quarter of the whole that it includes.
    let quarters = [0b1100, 0b0011, 0b1000, 0b0100, 0b0010, 0b0001];
    for (whole, parts) in [
        (
            "10.0.1.0/30",
            "10.0.1.0/31 10.0.1.2/31 10.0.1.0 10.0.1.1 10.0.1.2 10.0.1.3",
        ),
        ("::/0", "::/1 8000::/1 ::/2 4000::/2 8000::/2 c000::/2"),
    ] {
        for subset in 0..1 << quarters.len() {
            let mut ssh_from = vec!["192.0.2.0/24"];
            let mut covered = 0;
            for (index, part) in parts.split(' ').enumerate() {
                if subset & (1 << index) != 0 {
                    ssh_from.push(part);
                    covered |= quarters[index];
                }
            }
            let firewall = format!(
                "firewall: {{ssh_from: {ssh_from:?}, expose: [{{ports: [22], from: ['{whole}']}}]}}"
            );
            let errors = platform_errors("", &firewall);
            assert_eq!(errors.is_empty(), covered == 0b1111, "{firewall}: {errors}");
        }
    }
}

#[test]
fn exposing_the_route_registry_or_the_broker_gets_a_warning() {
    for (entry, count) in [
        ("ports: [8444-8500], from: [0.0.0.0/0]", 3),
        ("ports: [8444], from: [10.0.0.0/8]", 1),
        ("ports: [8444], from: [10.0.7.9]", 0),
        ("ports: [8447-8500], from: [0.0.0.0/0]", 0),
        ("ports: [8444], from: [0.0.0.0/0], protocol: udp", 0),
        ("ports: [8444], from: [0.0.0.0/0], to: [192.0.2.7]", 0),
    ] {
        let more = format!("registry_from: [10.0.7.0/24]\nfirewall: {{expose: [{{{entry}}}]}}");
        assert_eq!(platform_errors("", &more), "");
        let text = format!("{PLATFORM}{more}");
        let notes = config::reader::notes::<PlatformSpec>(&text, Path::new("platform.yaml"));
        assert_eq!(notes.warnings.len(), count, "{entry}");
    }
}

#[test]
fn the_default_total_quota_has_room_for_what_the_other_quotas_grant() {
    let total_gib = |backups: &str, plans: &str, tenant: &str| {
        let plans = PlansFile::parse(plans, Path::new("plans.yaml")).unwrap();
        let text = BROKER.replace("every: 24h", backups);
        let config = BrokerConfig::parse(&text, Path::new("broker.yaml")).unwrap();
        config.with_plans(&plans).total_backup_quota_of(tenant) >> 30
    };
    assert_eq!(total_gib("quota: 5GiB", PLANS, "globex"), 5 + 5 * 200);
    assert_eq!(total_gib("quota: 5GiB", PLANS, "acme"), 5 + 20 * 200);
    let shared = PLANS.replace("  dns:", "  volume_backups: {quota: 500GiB}\n  dns:");
    assert_eq!(total_gib("quota: 5GiB", &shared, "globex"), 5 + 5 * 500);
    assert_eq!(
        total_gib("", &PLANS.replace("200GiB", "1GiB"), "globex"),
        20 + 5 * 100
    );
    assert_eq!(total_gib("quota: 900GiB", PLANS, "globex"), 9000);
    assert_eq!(total_gib("total_quota: 7GiB", PLANS, "acme"), 7);
}

#[test]
fn a_total_quota_below_one_of_its_parts_gets_a_warning() {
    for (backups, count) in [
        ("quota: 5GiB", 0),
        ("total_quota: 100GiB", 0),
        ("total_quota: 99GiB", 1),
        ("total_quota: 200GiB, quota: 300GiB", 1),
    ] {
        let text = format!("{PLATFORM}broker: {{backups: {{{backups}}}}}");
        let notes = config::reader::notes::<PlatformSpec>(&text, Path::new("platform.yaml"));
        assert_eq!(notes.warnings.len(), count, "{backups}");
    }
}

#[test]
fn a_plan_has_five_workers_unless_it_asks_for_more_and_its_pod_network_has_room() {
    let parse = |fields: &str, pods: &str| {
        let text = format!(
            "releases: [{{kubernetes: 1.34.3, bundle: b}}]
cluster: {{dns: {{zone: example.org}}, routers: [{{name: r, addresses: [192.0.2.1]}}], networks: {{pods: {pods}}},
  registry: {{addresses: ['https://example.org'], credentials: {{token: t}}}}}}
plans: [{{name: p, description: d, topology: clustered, {fields}}}]"
        );
        let plans = PlansFile::parse(&text, Path::new("plans.yaml"));
        plans
            .map(|plans| plans.plans[0].max_workers)
            .map_err(|errors| errors.to_string())
    };
    assert_eq!(parse("masters: 5", "10.244.0.0/20"), Ok(5));
    assert_eq!(parse("workers: 10", "10.244.0.0/20"), Ok(10));
    assert_eq!(
        parse("masters: 5, max_workers: 100", "10.244.0.0/17"),
        Ok(100)
    );
    let refused = parse("workers: 11", "10.244.0.0/20").unwrap_err();
    assert!(
        refused.contains("has room for 13 hosts, not for 14"),
        "{refused}"
    );
    assert!(parse("max_workers: 101", "10.244.0.0/16").is_err());
}
