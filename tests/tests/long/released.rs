//! What the releases before the previous one left behind: their hosts are refused, and their backups are restored. Needs root.

use anyhow::ensure;
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;
use harness::released;

use crate::{kubectl, provision, shell};

const HOSTS: [&str; 2] = ["m1", "w1"];

/// The hosts get the dummy binaries of that release's bundle.
fn hosts_of_23652c31_are_refused(site: &Site) {
    released::copy("23652c31", "bundles.tar.gz", &site.home).unwrap();
    let binary = std::fs::read(site.home.join("binaries/nodeguard")).unwrap();
    let bytes = String::from_iter(binary.iter().map(|byte| format!("\\{byte:03o}")));
    let install =
        format!("mkdir -p /opt/gatehouse/bin; printf '{bytes}' >/opt/gatehouse/bin/nodeguard");
    for host in HOSTS {
        shell(site, host, &install);
    }
    let before = HOSTS.map(|host| site.traces(host).unwrap());
    let refusal = provision(site, "apply --yes", 1);
    assert!(refusal.contains("install Gatehouse 0.3.0"), "{refusal}");
    for (host, before) in HOSTS.into_iter().zip(before) {
        site.is_as_before(host, &before).unwrap();
        shell(site, host, "rm -r /opt/gatehouse");
    }
}

#[test]
fn old_hosts_are_refused_and_the_first_backup_is_restored_onto_a_current_bundle() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("released", &HOSTS, bundle.folder()).unwrap();
    let plan = ClusterPlan::new(1, 1);
    site.write_cluster(&plan).unwrap();
    hosts_of_23652c31_are_refused(&site);

    for name in ["backup/acme-7.backup", "backup/backup.key"] {
        released::copy("370a32f", name, &site.home).unwrap();
    }
    provision(
        &site,
        "restore acme-7.backup --identity backup.key --yes",
        0,
    );
    let admin = site.person(plan.name, Release::Newer).unwrap();
    wait::until_ok("the backup's objects through the router", || {
        let created = kubectl(
            &admin,
            "get namespace default -o jsonpath={.metadata.creationTimestamp}",
        )?;
        ensure!(
            created.starts_with("2026-12-"),
            "the namespace is of {created}"
        );
        Ok(())
    })
    .unwrap();
    wait::until_ok("an empty plan", || site.provision(&["plan"], 0)).unwrap();
    site.verify().unwrap();
}
