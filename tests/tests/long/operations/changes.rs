//! A cluster gets other versions, hosts of another size and other addresses while people use it.

#![allow(
    clippy::print_stdout,
    reason = "what the provisioner says tells why a page failed"
)]

use std::fs;
use std::net::IpAddr;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::ledger;
use harness::cluster::provisioned::{ClusterPlan, Person, RESIZE, Site, shop};
use harness::cluster::wait;

use super::{CLUSTER, SharedCluster};

fn plan() -> ClusterPlan {
    ClusterPlan {
        name: "acme-7",
        masters: 1,
        workers: 2,
        runtime: "containerd",
        more: format!(
            "{RESIZE}backup: {{recipients: backup.pub}}\nvolumes: {{count: 1, size: 1GiB}}\n"
        ),
    }
}

fn apply(site: &Site) {
    println!("{}", site.apply().unwrap());
}

/// What a pod has written to its volume is still there.
fn is_kept(person: &Person) {
    let read = ["exec", "ledger-0", "--", "cat", "/data/word"];
    wait::until_true("the ledger to have its word", || {
        person.kubectl(&read).is_ok_and(|it| it.trim() == "kept")
    })
    .unwrap();
}

/// Moves hosts to new addresses, and returns those. `first_apply` runs while they have both.
pub(crate) fn change_addresses(
    site: &Site,
    hosts: [&str; 2],
    first_apply: impl FnOnce(),
) -> [IpAddr; 2] {
    let moves = hosts.map(|name| {
        let IpAddr::V4(old) = site.host(name).host().v4 else {
            panic!("{name}")
        };
        let new = IpAddr::V4((u32::from(old) + 100).into());
        site.add_address(name, new).unwrap();
        site.edit_cluster(&format!("address: {old}}}"), &format!("address: {new}}}"))
            .unwrap();
        (name, old, new)
    });
    first_apply();
    for (name, old, new) in moves {
        // With the first address of a network the kernel removes the others.
        let script =
            format!("ip address delete {old}/24 dev eth0; ip address replace {new}/24 dev eth0");
        site.host(name).succeed(&["sh", "-c", &script]).unwrap();
    }
    apply(site);
    moves.map(|(_, _, new)| new)
}

/// Creates the cluster from a bundle whose etcd only an existing cluster may have.
pub(crate) fn create_with_an_old_etcd(site: Site) -> SharedCluster {
    site.write_cluster(&plan()).unwrap();
    site.edit_cluster("{name: w2,", "{name: w2, size: medium,")
        .unwrap();
    let refused = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    assert!(refused.contains("cannot restore backups"), "{refused}");
    site.inherit_etcd(&["m1"]).unwrap();
    SharedCluster::create_from_file(site)
}

/// Writes to a static volume on w2, and then upgrades to the current bundle.
pub(crate) fn upgrade(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = cluster;
    let shop = shop(CLUSTER);
    person
        .kubectl_with(&["apply", "-f", "-"], &ledger("ledger", "w2"))
        .unwrap();
    wait::until_true("the ledger to open", || {
        let write = [
            "exec",
            "ledger-0",
            "--",
            "sh",
            "-c",
            "echo kept >/data/word",
        ];
        person.kubectl(&write).is_ok()
    })
    .unwrap();

    // Another etcd, and another Kubernetes.
    let current = Bundle::current().unwrap();
    current.folder().clone_into(&mut site.bundle);
    site.write_cluster(&plan()).unwrap();
    site.edit_cluster("{name: w2,", "{name: w2, size: medium,")
        .unwrap();
    let planned = site.provision(&["plan"], 2).unwrap().stdout;
    for step in ["save a pre-change etcd snapshot", "update etcd"] {
        assert!(planned.contains(step), "{planned}");
    }
    person
        .meanwhile("upgrade-of-a-single-master", &shop, || apply(site))
        .unwrap();
    site.settled().unwrap();
    is_kept(person);

    let mut checks = Checks::default();
    // The way back is what was kept before.
    checks.run(|| {
        let kept = [
            "backup",
            "create",
            "--pre-change",
            "--recipients",
            "backup.pub",
        ];
        let to = ["--output", "before.backup"];
        site.provision(&[&kept[..], &to].concat(), 0).unwrap();
        site.verify_backup("before.backup").unwrap();
    });
    // Others are taken by the masters themselves, each beside the ones before.
    checks.run(|| {
        site.start_backup("m1").unwrap();
        site.start_backup("m1").unwrap();
        let taken = site.verify_backups_on("m1", "/var/backups/gatehouse");
        assert!(taken.unwrap() >= 2);
    });
}

pub(crate) fn resize(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = cluster;
    let shop = shop(CLUSTER);
    site.edit_cluster("size: medium, ", "").unwrap();
    // Nobody tells Services for a while which pods have gone.
    let restart = ["systemctl", "restart", "kube-controller-manager.service"];
    site.host("m1").succeed(&restart).unwrap();
    person
        .meanwhile("resize-a-worker", &shop, || {
            assert_eq!(site.apply_with_resizes().unwrap(), ["w2"]);
        })
        .unwrap();
    site.settled().unwrap();
    is_kept(person);
    // Without its host it would move.
    let file = site.home.join("cluster.yaml");
    let before = fs::read(&file).unwrap();
    site.remove_hosts(&["w2"]).unwrap();
    let planned = site.provision(&["plan"], 2).unwrap().stdout;
    assert!(planned.contains("move default/data-ledger-0"), "{planned}");
    fs::write(&file, before).unwrap();
}

/// Moves m1 and w1.
pub(crate) fn move_to_new_addresses(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let shop = shop(CLUSTER);
    let [_, worker] = change_addresses(site, ["m1", "w1"], || {
        person
            .meanwhile("change-host-addresses", &shop, || apply(site))
            .unwrap();
        let planned = site.provision(&["plan"], 0).unwrap().stderr;
        assert!(planned.contains("remove that address"), "{planned}");
    });
    wait::until_true("the shop at its new addresses", || {
        person.get(&shop).is_ok_and(|it| it.ends_with(" 200"))
    })
    .unwrap();
    site.settled().unwrap();
    let nodes = site.kubectl("m1", &["get", "nodes", "-o", "wide"]).unwrap();
    assert!(nodes.contains(&worker.to_string()), "{nodes}");
}
