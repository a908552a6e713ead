//! Three masters and two workers get another Kubernetes and another etcd, go back, and go there again, while people use them
//! and others are killed. Needs root; a part of `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};
use harness::cluster::provisioned::{ClusterPlan, Site, shop};
use harness::cluster::wait;

fn plan() -> ClusterPlan {
    ClusterPlan::new(3, 2)
}

#[test]
fn an_upgrade_there_and_back_and_there_again() {
    let [old, back] =
        [Release::Stable, Release::Newer].map(|it| Bundle::of(Kubernetes::Previous, it).unwrap());
    let next = Bundle::current().unwrap();
    let names = ["m1", "m2", "m3", "w1", "w2"];
    let mut site = Site::start("drills-upgrade", &names, old.folder()).unwrap();
    site.write_cluster(&plan()).unwrap();
    site.inherit_etcd(&names[..3]).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    let shop = shop("acme-7");
    person.kubectl(&["create", "configmap", "before"]).unwrap();

    next.folder().clone_into(&mut site.bundle);
    site.write_cluster(&plan()).unwrap();
    let upgrade = || {
        assert!(site.apply_while_leaders_die("acme-7").unwrap() > 0);
    };
    person
        .meanwhile("upgrade-while-etcd-leaders-die", &shop, upgrade)
        .unwrap();
    site.settled().unwrap();

    // The way back: what was kept before the upgrade, under the Kubernetes of before. etcd stays the newer one.
    site.make_backup_key().unwrap();
    let kept = [
        "backup",
        "create",
        "--pre-change",
        "--recipients",
        "backup.pub",
    ];
    let to = ["--output", "before.backup"];
    site.provision(&[&kept[..], &to].concat(), 0).unwrap();
    back.folder().clone_into(&mut site.bundle);
    site.write_cluster(&plan()).unwrap();
    let restore = ["restore", "before.backup", "--identity", "backup.key"];
    site.provision(&[&restore[..], &["--yes"]].concat(), 0)
        .unwrap();
    site.settled().unwrap();
    wait::until_true("the shop to be open again", || {
        person.get(&shop).is_ok_and(|it| it.ends_with(" 200"))
    })
    .unwrap();
    let kept = person
        .kubectl(&["get", "configmaps", "-o", "name"])
        .unwrap();
    assert!(kept.contains("configmap/before"), "{kept}");

    next.folder().clone_into(&mut site.bundle);
    site.write_cluster(&plan()).unwrap();
    let upgrade = || {
        let kills = site.apply_with_kills("acme-7").unwrap();
        // Three programs on each master, four steps on each worker.
        assert!(kills >= 3 * 3 + 2 * 4, "{kills}");
    };
    person
        .meanwhile("upgrade-killed-after-each-step", &shop, upgrade)
        .unwrap();
    site.settled().unwrap();
}
