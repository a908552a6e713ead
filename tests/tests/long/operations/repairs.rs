//! A tenant breaks what it can, and the operator mistypes: `status` says so, `apply` repairs it, and nothing is lost
//! unannounced.

use std::fs;

use harness::checks::Checks;
use harness::cluster::provisioned::{Person, Site, shop};
use harness::cluster::wait;
use serde_json::{Value, json};

use super::{CLUSTER, SharedCluster, kubectl};
use crate::shell;

pub(crate) const SETTINGS: &str = "resize: {command: [/bin/true]}\n";

const CTR: &str = "/opt/gatehouse/bin/ctr --namespace=k8s.io images";

/// Runs the provisioner, and insists on its exit code and on parts of its output.
#[track_caller]
fn says(site: &Site, line: &str, code: i32, parts: &[&str]) {
    let arguments: Vec<&str> = line.split(' ').collect();
    let output = site.provision(&arguments, code).unwrap();
    let text = output.stdout + &output.stderr;
    for part in parts {
        assert!(
            text.contains(part),
            "`{line}` does not say `{part}`:\n{text}"
        );
    }
}

/// A field of everything of a kind in the registry, sorted.
fn registered(site: &Site, kind: &str, field: &str) -> Vec<String> {
    let list = site
        .fleet
        .operator(0)
        .succeed("GET", &format!("/v1/{kind}"), None)
        .unwrap();
    let value = |it: &Value| {
        it[field]
            .as_str()
            .unwrap()
            .trim_start_matches("token:")
            .to_owned()
    };
    let mut values: Vec<String> = list[kind].as_array().unwrap().iter().map(value).collect();
    values.sort();
    values
}

fn another_clusters_file_changes_nothing(site: &Site) {
    let before = site.fingerprint("w1").unwrap();
    site.edit_cluster("name: acme-7", "name: globex").unwrap();
    for line in [
        "plan",
        "apply --yes",
        "reset w1 --yes",
        "destroy --yes",
        "kubeconfig",
        "lock break",
    ] {
        says(site, line, 1, &["belongs to the cluster acme-7"]);
    }
    site.edit_cluster("name: globex", "name: acme-7").unwrap();
    assert_eq!(site.fingerprint("w1").unwrap(), before);
}

fn tokens_are_replaced_without_losing_a_request(site: &Site, person: &Person) {
    let old = registered(site, "tokens", "id");
    let audit = || site.fleet.routers[0].audit().unwrap();
    let earlier = audit().len();
    for host in ["m1", "w1", "w2"] {
        shell(site, host, "rm /etc/gatehouse/registrar.token");
    }
    let renew = || drop(site.apply().unwrap());
    person
        .meanwhile("token-renewal", &shop(CLUSTER), renew)
        .unwrap();
    let new = registered(site, "tokens", "id");
    assert!(new.iter().all(|it| !old.contains(it)), "{new:?}");
    assert_eq!(registered(site, "instances", "credential"), new);
    // As an earlier release left a registrar: with a token that is no longer the one on disk.
    shell(site, "w1", "echo >>/etc/gatehouse/registrar.token");
    says(site, "plan", 2, &["its registrar runs with another token"]);
    // An update restarts every registrar, and none of them may withdraw its routes.
    for host in ["m1", "w1", "w2"] {
        shell(
            site,
            host,
            "echo >>/etc/systemd/system/gatehouse-registrar.service.d/provisioner.conf",
        );
    }
    site.apply().unwrap();
    let audit = audit().split_off(earlier);
    let has = |action: &str| audit.iter().any(|it| it["action"] == action);
    assert!(has("announce") && !has("withdraw"), "{audit:?}");
}

fn readiness_needs_no_role_binding(site: &Site) {
    kubectl(site, "delete clusterrolebinding system:public-info-viewer");
    let may = |path| {
        site.kubectl("m1", &["get", "--raw", path, "--as=system:anonymous"])
            .is_ok()
    };
    wait::until_true("the binding to be gone", || !may("/version")).unwrap();
    assert!(may("/readyz"));
}

