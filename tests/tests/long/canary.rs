//! `status`, by which a fleet upgrade judges a cluster, sends real requests through the ingress controller.

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;
use serde_json::json;

fn status_names(site: &Site, problem: &str) {
    let is_named = || {
        let output = site.provision(&["status"], 1);
        output.is_ok_and(|it| it.stdout.contains(problem))
    };
    wait::until_true(problem, is_named).unwrap();
}

#[test]
fn an_ingress_that_fails_requests_or_admits_anybody_is_unhealthy() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("canary", &["m1", "w1"], bundle.folder()).unwrap();
    site.write_cluster(&ClusterPlan::new(1, 1)).unwrap();
    site.apply().unwrap();
    site.provision(&["status"], 0).unwrap();

    for (snippets, problem) in [
        ("return 500;", "fails a request for the Ingress"),
        ("listen 8444 ssl;", "admits a client that is no router"),
    ] {
        let patch = json!({"data": {"server-snippets": snippets}}).to_string();
        let line = [
            "patch",
            "-n=ingress-nginx",
            "configmap/nginx-ingress",
            "-p",
            &patch,
        ];
        site.kubectl("m1", &line).unwrap();
        status_names(&site, problem);
    }

    site.apply().unwrap();
    site.provision(&["status"], 0).unwrap();
}
