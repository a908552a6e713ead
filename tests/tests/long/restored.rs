//! A cluster comes back from a backup: onto the hosts that it is on, and onto bare ones. Needs root.

use anyhow::ensure;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};
use harness::cluster::wait;

fn plan(masters: usize) -> ClusterPlan {
    ClusterPlan::new(masters, 1)
}

/// What was there when the backup was taken is there, what came later is not, and everything works.
fn is_as_it_was(site: &Site, person: &Person) {
    let secret = ["get", "secret", "kept", "-o", "jsonpath={.data.word}"];
    // "password", as Secrets hold it: without the key that encrypts them nobody reads it.
    let word = wait::until_ok("routers to take the masters back", || {
        person.kubectl(&secret)
    });
    assert_eq!(word.unwrap(), "cGFzc3dvcmQ=");
    let found = person
        .kubectl(&["get", "configmaps", "-o", "name"])
        .unwrap();
    assert!(found.contains("configmap/kept"), "{found}");
    assert!(!found.contains("configmap/later"), "{found}");
    // Controllers work on what is new, and do not wait for revisions that they have seen.
    person.kubectl(&["create", "namespace", "after"]).unwrap();
    wait::until_true("a controller to see a new namespace", || {
        let account = ["get", "serviceaccount", "default", "--namespace=after"];
        person.kubectl(&account).is_ok()
    })
    .unwrap();
    wait::until_ok("the nodes to be ready", || {
        let nodes = person.kubectl(&["get", "nodes"])?;
        ensure!(
            nodes.contains("w1") && !nodes.contains("NotReady"),
            "{nodes}"
        );
        Ok(())
    })
    .unwrap();
    // Hosts that were made anew have got other networks for pods than the backup says.
    let dns = ["deployment/coredns", "--namespace=kube-system"];
    let restart = [&["rollout", "restart"], &dns[..]].concat();
    person.kubectl(&restart).unwrap();
    person.wait_for_rollout(&dns).unwrap();
    site.provision(&["plan"], 0).unwrap();
}

/// The credential `jane` is in the backup, and was revoked afterwards.
fn is_revoked(site: &Site, holder: &Person) {
    let refusal = holder
        .try_kubectl(&["get", "--raw=/api/v1/nodes"], "")
        .unwrap()
        .stderr;
    assert!(refusal.contains("logged in"), "{refusal}");
    let listed = site.provision(&["credentials", "list"], 0).unwrap().stdout;
    assert!(!listed.contains("jane"), "{listed}");
}

/// etcd's revision, as clients of the API see it.
fn revision(site: &Site) -> u64 {
    let list = site.kubectl("m1", &["get", "--raw", "/api/v1/namespaces"]);
    let list: serde_json::Value = serde_json::from_str(&list.unwrap()).unwrap();
    let version = list["metadata"]["resourceVersion"].as_str().unwrap();
    version.parse().unwrap()
}

/// It fails if it is given a password that has been changed on the way. The file has its name only when it is complete.
const COMMAND: &str = r#"backup:
  recipients: backup.pub
  command: [sh, -c, 'test "$0" = "s3cret \$HOME %h" && cat >/srv/new && mv /srv/new /srv/$$.backup', "s3cret $HOME %h"]
"#;

/// Masters that do not lead etcd have no backup, and must not give the program an empty one in place of the last.
fn a_program_gets_whole_backups_only(site: &Site) {
    let masters = ["m1", "m2", "m3"];
    let more = COMMAND.to_owned();
    site.write_cluster(&ClusterPlan { more, ..plan(3) })
        .unwrap();
    site.provision(&["apply", "--yes"], 0).unwrap();
    // The lead may pass to one that has had its turn.
    wait::until_true("a backup by the leader", || {
        let taken = masters.map(|master| {
            site.start_backup(master).unwrap();
            site.verify_backups_on(master, "/srv").unwrap()
        });
        taken != [0; 3]
    })
    .unwrap();
    let show = ["systemctl", "cat", "gatehouse-backup.service"];
    let unit = site.host("m1").succeed(&show).unwrap();
    assert!(!unit.contains("s3cret"), "everybody may read {unit}");

    let status = site.provisioner(&["status"]).unwrap().run().unwrap().stdout;
    assert!(status.contains("the last one is"), "{status}");

    site.write_cluster(&plan(3)).unwrap();
    site.provision(&["apply", "--yes"], 0).unwrap();
    let timer = ["systemctl", "is-active", "gatehouse-backup.timer"];
    assert_eq!(site.host("m1").run(&timer).unwrap().stdout, "inactive\n");
    site.provision(&["plan"], 0).unwrap();
}

