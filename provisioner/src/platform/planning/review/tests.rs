use std::path::Path;
use std::sync::Arc;

use ::broker::model::record::Phase;
use agent::component::Content;
use config::broker::BrokerConfig;
use config::pool::PoolFile;
use proptest::prelude::*;
use proptest::sample::subsequence;

use super::*;
use crate::platform::model::{Platform, broker};
use crate::platform::planning::secrets::complete_secrets;
use crate::platform::planning::tests::source_of;

const FILE: &str = "zone: k8s.example.org
edge: [{name: e1, address: 10.0.0.1}]
acme: {directory: 'https://ca.example.org', dns: {command: [/hook, old-secret]}}
accounts: [{name: admin}, {name: globex, tenant: globex}, {name: idle}]
catalog:
  releases: [{kubernetes: 1.34.3, bundle: bundle.tar}]
  plans: [{name: single, description: One, topology: single}]
  cluster: {firewall: {ssh_from: [10.0.0.0/8]}}
pool: {hosts: [{name: a, address: 10.0.7.1}, {name: b, address: 10.0.7.2}]}
";

/// Each with whether it is refused.
const EDITS: [(&str, &str, bool); 11] = [
    (", {name: idle}", "", false),
    ("{name: admin}", "{name: admin, locked: true}", false),
    (", {name: globex, tenant: globex}", "", true),
    ("name: single", "name: small", false),
    ("{kubernetes:", "{version: 1.34.4, kubernetes:", false),
    ("10.0.0.0/8", "10.0.0.0/16", false),
    ("name: a,", "name: renamed,", true),
    ("10.0.7.1", "10.0.7.9", true),
    (", {name: b, address: 10.0.7.2}", "", false),
    ("catalog:", "catalog:\n  service: {id: other}", true),
    ("old-secret", "new-secret", false),
];

fn usage() -> Usage {
    let cluster = Cluster {
        name: "k1".to_owned(),
        account: "globex".to_owned(),
        tenant: "globex".to_owned(),
        plan: "single".to_owned(),
        release: serde_json::from_str("\"1.34.3\"").unwrap(),
        phase: Phase::Running,
    };
    let host = r#"{"host": "a", "address": "10.0.7.1", "state": "leased", "cluster": "k1"}"#;
    Usage {
        clusters: vec![cluster],
        hosts: vec![serde_json::from_str(host).unwrap()],
    }
}

fn apply(record: &mut Record, text: &str, author: &str) -> Arc<Source> {
    let source = source_of(text);
    complete_secrets(record, &source.spec, Some(&["globex"].into()), String::new);
    edits::record(record, edits::fields(&source), author, "noon");
    source
}

fn installed() -> Record {
    let mut record = Record::default();
    apply(&mut record, FILE, "ann");
    record
}

