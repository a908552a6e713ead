//! A cluster of five masters and seven workers in three zones gains a worker, and loses two masters, while people use it. Needs root.

use std::net::TcpListener;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site, shop};
use harness::cluster::wait;
use harness::guard::knock;

use crate::provision;

const MASTERS: [&str; 5] = ["m1", "m2", "m3", "m4", "m5"];
const WORKERS: [&str; 7] = ["w1", "w2", "w3", "w4", "w5", "w6", "w7"];
const ZONES: [&str; 3] = ["a", "b", "c"];

fn write_cluster(site: &Site, workers: usize) {
    site.write_cluster(&ClusterPlan::new(MASTERS.len(), workers))
        .unwrap();
    for hosts in [&MASTERS[..], &WORKERS[..workers]] {
        for (name, zone) in hosts.iter().zip(ZONES.iter().cycle()) {
            let entry = format!("{{name: {name},");
            site.edit_cluster(&entry, &format!("{entry} zone: {zone},"))
                .unwrap();
        }
    }
}

#[test]
fn twelve_nodes_serve_through_a_new_worker_and_the_loss_of_a_zones_masters() {
    let bundle = Bundle::current().unwrap();
    let names = [&MASTERS[..], &WORKERS[..]].concat();
    let mut site = Site::start("large", &names, bundle.folder()).unwrap();
    let first_workers = &WORKERS[..6];
    write_cluster(&site, first_workers.len());
    site.apply().unwrap();
    let person = site.open_shop("acme-7", first_workers).unwrap();
    let mut checks = Checks::default();

    let running =
        |site: &Site| Vec::from_iter(names[..11].iter().map(|name| site.units(name).unwrap()));
    let before = running(&site);
    write_cluster(&site, WORKERS.len());
    let noticed = person.meanwhile("add-a-seventh-worker", &shop("acme-7"), || {
        site.apply().unwrap();
    });
    checks.run(|| assert_eq!(noticed.unwrap().failed, [""; 0]));
    checks.run(|| assert_eq!(running(&site), before));
    checks.run(|| {
        let labels = r"-o=jsonpath={.items[*].metadata.labels.topology\.kubernetes\.io/zone}";
        assert_eq!(
            person.kubectl(&["get", "nodes", labels]).unwrap(),
            "a b c a b c a"
        );
        assert!(!provision(&site, "status", 0).contains("etcd stops if that zone fails"));
    });
    checks.run(|| site.verify().unwrap());
    checks.run(|| {
        for name in &names {
            let node = site.host(name).host();
            let _unlisted = node
                .namespace
                .run(|| TcpListener::bind("0.0.0.0:7777"))
                .unwrap();
            let mut ports = knock::scan(&site.stranger.namespace, node.v4).unwrap();
            ports.retain(|port| *port != 22);
            assert_eq!(ports, [0_u16; 0], "{name}");
        }
    });

    for master in ["m1", "m4"] {
        site.host_mut(master).kill().unwrap();
    }
    wait::until_true("the API to accept a write", || {
        person
            .kubectl(&[
                "label",
                "--overwrite",
                "namespace",
                "default",
                "survived=yes",
            ])
            .is_ok()
    })
    .unwrap();
    assert!(person.get(&shop("acme-7")).unwrap().ends_with(" 200"));
    site.remove_hosts(&["m1", "m4"]).unwrap();
    provision(&site, "apply --yes --abandon m1 --abandon m4", 0);
    // The remaining masters are in the zones b, c and b.
    assert!(provision(&site, "status", 0).contains("the zone b has 2 of the 3 etcd members"));
    site.settled().unwrap();
}
