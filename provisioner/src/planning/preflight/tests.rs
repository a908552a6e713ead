//! Each thing that can be wrong with hosts is told of, and nothing is where all is well.

use std::collections::BTreeMap;
use std::path::Path;

use agent::facts::{CommandFact, Facts, UnitFact};
use config::cluster::ClusterSpec;

use super::host::MOST_SKEW_MS;
use super::problems;
use crate::model::plan::View;
use crate::model::stack::Stack;
use crate::phases::record;
use crate::planning::planner;

pub(super) const FILE: &str = "\
name: acme
plan: clustered
version: 1.20.2
masters: [{name: m1, address: 10.0.0.1, size: small}]
workers: [{name: w1, address: 10.0.0.11, size: small}]
dns: {zone: k8s.example.org}
routers: [{name: edge, addresses: [192.0.2.1]}]
";

pub(super) fn spec(text: &str) -> ClusterSpec {
    let mut spec = ClusterSpec::parse(text, Path::new("cluster.yaml")).unwrap();
    // Otherwise each result would have the notice that these hosts lack it.
    spec.networks.wireguard = Some(false);
    spec
}

/// Hosts on which nothing is wrong.
pub(super) fn healthy(spec: &ClusterSpec) -> BTreeMap<String, Facts> {
    let facts = |host: &config::cluster::Host| {
        let mut facts = Facts::default();
        let machine = &mut facts.machine;
        machine.architecture = std::env::consts::ARCH.to_owned();
        machine.addresses = vec![host.address];
        machine.cpus = host.size.cpus();
        machine.memory_bytes = host.size.memory_bytes();
        (host.name.clone(), facts)
    };
    spec.hosts().map(|(_, host)| facts(host)).collect()
}

/// What is told of hosts, one line each; fatal or not.
fn told(spec: &ClusterSpec, facts: &BTreeMap<String, Facts>) -> Vec<(bool, String)> {
    with_view(spec, facts, |view| {
        let problems = problems(view, 0).into_iter();
        problems
            .map(|it| (it.fatal, format!("{}: {}", it.host, it.what)))
            .collect()
    })
}