fn review<T>(record: &Record, text: &str, look: impl FnOnce(&Review<'_>) -> T) -> T {
    let source = source_of(text);
    look(&Review {
        fields: &edits::fields(&source),
        source: &source,
        record,
        usage: &usage(),
    })
}

proptest! {
    #[test]
    fn an_edit_is_refused_or_leaves_the_broker_with_every_cluster(
        rounds in proptest::collection::vec(subsequence(&EDITS[..], 0..3), 1..5),
    ) {
        let mut record = installed();
        for chosen in rounds {
            let text = chosen.iter().fold(FILE.to_owned(), |text, it| text.replace(it.0, it.1));
            let is_refused = review(&record, &text, |it| it.problems().iter().any(|it| it.fatal));
            prop_assert_eq!(is_refused, chosen.iter().any(|it| it.2));
            if is_refused {
                continue;
            }
            let could_order = record.passwords.clone();
            let source = apply(&mut record, &text, "ann");
            let platform = Platform {
                broker: source.spec.edge.masters[0].clone(),
                source,
                record: record.clone(),
                has_etcd: false,
                routers: BTreeMap::new(),
                leaving_brokers: [].into(),
            };
            let files = broker::component(&platform, &platform.broker).files;
            let file = |path: &str| match files.iter().find(|it| it.path == path).map(|it| &it.content) {
                Some(Content::Text(text)) => text.clone(),
                _ => panic!("{path} is missing"),
            };
            let config = BrokerConfig::parse(&file("/etc/gatehouse/broker.yaml"), Path::new("")).unwrap();
            // An order may arrive after the review.
            for (name, password) in could_order {
                let account = config.accounts.iter().find(|it| it.name == name).unwrap();
                let is_open = platform.source.spec.accounts.iter().any(|it| it.name == name && !it.locked);
                prop_assert_eq!(file(account.password_file.as_ref().unwrap().to_str().unwrap()) == password, is_open);
            }
            let pool = PoolFile::parse(&file("/etc/gatehouse/pool.yaml"), Path::new("")).unwrap();
            prop_assert!(pool.hosts.iter().any(|it| it.name == "a" && it.address == usage().hosts[0].address));
        }
    }
}

#[test]
fn only_the_end_of_the_name_servers_gets_a_warning() {
    let served = format!("{FILE}dns: {{serve: true}}\n");
    let mut record = installed();
    assert_eq!(review(&record, &served, |it| it.problems()), []);
    apply(&mut record, &served, "ann");
    assert_eq!(review(&record, &served, |it| it.problems()), []);
    for text in [
        FILE.to_owned(),
        served.replace("serve: true", "serve: false"),
    ] {
        let problems = review(&record, &text, |it| it.problems());
        assert!(
            matches!(&problems[..], [it] if !it.fatal && it.what.contains("stop serving")),
            "{problems:?}"
        );
    }
}

#[test]
fn each_change_is_shown_with_whom_it_concerns() {
    let text = [0, 3, 5, 10].iter().fold(FILE.to_owned(), |text, it| {
        text.replace(EDITS[*it].0, EDITS[*it].1)
    });
    let lines = review(&installed(), &text, |it| {
        Vec::from_iter(it.changes().iter().map(ToString::to_string))
    });
    assert!(
        lines[1].starts_with("~ acme.dns.command: sha256:") && !lines[1].contains("secret"),
        "{lines:?}"
    );
    assert_eq!(
        [&lines[..1], &lines[2..]].concat(),
        [
            "- accounts[idle]",
            r#"~ catalog.cluster.firewall.ssh_from: ["10.0.0.0/8"] -> ["10.0.0.0/16"] (is rolled out to the cluster k1 of globex)"#,
            "- catalog.plans[single] (applies to new orders, and not to the cluster k1 of globex)",
            "+ catalog.plans[small]: description: One, topology: single",
        ]
    );
    assert!(review(&installed(), FILE, |it| it.changes().is_empty()
        && it.problems().is_empty()));
}

#[test]
fn only_a_file_that_undoes_a_colleagues_edit_is_outdated() {
    let (mut record, edited) = (
        installed(),
        FILE.replace("{name: idle}", "{name: idle}, {name: new}"),
    );
    apply(&mut record, &edited, "ann");
    let is_outdated = |text: &str, author| {
        review(&record, &text.replace("One", "Other"), |it| {
            !it.reverts(author).is_empty()
        })
    };
    assert!(is_outdated(FILE, "bob"));
    assert!(!is_outdated(FILE, "ann") && !is_outdated(&edited, "bob"));
}

#[test]
fn groups_reach_the_broker_and_a_new_client_secret_restarts_it() {
    let oidc = "broker: {router_ca: routers.pem, oidc: {issuer: 'https://login.example.org', client_id: a, client_secret_file: secret, ca: ca.pem}}";
    let text = FILE.replace("tenant: globex", "admins: [staff]") + oidc;
    let mut record = Record::default();
    let mut source = apply(&mut record, &text, "ann");
    let uploads = source
        .spec
        .uploads()
        .map(|it| (it.to.clone(), String::new()))
        .collect();
    Arc::get_mut(&mut source).unwrap().files = uploads;
    let platform = Platform {
        broker: source.spec.edge.masters[0].clone(),
        source,
        record,
        has_etcd: false,
        routers: BTreeMap::new(),
        leaving_brokers: [].into(),
    };
    let files = broker::component(&platform, &platform.broker).files;
    let file = |end: &str| files.iter().find(|it| it.path.ends_with(end)).unwrap();
    assert_eq!(
        ["/secret", "/ca.pem", "/routers.pem"].map(|it| file(it).live),
        [false, false, true]
    );
    let Content::Text(config) = &file("/broker.yaml").content else {
        panic!("it is text");
    };
    assert_eq!(
        BrokerConfig::parse(config, Path::new("")).unwrap().accounts[1].admins,
        ["staff"]
    );
}

#[test]
fn a_deny_list_is_refused_while_it_would_apply_to_the_route_registry() {
    let is_refused = |has_private_registry, more: &str| {
        let record = Record {
            has_private_registry,
            ..installed()
        };
        let text = format!("{FILE}deny: {{ranges: [10.0.0.0/8]}}\n{more}");
        review(&record, &text, |it| !it.problems().is_empty())
    };
    assert!(is_refused(false, ""));
    assert!(!is_refused(false, "registry_from: [10.0.7.0/24]"));
    assert!(!is_refused(true, ""));
}
