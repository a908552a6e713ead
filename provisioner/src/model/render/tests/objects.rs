//! What is put into the cluster fits what its hosts are told.

use config::cluster::Ingress;
use config::router::RouterConfig;
use serde_json::{Value, json};

use super::*;

#[test]
fn pods_ask_the_address_that_the_dns_service_has() {
    for cluster in Cluster::all() {
        let dns = cluster.manifest("cluster DNS");
        let service = dns.iter().find(|it| it["kind"] == "Service").expect("one");
        let address = service["spec"]["clusterIP"].as_str().expect("an address");
        assert_eq!(address, "10.96.0.10");
        for (role, _, components) in cluster.hosts() {
            if role.is_worker() {
                let kubelet = texts(&components)["/etc/kubernetes/kubelet.yaml"];
                assert!(kubelet.contains(&format!("clusterDNS:\n  - \"{address}\"\n")));
            }
        }
    }
}

#[test]
fn routers_find_the_ingress_at_its_node_ports() {
    let ingress = Cluster::new(SINGLE, 20, None).manifest("NodePorts of the ingress");
    let service = ingress.iter().find(|it| it["kind"] == "Service");
    let ports = service.expect("one")["spec"]["ports"].clone();
    let node_ports: Vec<&Value> = ports
        .as_array()
        .expect("ports")
        .iter()
        .map(|port| &port["nodePort"])
        .collect();
    assert_eq!(
        node_ports,
        [&json!(ports::INGRESS_HTTP), &json!(ports::INGRESS_HTTPS)]
    );
}

#[test]
fn a_cluster_without_an_ingress_has_none() {
    let mut cluster = Cluster::new(SINGLE, 20, None);
    cluster.spec.components.ingress = Ingress::Off;
    cluster.stack = Stack::choose(&cluster.spec, &BTreeMap::new()).expect("a good stack");
    let names = cluster.manifests();
    assert!(names.iter().all(|it| !it.name.contains("ingress")));
    let (_, _, components) = cluster.hosts().remove(0);
    let files = components.iter().flat_map(|component| &component.files);
    assert!(files.into_iter().all(|file| !file.path.contains("ingress")));
}

#[test]
fn nothing_is_pulled_and_every_object_is_ours() {
    for cluster in Cluster::all() {
        for object in cluster.manifests().iter().flat_map(|it| &it.objects) {
            assert_eq!(
                object["metadata"]["labels"]["app.kubernetes.io/managed-by"],
                "gatehouse"
            );
            for container in object["spec"]["template"]["spec"]["containers"]
                .as_array()
                .into_iter()
                .flatten()
            {
                assert_eq!(container["imagePullPolicy"], "IfNotPresent");
                let image = container["image"].as_str().expect("a name");
                assert!(image.starts_with("docker.io/test/"), "{image}");
            }
        }
    }
}

/// The data of a controller's ConfigMap.
fn config_of(more: &str, manifest: &str) -> Value {
    let text = format!("{SINGLE}components: {{ingress: f5-first}}\n{more}");
    let objects = Cluster::new(&text, 34, None).manifest(manifest);
    let config = objects.iter().find(|it| it["kind"] == "ConfigMap");
    config.expect("one")["data"].clone()
}

#[test]
fn both_controllers_have_the_routers_limits_and_timeouts() {
    let router = include_str!("../../../../../config/examples/router-minimal.yaml");
    let router = RouterConfig::parse(router, Path::new("/router.yaml")).expect("a router");
    let head = format!("{}k", router.limits.head_bytes >> 10);
    let idle = router.timeouts.response_idle.as_secs();
    for (manifest, body, unit) in [
        ("F5 ingress controller", "client-max-body-size", "s"),
        ("ingress controller", "proxy-body-size", ""),
    ] {
        let config = config_of("", manifest);
        assert_eq!(config[body], "0");
        assert_eq!(config["proxy-buffer-size"], head);
        assert_eq!(config["proxy-read-timeout"], format!("{idle}{unit}"));
        assert!(config.to_string().contains(&format!("4 {head}")));
    }
}

#[test]
fn changed_keys_replace_the_controllers_pods() {
    let pods = |keepalive: u32| {
        let text = format!(
            "{SINGLE}components: {{ingress: f5}}\ningress_config: {{f5: {{keepalive: {keepalive}}}}}"
        );
        Cluster::new(&text, 34, None)
            .manifest("F5 ingress controller")
            .pop()
    };
    assert_ne!(pods(8), pods(9));
}

#[test]
fn the_operators_keys_win_and_snippets_are_appended() {
    let own = "ingress_config: {f5: {keepalive: 8, http-snippets: 'gzip on;'}, ingress-nginx: {proxy-body-size: 1g}}";
    let f5 = config_of(own, "F5 ingress controller");
    assert_eq!(f5["keepalive"], "8");
    let snippets = f5["http-snippets"].as_str().expect("a text");
    assert!(snippets.starts_with("map ") && snippets.ends_with("\ngzip on;"));
    assert_eq!(
        config_of(own, "ingress controller")["proxy-body-size"],
        "1g"
    );
}
