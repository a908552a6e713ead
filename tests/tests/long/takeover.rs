//! A cluster that the first release made is taken over, restored from that release's backup, and destroyed. Needs root.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::ensure;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};
use harness::cluster::wait;
use harness::tool::Output;
use serde_json::Value;

const HOSTS: [&str; 2] = ["m1", "w1"];
/// Names the directory with the release's `provisioner`, `router` and `nodeguard`. `./x test long takeover` builds one.
const VARIABLE: &str = "GATEHOUSE_FIRST_RELEASE";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs the site's provisioner, and insists on the exit code.
fn run(site: &Site, line: &str, status: i32) -> Output {
    site.provision(&words(line), status).unwrap()
}

/// Every key of a JSON text, with the type of its value. Problems come and go with the machine, and are left out.
fn keys(json: &str) -> BTreeSet<String> {
    fn collect(value: &Value, path: &str, keys: &mut BTreeSet<String>) {
        if value.is_null() || path.contains("problems[]") {
            return;
        }
        keys.insert(format!("{path} {:?}", std::mem::discriminant(value)));
        for (key, inner) in value.as_object().into_iter().flatten() {
            collect(inner, &format!("{path}.{key}"), keys);
        }
        for inner in value.as_array().into_iter().flatten() {
            collect(inner, &format!("{path}[]"), keys);
        }
    }
    let mut keys = BTreeSet::new();
    collect(&serde_json::from_str(json).unwrap(), "", &mut keys);
    keys
}

/// The keys of `status` and `certs status`, and each metric with each of its labels.
fn reports(site: &Site) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for line in ["status --json", "certs status --json --metrics certs.prom"] {
        let keys = keys(&run(site, line, 0).stdout);
        all.extend(keys.iter().map(|it| format!("{line}: {it}")));
    }
    let metrics = fs::read_to_string(site.home.join("certs.prom")).unwrap();
    for (name, rest) in metrics.lines().filter_map(|it| it.split_once('{')) {
        let (labels, _) = rest.split_once('}').unwrap();
        all.extend(labels.split(',').map(|it| format!("{name} {it}")));
    }
    all
}

fn assert_kept(old: &BTreeSet<String>, new: &BTreeSet<String>) {
    let lost: Vec<_> = old.difference(new).collect();
    assert!(!old.is_empty() && lost.is_empty(), "lost: {lost:?}");
}

fn word(person: &Person) -> anyhow::Result<String> {
    person.kubectl(&words(
        "get configmap kept --request-timeout=10s -o jsonpath={.data.word}",
    ))
}

fn wait_for_word(person: &Person, wanted: &str) {
    wait::until_ok("the ConfigMap through the router", || {
        let found = word(person)?;
        ensure!(found == wanted, "it holds {found}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_cluster_of_the_first_release_is_taken_over_restored_and_destroyed() {
    let programs = PathBuf::from(std::env::var_os(VARIABLE).expect(VARIABLE));
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("takeover", &HOSTS, bundle.folder()).unwrap();
    let before = HOSTS.map(|it| site.traces(it).unwrap());
    let plan = ClusterPlan {
        more: "backup: {recipients: backup.pub}\n".to_owned(),
        ..ClusterPlan::new(1, 1)
    };

    site.use_release(&programs).unwrap();
    site.make_backup_key().unwrap();
    site.write_cluster(&plan).unwrap();
    let old_plan = keys(&run(&site, "plan --json", 2).stdout);
    run(&site, "apply --yes", 0);
    let create = words("create configmap kept --from-literal=word=old");
    site.kubectl("m1", &create).unwrap();
    let admin = site.person(plan.name, Release::Newer).unwrap();
    let grant = words("credentials create jane --expires 1d");
    let jane = site
        .given("jane", &grant, plan.name, Release::Newer)
        .unwrap();
    wait_for_word(&jane, "old");
    let old_reports = reports(&site);
    run(
        &site,
        "backup create --recipients backup.pub --output old.backup",
        0,
    );

    site.program = None;
    // The old bundle's provisioner takes the scheduled backups, and does not know weeks.
    let weekly = ClusterPlan {
        more: "backup: {recipients: backup.pub, every: 1w}\n".to_owned(),
        ..ClusterPlan::new(1, 1)
    };
    site.write_cluster(&weekly).unwrap();
    let error = run(&site, "apply --yes", 1).stderr;
    assert!(error.contains("cannot read the cluster file"), "{error}");

    site.bundle = bundle.folder().to_owned();
    site.write_cluster(&plan).unwrap();
    run(&site, "plan", 2);
    run(&site, "apply --yes", 0);
    run(&site, "plan", 0);
    wait_for_word(&jane, "old");
    wait_for_word(&admin, "old");
    assert!(run(&site, "credentials list", 0).stdout.contains("jane"));
    let mut checks = Checks::default();
    checks.run(|| assert_kept(&old_reports, &reports(&site)));
    let reserves = ["grep", "kubeReserved", "/etc/kubernetes/kubelet.yaml"];
    site.host("w1").succeed(&reserves).unwrap();
    site.start_backup("m1").unwrap();
    assert!(
        site.verify_backups_on("m1", "/var/backups/gatehouse")
            .unwrap()
            > 0
    );

    let patch = words(r#"patch configmap kept --patch {"data":{"word":"new"}}"#);
    site.kubectl("m1", &patch).unwrap();
    wait_for_word(&jane, "new");
    site.verify_backup("old.backup").unwrap();
    run(&site, "restore old.backup --identity backup.key --yes", 0);
    wait_for_word(&jane, "old");
    wait::until_ok("an empty plan", || site.provision(&["plan"], 0)).unwrap();
    run(&site, "credentials revoke jane", 0);
    wait::until_true("the revoked credential to be refused", || {
        word(&jane).is_err() && word(&admin).is_ok()
    })
    .unwrap();
    checks.run(|| site.verify().unwrap());

    run(&site, "destroy --yes", 0);
    let backups = "rm /var/backups/gatehouse/*.backup && rm -r /var/backups/gatehouse";
    site.host("m1").succeed(&["sh", "-c", backups]).unwrap();
    for (host, before) in HOSTS.into_iter().zip(before) {
        site.is_as_before(host, &before).unwrap();
    }
    checks.run(|| assert_kept(&old_plan, &keys(&run(&site, "plan --json", 2).stdout)));
}
