//! Workers come and go while people use their cluster, also those whose pods may not leave. Needs root; a part of
//! `./x test drills`.

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::disruption_budget;
use harness::cluster::provisioned::{ClusterPlan, Site, shop};

fn plan(workers: usize, eviction: &str) -> ClusterPlan {
    ClusterPlan {
        name: "acme-7",
        masters: 1,
        workers,
        runtime: "containerd",
        more: format!("eviction: {{{eviction}}}\n"),
    }
}

#[test]
fn workers_come_and_go_as_disruption_budgets_allow() {
    let bundle = Bundle::current().unwrap();
    let names = ["m1", "w1", "w2", "w3", "w4", "w5"];
    let site = Site::start("drills-workers", &names, bundle.folder()).unwrap();
    site.write_cluster(&plan(1, "")).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1"]).unwrap();
    let shop = shop("acme-7");
    let during = |what: &str| {
        let apply = || drop(site.apply().unwrap());
        person.meanwhile(what, &shop, apply).unwrap();
        site.settled().unwrap();
    };

    site.write_cluster(&plan(5, "")).unwrap();
    during("workers-1-to-5");
    site.load_shop(&["w2", "w3", "w4", "w5"]).unwrap();
    person
        .kubectl(&["rollout", "restart", "deploy/shop"])
        .unwrap();
    person.wait_for_rollout(&["deploy/shop"]).unwrap();

    // No pod of the shop may leave: workers with one are skipped, the others go.
    let budget = disruption_budget("shop", 2);
    person.kubectl_with(&["apply", "-f", "-"], &budget).unwrap();
    site.write_cluster(&plan(1, "timeout: 5s, blocked: skip"))
        .unwrap();
    let skipped = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    assert!(skipped.contains("is skipped"), "{skipped}");
    let nodes = site.kubectl("m1", &["get", "nodes"]).unwrap();
    assert!(!nodes.contains("SchedulingDisabled"), "{nodes}");
    assert!(nodes.lines().count() < 6, "some could go: {nodes}");

    site.write_cluster(&plan(5, "")).unwrap();
    site.apply().unwrap();
    let budget = disruption_budget("shop", 1);
    person.kubectl_with(&["apply", "-f", "-"], &budget).unwrap();
    site.load_shop(&["w2", "w3", "w4", "w5"]).unwrap();
    site.write_cluster(&plan(1, "")).unwrap();
    during("workers-5-to-1");

    site.write_cluster(&plan(2, "")).unwrap();
    site.apply().unwrap();
    site.load_shop(&["w2"]).unwrap();
    person
        .kubectl(&["rollout", "restart", "deploy/shop"])
        .unwrap();
    let budget = disruption_budget("shop", 2);
    person.kubectl_with(&["apply", "-f", "-"], &budget).unwrap();
    site.write_cluster(&plan(1, "timeout: 5s, blocked: force"))
        .unwrap();
    site.apply().unwrap();
    site.settled().unwrap();
}