fn what_was_deleted_comes_back(site: &Site, person: &Person) {
    let pinned = shell(
        site,
        "w1",
        &format!("{CTR} ls -q 'labels.\"io.cri-containerd.pinned\"==pinned' | grep /dns:"),
    );
    shell(site, "w1", &format!("{CTR} rm {pinned}"));
    kubectl(site, "delete node w2");
    kubectl(site, "delete -n kube-system deployment coredns");
    kubectl(
        site,
        r#"patch -n kube-system configmap coredns -p {"data":{"Corefile":"edited"}}"#,
    );
    shell(site, "w2", "systemctl stop gatehouse-registrar");
    says(
        site,
        "status",
        1,
        &[
            "lacks Deployment kube-system/coredns",
            "w2 does not announce",
            "the node is not registered",
        ],
    );
    says(
        site,
        "apply --yes",
        0,
        &[
            "changes to ConfigMap kube-system/coredns",
            "restart kubelet",
            "repair images",
        ],
    );
    person.wait_for_rollout(&["deploy/shop"]).unwrap();
    wait::until_ok("the cluster to be healthy", || site.settled()).unwrap();
}

fn a_dead_webhook_stops_a_drain_before_it_evicts(site: &Site, person: &Person, node: &str) {
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "policy"},
        "webhooks": [{
            "name": "policy.example.org",
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"name": "gone", "namespace": "default"}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        }],
    });
    person
        .kubectl_with(&["apply", "-f", "-"], &webhook.to_string())
        .unwrap();
    let pods = || {
        kubectl(
            site,
            &format!("get pods -o=name --field-selector=spec.nodeName={node}"),
        )
    };
    let before = pods();
    says(site, "apply --yes", 1, &["policy.example.org"]);
    assert_eq!(pods(), before);
    kubectl(site, "delete validatingwebhookconfiguration policy");
}

fn a_drain_names_its_losses_and_keeps_a_cordon(site: &Site, person: &Person) {
    let node = kubectl(
        site,
        "get pods -l app=shop -o=jsonpath={.items[0].spec.nodeName}",
    );
    let spec = json!({"spec": {"nodeName": node, "terminationGracePeriodSeconds": 1, "volumes": [{"name": "work", "emptyDir": {}}]}});
    kubectl(
        site,
        &format!("run notebook --image=gatehouse.test/web:1 --overrides={spec}"),
    );
    kubectl(site, &format!("cordon {node}"));
    shell(
        site,
        &node,
        "ln -sf /usr/share/zoneinfo/Australia/Sydney /etc/localtime; echo medium >/var/lib/gatehouse/size",
    );
    says(
        site,
        "plan",
        2,
        &[
            "the bare pods default/notebook",
            "the emptyDir data of default/notebook",
        ],
    );
    a_dead_webhook_stops_a_drain_before_it_evicts(site, person, &node);
    site.apply().unwrap();
    assert_eq!(
        kubectl(
            site,
            &format!("get node {node} -o=jsonpath={{.spec.unschedulable}}")
        ),
        "true"
    );
    kubectl(site, &format!("uncordon {node}"));
}

fn a_sick_worker_does_not_block_renewal(site: &Site) {
    let certificates = || ["m1", "w1", "w2"].map(|it| shell(site, it, "cat /etc/flannel/etcd.crt"));
    let before = certificates();
    shell(
        site,
        "w1",
        "cd /var/lib/gatehouse; mv receipt.json kept; echo damaged >receipt.json",
    );
    says(
        site,
        "certs renew --yes",
        1,
        &["w1 is skipped", "Everything else is done"],
    );
    let after = certificates();
    assert_eq!(
        [0, 1, 2].map(|it| after[it] != before[it]),
        [true, false, true]
    );
    shell(site, "w1", "cd /var/lib/gatehouse; mv kept receipt.json");
}

/// Removes w2.
pub(crate) fn only_the_operator_says_which_host_is_reset(cluster: &mut SharedCluster) {
    let site = &cluster.site;
    fs::copy(
        site.home.join("cluster.yaml"),
        site.home.join("before.yaml"),
    )
    .unwrap();
    site.remove_hosts(&["w2"]).unwrap();
    // As on another operator's machine.
    harness::folder::remove(site.home.join("state")).unwrap();
    says(
        site,
        "apply --yes",
        1,
        &["--previous FILE", "Nothing was changed"],
    );
    shell(site, "w2", "systemctl stop kubelet");
    kubectl(site, "delete node w2");
    says(
        site,
        "apply --yes --previous before.yaml",
        0,
        &["reset the host"],
    );
    shell(site, "w2", "test ! -e /var/lib/gatehouse");
}

pub(crate) fn name_and_repair(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let mut checks = Checks::default();
    checks.run(|| another_clusters_file_changes_nothing(site));
    checks.run(|| readiness_needs_no_role_binding(site));
    checks.run(|| tokens_are_replaced_without_losing_a_request(site, person));
    checks.run(|| what_was_deleted_comes_back(site, person));
    checks.run(|| a_drain_names_its_losses_and_keeps_a_cordon(site, person));
    checks.run(|| a_sick_worker_does_not_block_renewal(site));
}