pub(super) fn with_view<T>(
    spec: &ClusterSpec,
    facts: &BTreeMap<String, Facts>,
    look: impl FnOnce(&View<'_>) -> T,
) -> T {
    let restic = BTreeMap::from([("restic".to_owned(), "0.18.1".to_owned())]);
    let stack = Stack::choose(spec, &restic).unwrap();
    let images = BTreeMap::new();
    look(&View::new(spec, &stack, &images, facts, BTreeMap::new(), 0))
}

#[test]
fn whatever_is_wrong_with_a_machine_is_told_of() {
    let spec = spec(FILE);
    assert_eq!(told(&spec, &healthy(&spec)), []);
    type Change = fn(&mut Facts);
    let wrong: [(&str, bool, &str, Change); 8] = [
        ("w1", true, "its architecture is sparc", |it| {
            it.machine.architecture = "sparc".to_owned();
        }),
        ("m1", true, "its clock is 6 s off", |it| {
            it.machine.clock_ms = MOST_SKEW_MS + 1_000;
        }),
        ("m1", true, "its clock is -6 s off", |it| {
            it.machine.clock_ms = -MOST_SKEW_MS - 1_000;
        }),
        (
            "w1",
            true,
            "none of its network interfaces has the address 10.0.0.11",
            |it| {
                it.machine.addresses = vec!["10.0.0.12".parse().unwrap()];
            },
        ),
        ("w1", true, "its kernel lacks overlay", |it| {
            it.machine.lacks = vec!["overlay".to_owned()];
        }),
        ("w1", true, "port 10250 is in use by kubelet", |it| {
            it.ports.insert(10250, "kubelet (pid 7)".to_owned());
        }),
        ("m1", false, "it has 0 CPUs", |it| it.machine.cpus = 0),
        ("m1", true, "port 2379 is in use by nginx", |it| {
            it.ports.insert(2379, "nginx".to_owned());
        }),
    ];
    for (host, fatal, says, change) in wrong {
        let mut facts = healthy(&spec);
        change(facts.get_mut(host).unwrap());
        let told = told(&spec, &facts);
        let [(is_fatal, text)] = told.as_slice() else {
            panic!("{says}: {told:?}");
        };
        assert!(text.starts_with(&format!("{host}: {says}")), "{text}");
        assert_eq!(*is_fatal, fatal, "{text}");
    }
}

#[test]
fn a_unit_of_ours_may_hold_its_port_unless_it_is_stopped() {
    let spec = spec(FILE);
    for (state, is_taken) in [
        ("active", false),
        ("activating", false),
        ("deactivating", false),
        ("inactive", true),
        ("failed", true),
    ] {
        let mut facts = healthy(&spec);
        let master = facts.get_mut("m1").unwrap();
        let unit = UnitFact {
            state: state.to_owned(),
            enabled: true,
            since: 1,
        };
        master.units.insert("etcd.service".to_owned(), unit);
        master
            .receipt
            .push(format!("{}/etcd.service", agent::layout::UNITS));
        master.ports.insert(2380, "etcd (pid 7)".to_owned());
        let told = told(&spec, &facts);
        let found = told.iter().any(|it| it.1.contains("port 2380 is in use"));
        assert_eq!(found, is_taken, "{state}: {told:?}");
    }
}

pub(super) fn succeeded(stdout: String) -> CommandFact {
    CommandFact {
        status: Some(0),
        stdout,
        stderr: String::new(),
    }
}

#[test]
fn what_no_api_server_tells_is_not_passed_over_in_silence() {
    let made = spec(&FILE.replace("workers: [", "workers: [{name: w2, address: 10.0.0.12}, "));
    let hosts = with_view(&made, &healthy(&made), |view| record::list(view, &[]));
    let shrunk = spec(FILE);
    let mut facts = healthy(&shrunk);
    let master = facts.get_mut("m1").unwrap();
    let runs = UnitFact {
        state: "active".to_owned(),
        enabled: true,
        since: 1,
    };
    master
        .units
        .insert("kube-apiserver.service".to_owned(), runs);
    master.commands.insert("hosts".to_owned(), succeeded(hosts));
    for question in ["nodes", "budgets", "pods", "manifests", "add-on objects"] {
        master
            .commands
            .insert(question.to_owned(), succeeded(String::new()));
    }
    let warns_of_loss = |facts: &BTreeMap<String, Facts>| {
        let steps = with_view(&shrunk, facts, planner::plan).steps;
        serde_json::to_string(&steps).unwrap().contains("DATA LOSS")
    };
    let problems = told(&shrunk, &facts);
    assert!(
        matches!(&problems[..], [(false, it)] if it.contains("the cluster's claims:")),
        "{problems:?}"
    );
    assert!(warns_of_loss(&facts));

    let master = facts.get_mut("m1").unwrap();
    for query in ["nodes", "claims", "manifests"] {
        master
            .commands
            .insert(query.to_owned(), succeeded(r#"{"items": []}"#.to_owned()));
    }
    assert_eq!(told(&shrunk, &facts), []);
    assert!(!warns_of_loss(&facts));
}

#[test]
fn what_a_running_cluster_keeps_cannot_be_changed_in_its_file() {
    let made = spec(FILE);
    let mut facts = healthy(&made);
    // As a master has it once the first apply has ended.
    let answer = succeeded(with_view(&made, &facts, |view| record::list(view, &[])));
    let master = facts.get_mut("m1").unwrap();
    master.commands.insert("hosts".to_owned(), answer);
    assert_eq!(told(&made, &facts), []);
    for (before, after, field) in [
        ("name: acme", "name: globex", "name"),
        ("1.20.2", "1.22.0", "version"),
        ("dns: {", "runtime: containerd\ndns: {", "runtime"),
        (
            "dns: {",
            "networks: {pods: 10.245.0.0/16}\ndns: {",
            "networks.pods",
        ),
        (
            "dns: {",
            "networks: {services: 10.97.0.0/16}\ndns: {",
            "networks.services",
        ),
        (
            "dns: {",
            "dns: {cluster_domain: acme.local, ",
            "dns.cluster_domain",
        ),
    ] {
        let changed = spec(&FILE.replacen(before, after, 1));
        let told = told(&changed, &facts);
        assert_eq!(told.len(), 1, "{told:?}");
        assert!(
            told[0].0 && told[0].1.contains(&format!("`{field}` is")),
            "{told:?}"
        );
    }
    for upgrade in ["1.20.15", "1.21.0"] {
        let upgraded = spec(&FILE.replacen("1.20.2", upgrade, 1));
        assert_eq!(told(&upgraded, &facts), []);
    }
}

#[test]
fn a_current_kubernetes_needs_workers_with_cgroup_v2_unless_the_file_allows_others() {
    for (version, cgroups, refused) in [
        ("1.34.3", 1, 0),
        ("1.35.0", 2, 0),
        ("1.35.0", 1, 1),
        ("1.35.0\nallow_cgroup_v1: true", 1, 0),
    ] {
        let spec = spec(&FILE.replace("1.20.2", version));
        let mut facts = healthy(&spec);
        for host in facts.values_mut() {
            host.machine.cgroups = cgroups;
        }
        let told = told(&spec, &facts);
        assert_eq!(told.len(), refused, "{version}: {told:?}");
        for (fatal, text) in told {
            assert!(fatal && text.starts_with("w1: it uses cgroup v1"), "{text}");
        }
    }
}

#[test]
fn a_guard_or_registrar_that_is_switched_off_and_goes_on_is_told_of() {
    let off = spec(&format!("{FILE}components: {{nodeguard: false}}\n"));
    for unit in ["nodeguard.service", "gatehouse-registrar.service"] {
        let mut facts = healthy(&off);
        let own = facts.get_mut("w1").unwrap();
        let fact = UnitFact {
            enabled: true,
            ..UnitFact::default()
        };
        own.units.insert(unit.to_owned(), fact);
        // Somebody else has installed it.
        assert_eq!(told(&off, &facts), []);

        let own = facts.get_mut("w1").unwrap();
        own.receipt.push(format!("/etc/systemd/system/{unit}"));
        let [(false, what)] = &told(&off, &facts)[..] else {
            panic!("one warning of {unit}");
        };
        assert!(what.starts_with("w1: ") && what.contains(unit), "{what}");
        let is_wanted = told(&spec(FILE), &facts).is_empty();
        assert_eq!(is_wanted, unit == "nodeguard.service");
    }
}

#[test]
fn a_kubernetes_newer_than_any_that_was_checked_is_a_warning() {
    let spec = spec(&FILE.replace("1.20.2", "1.40.0"));
    let told = told(&spec, &healthy(&spec));
    assert!(
        told.iter().any(|it| it.1.contains("newer than")) && told.iter().all(|it| !it.0),
        "{told:?}"
    );
}

#[test]
fn a_host_is_not_blamed_for_the_file_or_for_this_machines_clock() {
    let unfit = |more: &str, change: fn(&str, &mut Facts)| {
        let spec = spec(&format!("{FILE}{more}"));
        let mut facts = healthy(&spec);
        facts
            .iter_mut()
            .for_each(|(host, facts)| change(host, facts));
        with_view(&spec, &facts, |view| {
            let mut blockers = problems(view, 0);
            blockers.extend(super::host_problems(view, &planner::plan(view), &|_| 0));
            blockers.retain(|it| it.fatal);
            assert_ne!(blockers, []);
            super::unfit(view, &planner::plan(view), &blockers, &|_| 0).join(" ")
        })
    };
    assert_eq!(unfit("", |_, it| it.machine.swap_bytes = 1), "w1");
    assert_eq!(
        unfit("", |host, it| it.machine.clock_ms =
            i64::from(host == "m1") * 60_000),
        "m1"
    );
    assert_eq!(unfit("", |_, it| it.machine.clock_ms = 60_000), "");
    let typo = "firewall: {ssh_from: [192.0.2.8]}";
    assert_eq!(
        unfit(typo, |_, it| it.setup.ssh_client = "192.0.2.9".parse().ok()),
        ""
    );
}
