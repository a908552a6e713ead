//! Masters come and go, and the CAs are rotated, while people use their cluster and others are killed. Needs root; a part of `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Person, Site, shop};

fn plan(masters: usize) -> ClusterPlan {
    ClusterPlan::new(masters, 2)
}

/// Changes the cluster while this person uses it.
fn during(person: &Person, site: &mut Site, what: &str, change: impl FnOnce(&mut Site)) {
    let shop = shop("acme-7");
    person.meanwhile(what, &shop, || change(site)).unwrap();
    site.settled().unwrap();
}

#[test]
fn masters_come_and_go_while_others_are_killed() {
    let bundle = Bundle::current().unwrap();
    let names = ["m1", "m2", "m3", "w1", "w2"];
    let mut site = Site::start("drills-masters", &names, bundle.folder()).unwrap();
    site.write_cluster(&plan(3)).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();

    // The scenario `grows` adds and resizes masters without faults.
    during(&person, &mut site, "rotate-ca", |site| {
        for stage in [&["--yes"][..], &["--yes", "--finish"]] {
            site.provision(&[&["certs", "rotate-ca"], stage].concat(), 0)
                .unwrap();
        }
    });
    site.remove_hosts(&["m1", "m3"]).unwrap();
    let what = "masters-3-to-1-removing-the-first";
    during(&person, &mut site, what, |site| drop(site.apply().unwrap()));

    site.write_cluster(&plan(3)).unwrap();
    let what = "masters-1-to-3-killed-after-each-step";
    during(&person, &mut site, what, |site| {
        let kills = site.apply_with_kills("acme-7").unwrap();
        assert!(kills > 30, "{kills}");
    });
    site.remove_hosts(&["m2", "m3"]).unwrap();
    let what = "masters-3-to-1-while-etcd-leaders-die";
    during(&person, &mut site, what, |site| {
        assert!(site.apply_while_leaders_die("acme-7").unwrap() > 0);
    });
    site.write_cluster(&plan(3)).unwrap();
    let what = "masters-1-to-3-while-etcd-leaders-die";
    during(&person, &mut site, what, |site| {
        assert!(site.apply_while_leaders_die("acme-7").unwrap() > 0);
    });
}
