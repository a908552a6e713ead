//! Workloads that need more than the default Pod Security level allows.

use harness::cluster::provisioned::{objects, shop};
use harness::cluster::wait;
use serde_json::json;

use super::Installation;
use crate::day::pods::{LABEL, assert_baseline, dry_run, pod};
use crate::kubectl;

/// With Linkerd, an admission policy takes the place of Pod Security admission.
pub(super) fn a_meshed_namespace_stays_baseline(installation: &mut Installation) {
    let Installation {
        platform,
        owner,
        cluster,
        ..
    } = installation;
    platform
        .set("catalog.cluster.addons.linkerd", true)
        .unwrap();
    platform
        .wait_for_fleet(|fleet| fleet["reconfiguration"]["state"] == "done")
        .unwrap();
    kubectl(
        owner,
        "annotate namespace default linkerd.io/inject=enabled",
    )
    .unwrap();
    wait::until_true("the mesh", || {
        let containers =
            "run probe --image=a --dry-run=server -o=jsonpath={.spec.initContainers[*].name}";
        kubectl(owner, containers).is_ok_and(|it| it == "linkerd-init")
    })
    .unwrap();
    kubectl(owner, "rollout restart deploy/shop").unwrap();
    owner.wait_for_rollout(&["deploy/shop"]).unwrap();
    wait::until_true("the shop", || {
        owner
            .get(&shop(cluster))
            .is_ok_and(|it| it.ends_with(" 200"))
    })
    .unwrap();
    assert_baseline(|pod| dry_run(owner, "--namespace=default", pod));
    let error = kubectl(owner, "debug db-0 --image=a --profile=sysadmin").unwrap_err();
    assert!(error.to_string().contains("baseline"), "{error}");
}

/// A node exporter that runs, and a job that does not.
pub(super) fn deploy_privileged_workloads(installation: &Installation) {
    let exporter = pod(
        json!({"hostPID": true, "terminationGracePeriodSeconds": 1}),
        json!({}),
    )["spec"]
        .take();
    let job = pod(
        json!({"restartPolicy": "Never"}),
        json!({"securityContext": {"privileged": true}}),
    )["spec"]
        .take();
    let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "yearly"},
        "spec": {"schedule": "0 0 29 2 *", "jobTemplate": {"spec": {"template": {"spec": job}}}}});
    for (namespace, objects) in [
        (
            "monitoring",
            objects::deployment("exporter", 1, exporter, &json!({"port": 80})),
        ),
        ("jobs", job.to_string()),
    ] {
        kubectl(
            &installation.owner,
            &format!("create namespace {namespace}"),
        )
        .unwrap();
        installation
            .owner
            .kubectl_with(&["apply", "-n", namespace, "-f", "-"], &objects)
            .unwrap();
    }
}

pub(super) fn privileged_workloads_keep_running(installation: &Installation) {
    let owner = &installation.owner;
    let labelled = kubectl(
        owner,
        &format!("get namespaces -l={LABEL}=privileged -o=jsonpath={{..name}}"),
    )
    .unwrap();
    assert_eq!(labelled, "jobs monitoring");
    kubectl(owner, "-n=monitoring rollout restart deploy/exporter").unwrap();
    owner
        .wait_for_rollout(&["-n=monitoring", "deploy/exporter"])
        .unwrap();
}
