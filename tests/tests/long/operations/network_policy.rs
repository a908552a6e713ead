//! NetworkPolicies on a cluster: switching them on and off, new pods, outages and a reboot.

use harness::cluster::provisioned::{Site, shop};
use harness::cluster::wait;
use serde_json::json;

use super::SharedCluster;
use crate::{kubectl, provision, shell};

pub(crate) const SETTINGS: &str = "networks: {policies: false}\n";

/// Switches enforcement on. It holds from a pod's first packet. Only the pod `db` stays isolated afterwards.
pub(crate) fn hold_through_outages(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = cluster;
    let person = &*person;
    let policy = |namespace: &str, name: &str, spec| {
        let object = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": namespace, "name": name}, "spec": spec});
        person
            .try_kubectl(&["create", "-f", "-"], &object.to_string())
            .unwrap()
            .stderr
    };
    let address = |pod: &str| {
        kubectl(
            person,
            &format!("get pod {pod} --output=jsonpath={{.status.podIP}}"),
        )
        .unwrap()
    };
    let start = |pod: &str| {
        kubectl(person, &format!(r#"run {pod} --image=gatehouse.test/web:1 --overrides={{"spec":{{"nodeName":"w1"}}}}"#)).unwrap();
        person.in_pod(pod, "hostname -i").unwrap()
    };
    for namespace in ["kube-system", "ingress-nginx"] {
        assert!(
            policy(
                namespace,
                "deny",
                json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]})
            )
            .contains("not enforced")
        );
    }
    policy(
        "default",
        "closed",
        json!({"podSelector": {"matchLabels": {"run": "db"}}}),
    );
    let (db, web) = (start("db"), start("web"));
    assert!(is_open(site, &db));

    // A cluster keeps its setting until the file has another.
    site.edit_cluster("{policies: false}", "{ }").unwrap();
    site.settled().unwrap();
    site.edit_cluster("{ }", "{policies: true}").unwrap();
    let noticed = person.meanwhile("on", &shop("acme-7"), || {
        let output = provision(site, "apply --yes", 0);
        assert!(
            output.contains("default/closed, ingress-nginx/deny, kube-system/deny"),
            "{output}"
        );
    });
    assert_eq!(noticed.unwrap().failed, [""; 0]);
    assert!(!is_open(site, &db) && is_open(site, &web));
    provision(site, "status", 0);
    site.verify().unwrap();
    let explanation = shell(
        site,
        "w2",
        "/opt/gatehouse/bin/nodeguard explain default/web default/db 80",
    );
    assert!(
        explanation.starts_with("DROP") && explanation.contains("NetworkPolicy default/closed"),
        "{explanation}"
    );

    // The API does not have a pod's address until this hook has finished.
    let hook = json!({"postStart": {"exec": {"command": ["sh", "-c", format!("until nc {web} 80 -e true; do sleep 1; done")]}}});
    let spec = json!({"spec": {"containers": [{"name": "hook", "image": "gatehouse.test/web:1", "lifecycle": hook}]}});
    person
        .kubectl(&["run", "hook", "--image=a", &format!("--overrides={spec}")])
        .unwrap();
    wait::until_true("the hook", || !address("hook").is_empty()).unwrap();

    shell(site, "w1", "systemctl stop nodeguard-pods");
    let new = start("new");
    assert!(!is_open(site, &new) && !is_open(site, &db) && is_open(site, &web));
    assert!(provision(site, "status", 1).contains("network-policy is inactive"));
    shell(site, "m1", "systemctl stop kube-apiserver");
    shell(site, "w1", "systemctl start nodeguard-pods");
    assert!(!is_open(site, &new) && !is_open(site, &db) && is_open(site, &web));
    shell(site, "m1", "systemctl start kube-apiserver");
    wait::until_true("the new pod", || is_open(site, &new)).unwrap();

    site.host_mut("w1").reboot().unwrap();
    wait::until_true("the pods", || is_open(site, &address("web"))).unwrap();
    let db = person.in_pod("db", "hostname -i").unwrap();
    assert!(!is_open(site, &db));
    kubectl(person, "delete pods hook new web --wait=false").unwrap();
    for namespace in ["kube-system", "ingress-nginx"] {
        kubectl(person, &format!("delete networkpolicy deny -n {namespace}")).unwrap();
    }
    wait::until_ok("a healthy cluster", || site.settled()).unwrap();
}

/// Opens the pod that [`hold_through_outages`] has left isolated.
pub(crate) fn switch_off(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let db = person.in_pod("db", "hostname -i").unwrap();
    assert!(!is_open(site, &db));
    site.edit_cluster("policies: true", "policies: false")
        .unwrap();
    site.apply().unwrap();
    assert!(is_open(site, &db));
    site.settled().unwrap();
}

/// Whether the other worker reaches a pod on w1.
fn is_open(site: &Site, address: &str) -> bool {
    site.host("w2")
        .succeed(&[
            "timeout",
            "3",
            "bash",
            "-c",
            &format!(": </dev/tcp/{address}/80"),
        ])
        .is_ok()
}
