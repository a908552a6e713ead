//! `status`, by which a fleet upgrade judges a cluster, sends real requests through the ingress controller.

use std::fs;

use harness::cluster::provisioned::Site;
use harness::cluster::wait;
use serde_json::{Value, json};

const CONFIG: [&str; 2] = ["-n=ingress-nginx", "configmap/nginx-ingress"];

fn configure(site: &Site, key: &str, value: &Value) {
    let patch = json!({"data": {key: value}}).to_string();
    let line = [&["patch", "-p", &patch], &CONFIG[..]].concat();
    site.kubectl("m1", &line).unwrap();
}

fn wait_for_problem(site: &Site, text: &str, owner: &str) {
    let problem = wait::until(text, || {
        let output = site.provision(&["status", "--json"], 1).ok()?;
        let status: Value = serde_json::from_str(&output.stdout).unwrap();
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.find(|it| it.to_string().contains(text)).cloned()
    });
    assert_eq!(problem.unwrap()["owner"], owner);
}

/// Leaves the ingress broken.
pub(crate) fn an_ingress_that_fails_requests_or_admits_anybody_is_unhealthy(site: &Site) {
    let file = site.home.join("cluster.yaml");
    site.provision(&["status"], 0).unwrap();

    // A tenant's edit must not stop the upgrade of the fleet.
    let get = [&["get", "-o=jsonpath={.data.server-snippets}"], &CONFIG[..]].concat();
    let snippets = site.kubectl("m1", &get).unwrap();
    configure(site, "server-snippets", &json!("listen 8444 ssl;"));
    wait_for_problem(site, "admits a client that is no router", "tenant");
    configure(site, "server-snippets", &json!(snippets));
    wait::until_ok("a healthy cluster", || site.provision(&["status"], 0)).unwrap();

    let broken = "ingress_config: {f5: {server-snippets: 'return 500;'}}\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + broken).unwrap();
    // Whether `apply` notices it depends on when NGINX reloads.
    drop(site.apply());
    wait_for_problem(site, "fails a request for the Ingress", "operator");
}
