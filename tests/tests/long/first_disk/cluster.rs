//! A cluster without a broker loses its only master.

use std::fs;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;

const KEYS: [&str; 2] = ["acme-7.backup.key", "acme-7.backup.pub"];

fn provision(site: &Site, line: &str, status: i32) -> String {
    let output = site
        .provision(&Vec::from_iter(line.split(' ')), status)
        .unwrap();
    output.stdout + &output.stderr
}

#[test]
fn the_copy_on_its_worker_restores_it() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("first-master", &["m1", "m2", "w1"], bundle.folder()).unwrap();
    site.write_cluster(&ClusterPlan::with_default_backups(1, 1))
        .unwrap();
    assert!(provision(&site, "plan", 2).contains("install backup-copy"));
    assert!(!site.home.join(KEYS[0]).exists());
    site.apply().unwrap();

    // Another operator's machine has no key, and must not replace the masters' with a new one.
    let keys = KEYS.map(|name| (site.home.join(name), site.home.join(format!("away-{name}"))));
    keys.iter()
        .for_each(|(here, away)| fs::rename(here, away).unwrap());
    provision(&site, "plan", 0);
    keys.iter()
        .for_each(|(here, away)| fs::rename(away, here).unwrap());

    site.load_shop(&["w1"]).unwrap();
    let person = site.person("acme-7", Release::Newer).unwrap();
    person
        .kubectl_with(&["apply", "-f", "-"], &stateful("notes", "web", "16Mi"))
        .unwrap();
    person.in_pod("notes-0", "echo kept >/data/note").unwrap();
    // The timer may have run already.
    let reset = "systemctl stop gatehouse-backup.service gatehouse-backup-copy.service && rm -f /var/lib/etcd/last-backup-copy";
    site.host("m1").succeed(&["sh", "-c", reset]).unwrap();
    site.start_backup("m1").unwrap();
    wait::until_ok("the second copy", || {
        site.host("m1")
            .succeed(&["test", "-e", "/var/lib/etcd/last-backup-copy"])
    })
    .unwrap_or_else(|error| {
        panic!(
            "{error:#}: {:?}",
            site.host("m1").journal("gatehouse-backup-copy")
        )
    });
    let status = site.provisioner(&["status"]).unwrap().run().unwrap().stdout;
    assert!(
        status.contains("the last one is") && !status.contains("second copy"),
        "{status}"
    );
    let search = [
        "grep",
        "-rlE",
        "data-notes-0|acme-7|PRIVATE KEY",
        "/var/backups/gatehouse-copies",
    ];
    assert_eq!(site.host("w1").run(&search).unwrap().status.code(), Some(1));

    site.host_mut("m1").kill().unwrap();
    let [lost, new] = ["m1", "m2"]
        .map(|name| format!("{{name: {name}, address: {}}}", site.host(name).host().v4));
    site.edit_cluster(&lost, &new).unwrap();
    let fetched = provision(
        &site,
        &format!("backup fetch --identity {} --output fetched", KEYS[0]),
        0,
    );
    let file = fetched
        .split_whitespace()
        .find(|word| word.starts_with("fetched/"))
        .unwrap();
    let verified = provision(
        &site,
        &format!("backup verify {file} --identity {}", KEYS[0]),
        0,
    );
    assert!(
        verified.contains("the volume of default/data-notes-0"),
        "{verified}"
    );
    provision(
        &site,
        &format!(
            "restore {file} --identity {} --abandon m1 --newest-volumes --yes",
            KEYS[0]
        ),
        0,
    );
    let note = wait::until_ok("the pod", || person.in_pod("notes-0", "cat /data/note"));
    assert_eq!(note.unwrap(), "kept");
    provision(&site, "plan", 0);
}
