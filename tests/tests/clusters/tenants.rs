//! Two tenants side by side behind one router: nothing of the one is reached from the other's nodes, pods or credentials. Needs
//! root.

use std::fs;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};
use harness::hosts::namespace::Namespace;
use harness::program;
use harness::tool::Tool;
use serde_json::Value;

/// Makes a tenant's cluster of one host, with an application.
fn tenant(site: &Site, name: &'static str, host: &str) -> Person {
    let plan = ClusterPlan {
        name,
        ..ClusterPlan::new(1, 0)
    };
    site.write_cluster(&plan).unwrap();
    let [first, own] = ["m1", host].map(|it| {
        let address = site.host(it).host().v4;
        format!("{{name: {it}, address: {address}}}")
    });
    site.edit_cluster(&first, &own).unwrap();
    site.apply().unwrap();
    site.open_shop(name, &[host]).unwrap()
}

/// What `nodeguard verify` says from there with the files of a tenant's node, and how many ports let it in.
fn verified(site: &Site, host: &str, from: &Namespace) -> (Option<i32>, usize) {
    let copy = site.home.join(host);
    fs::create_dir_all(copy.join("peers.d")).unwrap();
    for file in ["nodeguard.yaml", "peers.d/cluster.yaml"] {
        let path = format!("/etc/nodeguard/{file}");
        let text = site.host(host).succeed(&["cat", &path]).unwrap();
        fs::write(copy.join(file), text).unwrap();
    }
    let output = Tool::new(&program::binary("nodeguard").unwrap().to_string_lossy())
        .args(["verify", "--json", "--config"])
        .args([copy.join("nodeguard.yaml")])
        .namespace(Some(from))
        .run()
        .unwrap();
    let found: Value = serde_json::from_str(&output.stdout).unwrap();
    let trials = found["trials"].as_array().unwrap();
    // The isolated ports, four unlisted ones, and SSH.
    assert_eq!(trials.len(), 16, "{found:#}");
    let is_open = |it: &&Value| it["found"] != "silence";
    (output.status.code(), trials.iter().filter(is_open).count())
}

#[test]
fn a_tenant_reaches_nothing_of_another_one() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("tenants", &["m1", "m2"], bundle.folder()).unwrap();
    let acme = tenant(&site, "acme-7", "m1");
    let globex = tenant(&site, "globex", "m2");

    // It keeps NetworkPolicies in force without the sysctl.
    let bridge = site
        .host("m1")
        .succeed(&["ip", "-details", "link", "show", "cni0"])
        .unwrap();
    assert!(bridge.contains("nf_call_ip6tables 1"), "{bridge}");

    let space = |host: &str| site.host(host).host().namespace.clone();
    let router = &site.fleet.routers[0].host.namespace;
    for (host, other) in [("m1", "m2"), ("m2", "m1")] {
        assert_eq!(verified(&site, host, router), (Some(0), 3), "the router");
        assert_eq!(
            verified(&site, host, &space(host)),
            (Some(0), 16),
            "{host} itself"
        );
        // Not even SSH responds, so the command cannot tell these hosts from ones that are off. Their replies to ARP can.
        assert_eq!(
            verified(&site, host, &space(other)),
            (Some(3), 0),
            "{other} to {host}"
        );
        let stranger = &site.stranger.namespace;
        assert_eq!(
            verified(&site, host, stranger),
            (Some(3), 0),
            "a stranger to {host}"
        );
        let address = site.host(host).host().v4.to_string();
        for from in [&space(other), stranger] {
            let neighbour = Tool::new("ip").args(["neighbour", "show", &address]);
            let neighbour = neighbour.namespace(Some(from)).succeed().unwrap();
            assert!(neighbour.contains("lladdr"), "{neighbour}");
        }
    }

    for (person, other, there) in [(&acme, &globex, "m2"), (&globex, &acme, "m1")] {
        // The router's port shows that the pod reaches the hosts' network.
        let (address, router) = (site.host(there).host().v4, site.fleet.routers[0].https());
        let knock = format!(
            "for port in 22 2379 2380 8443 10250 10251 10252 10256 10257 10259 31380 31390; do \
             nc -w 1 {address} $port </dev/null >/dev/null 2>&1 && echo $port; done; \
             nc -w 2 {} {} </dev/null >/dev/null && echo router",
            router.ip(),
            router.port()
        );
        let found = person.kubectl(&["exec", "deploy/shop", "--", "sh", "-c", &knock]);
        assert_eq!(found.unwrap().trim(), "router", "from a pod to {there}");

        let own = [
            "config",
            "view",
            "--raw",
            "-o",
            "jsonpath={.users[0].user.token}",
        ];
        let token = format!("--token={}", person.kubectl(&own).unwrap());
        assert!(
            person
                .kubectl(&[&token, "get", "pods"])
                .unwrap()
                .contains("shop-")
        );
        let refused = other.try_kubectl(&[&token, "get", "pods"], "").unwrap();
        let said = refused.stderr;
        assert!(
            said.contains("Unauthorized") || said.contains("must be logged in"),
            "{said}"
        );
    }
}
