//! A cluster of one master and one worker grows to three and two while people use it, loses a master, and shrinks again.
//! Its hosts use WireGuard. Needs root.

use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use harness::ca::{Ca, KeyKind};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::{Parts, Release};
use harness::cluster::provisioned::objects::{ask, disruption_budget, ingress, web, webhook};
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;
use harness::guard::knock;
use harness::wait::PATIENCE;

const HOST: &str = "shop-apps-acme-7.k8s.example.org";

fn plan(masters: usize, workers: usize) -> ClusterPlan {
    ClusterPlan::new(masters, workers)
}

/// The first questions to the API get no processor and run out of time. Nothing is taken for missing because of that.
fn a_busy_master_changes_no_plan(site: &Site) {
    let signal = |name| {
        site.host("m1")
            .succeed(&["systemctl", "kill", "--signal", name, "kube-apiserver"])
            .unwrap()
    };
    signal("STOP");
    thread::scope(|scope| {
        scope.spawn(|| {
            // Longer than the timeout of a first request.
            thread::sleep(Duration::from_secs(8));
            signal("CONT");
        });
        site.provision(&["plan"], 0).unwrap();
    });
}

#[test]
fn a_cluster_grows_loses_a_master_and_shrinks_while_people_use_it() {
    let bundle = Bundle::current().unwrap();
    let names = ["m1", "w1", "m2", "m3", "w2"];
    let mut site = Site::start("grows", &names, bundle.folder()).unwrap();
    for name in names {
        site.install_wireguard_go(name).unwrap();
    }
    site.write_with_medium_masters(&plan(1, 1)).unwrap();
    println!("{}", site.provision(&["apply", "--yes"], 0).unwrap().stderr);
    let mut checks = Checks::default();
    checks.run(|| a_busy_master_changes_no_plan(&site));

    let parts = Parts::get().unwrap();
    let images = [Image::web(&parts).unwrap(), Image::webhook(&parts).unwrap()];
    for image in &images {
        site.load(image, "containerd", &["w1"]).unwrap();
    }
    let person = site.person("acme-7", Release::Newer).unwrap();
    person
        .kubectl_with(&["apply", "-f", "-"], &web("shop", 2))
        .unwrap();
    person
        .kubectl_with(&["apply", "-f", "-"], &ingress(HOST, "shop"))
        .unwrap();
    person.wait_for_rollout(&["deploy/shop"]).unwrap();
    let url = format!("https://{HOST}/");
    wait::until_true("the shop to open", || {
        person.get(&url).is_ok_and(|it| it.ends_with(" 200"))
    })
    .unwrap();

    // Two masters and a worker more: on those that were there nothing begins anew.
    let units = |host: &str| site.units(host).unwrap();
    let before = [units("m1"), units("w1")];
    site.write_with_medium_masters(&plan(3, 2)).unwrap();
    let apply = || println!("{}", site.provision(&["apply", "--yes"], 0).unwrap().stderr);
    person.meanwhile("grows", &url, apply).unwrap();
    assert_eq!([units("m1"), units("w1")], before);
    site.provision(&["plan"], 0).unwrap();

    for image in &images {
        site.load(image, "containerd", &["w2"]).unwrap();
    }

    // The shop's pods spread over both workers.
    person
        .kubectl(&["rollout", "restart", "deploy/shop"])
        .unwrap();
    person.wait_for_rollout(&["deploy/shop"]).unwrap();

    // Every API server reaches a webhook that runs in a pod.
    let ca = Ca::new("webhook").unwrap();
    let leaf = ca.issue(&["webhook.default.svc"], KeyKind::Ecdsa).unwrap();
    for object in webhook("webhook", &leaf) {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    person.wait_for_rollout(&["deploy/webhook"]).unwrap();
    person.kubectl(&["create", "namespace", "asked"]).unwrap();
    person
        .kubectl(&["label", "namespace", "asked", "asked=yes"])
        .unwrap();
    person
        .kubectl_with(&["apply", "-f", "-"], &ask("webhook", ca.pem()))
        .unwrap();
    checks.run(|| {
        for master in ["m1", "m2", "m3"] {
            wait::until(&format!("the webhook to be asked by {master}"), || {
                let made = site.kubectl(master, &["create", "configmap", "x", "--namespace=asked"]);
                made.err()
                    .filter(|it| format!("{it:#}").contains("a pod says no"))
            })
            .unwrap_or_else(|error| {
                let made = site.kubectl(master, &["create", "configmap", "y", "--namespace=asked"]);
                panic!("{error:#}: {made:?}")
            });
        }
    });
    person
        .kubectl(&["delete", "validatingwebhookconfiguration", "webhook"])
        .unwrap();

    // The masters get another size.
    person
        .meanwhile("resizes", &url, || {
            site.shrink_masters(&plan(3, 2)).unwrap();
        })
        .unwrap();
    site.provision(&["plan"], 0).unwrap();

    // A master loses its power while people go on.
    let lost = site
        .hosts
        .iter()
        .position(|it| it.host().name == "m2")
        .unwrap();
    let mut host = site.hosts.swap_remove(lost);
    person
        .meanwhile("loses-a-master", &url, || {
            host.kill().unwrap();
            thread::sleep(Duration::from_secs(20));
        })
        .unwrap();
    crate::operations::isolation::guards_follow_the_routers_despite(&site, "m2");
    host.boot().unwrap();
    site.hosts.push(host);
    wait::until_ok("the cluster to be healthy", || {
        site.provision(&["status"], 0)
    })
    .unwrap();

    // One worker less, but the shop's disruption budget allows no pod to leave: all stays as it was.
    let budget = |least: u32| {
        person
            .kubectl_with(&["apply", "-f", "-"], &disruption_budget("shop", least))
            .unwrap();
    };
    budget(2);
    let short = "eviction: {timeout: 5s}\n".to_owned();
    let mut less = plan(3, 1);
    less.more = short;
    site.write_cluster(&less).unwrap();
    let refused = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    assert!(
        refused.contains("shop-") && refused.contains("disruption budget"),
        "{refused}"
    );
    let nodes = site.kubectl("m1", &["get", "nodes"]).unwrap();
    assert!(!nodes.contains("SchedulingDisabled"), "{nodes}");

    // One at a time may: its pods go elsewhere, it is reset, and the guards know it no more.
    budget(1);
    site.write_cluster(&plan(3, 1)).unwrap();
    let apply = || println!("{}", site.provision(&["apply", "--yes"], 0).unwrap().stderr);
    person.meanwhile("shrinks", &url, apply).unwrap();
    site.provision(&["plan"], 0).unwrap();
    let nodes = site.kubectl("m1", &["get", "nodes"]).unwrap();
    assert!(!nodes.contains("w2"), "{nodes}");
    let etcd = SocketAddr::new(site.host("m1").host().v4, 2379);
    let connects = || TcpStream::connect_timeout(&etcd, PATIENCE).is_ok();
    assert!(
        knock::is_shut(&site.host("w2").host().namespace, etcd),
        "w2 still reaches etcd"
    );
    assert!(
        site.host("w1").host().namespace.run(connects),
        "w1 does not reach etcd"
    );
    assert!(site.units("w2").unwrap().trim().is_empty());

    // Two masters less: the first one, and one that has broken down, which etcd lets go before it, to keep its quorum.
    let stop = ["systemctl", "stop", "etcd.service"];
    site.host("m3").succeed(&stop).unwrap();
    site.write_cluster(&plan(3, 1)).unwrap();
    site.remove_hosts(&["m1", "m3"]).unwrap();
    println!("{}", site.provision(&["apply", "--yes"], 0).unwrap().stderr);
    site.provision(&["plan"], 0).unwrap();
    let status = site.provision(&["status"], 0).unwrap().stdout;
    assert!(status.contains("WireGuard is on"), "{status}");
    for gone in ["m1", "m3"] {
        assert!(site.units(gone).unwrap().trim().is_empty());
    }
    let kept = person.kubectl(&["get", "configmaps", "-o", "name"]);
    assert!(kept.unwrap().contains("configmap/grows-0"));
    site.verify().unwrap();
    site.provision(&["destroy", "--yes"], 0).unwrap();
}