/// Leaves m1 as the only master.
fn a_surviving_master_has_newer_objects(site: &mut Site, person: &Person, restore: &[&str]) {
    let find = ["get", "configmap", "newest"];
    person.kubectl(&["create", "configmap", "newest"]).unwrap();
    site.kubectl("m1", &find).unwrap();
    for master in ["m2", "m3"] {
        site.host_mut(master).kill().unwrap();
    }
    site.write_cluster(&plan(1)).unwrap();
    let replace = [restore, &["--abandon=m2", "--abandon=m3"]].concat();
    site.provision(&replace, 0).unwrap();
    wait::until_ok("the surviving master's route", || person.kubectl(&find)).unwrap();
    person.kubectl(&["delete", "configmap", "newest"]).unwrap();
    site.provision(&["plan"], 0).unwrap();
}

#[test]
fn a_backup_brings_a_cluster_back_on_its_hosts_and_on_bare_ones() {
    let bundle = Bundle::current().unwrap();
    let names = ["m1", "m2", "m3", "w1"];
    let mut site = Site::start("restored", &names, bundle.folder()).unwrap();
    site.write_cluster(&plan(3)).unwrap();
    site.provision(&["apply", "--yes"], 0).unwrap();
    let person = site.person("acme-7", Release::Newer).unwrap();
    let word = [
        "create",
        "secret",
        "generic",
        "kept",
        "--from-literal=word=password",
    ];
    person.kubectl(&word).unwrap();
    person.kubectl(&["create", "configmap", "kept"]).unwrap();
    let create = ["credentials", "create", "jane", "--expires=1d"];
    let jane = site
        .given("jane", &create, "acme-7", Release::Newer)
        .unwrap();

    site.make_backup_key().unwrap();
    let to = ["--recipients", "backup.pub", "--output", "acme-7.backup"];
    let told = site.provision(&[&["backup", "create"], &to[..]].concat(), 0);
    println!("{}", told.unwrap().stderr);
    site.verify_backup("acme-7.backup").unwrap();
    let mut checks = Checks::default();
    checks.run(|| a_program_gets_whole_backups_only(&site));

    person.kubectl(&["create", "configmap", "later"]).unwrap();
    person.kubectl(&["delete", "configmap", "kept"]).unwrap();
    person.kubectl(&["delete", "secret", "kept"]).unwrap();
    site.provision(&["credentials", "revoke", "jane"], 0)
        .unwrap();
    let backup = ["acme-7.backup", "--identity", "backup.key"];
    let restore = [&["restore", "--yes"], &backup[..]].concat();
    site.provision(&restore, 0).unwrap();
    is_as_it_was(&site, &person);
    checks.run(|| is_revoked(&site, &jane));
    let left = site
        .host("m1")
        .succeed(&["ls", "/opt/gatehouse/store", "/var/lib/gatehouse"]);
    assert!(
        !left.unwrap().contains("snapshot"),
        "the host keeps no snapshot"
    );

    let seen = revision(&site);
    checks.run(|| a_surviving_master_has_newer_objects(&mut site, &person, &restore));

    // A host that is reset is one that `apply` would set up again.
    site.provision(&["reset", "w1", "--yes"], 0).unwrap();
    let planned = site.provision(&["plan"], 2).unwrap().stdout;
    assert!(planned.contains("install kubelet"), "{planned}");

    // Of the whole cluster nothing but the backup is left, and there is one master less to lose.
    site.provision(&["destroy", "--yes"], 0).unwrap();
    site.write_cluster(&plan(1)).unwrap();
    site.provision(&restore, 0).unwrap();
    assert!(revision(&site) > seen);
    is_as_it_was(&site, &person);
    checks.run(|| is_revoked(&site, &jane));
    site.verify().unwrap();
}
