//! Workloads that need more than the default Pod Security level allows.

use harness::cluster::provisioned::{Person, ZONE, objects};
use harness::cluster::{parts, wait};
use serde_json::json;

use super::Installation;
use crate::day::pods::{LABEL, assert_baseline, dry_run, pod};
use crate::kubectl;

/// With Linkerd, an admission policy takes the place of Pod Security admission.
pub(super) fn a_meshed_chart_runs_as_baseline(installation: &mut Installation) {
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
    install_chart(owner, &format!("blog-apps-{cluster}.{ZONE}"));
    let containers = "get pods -l=app.kubernetes.io/name=blog -o=jsonpath={..name}";
    let containers = kubectl(owner, containers).unwrap();
    assert!(containers.contains("linkerd-proxy"), "{containers}");
    assert_baseline(|pod| dry_run(owner, "--namespace=default", pod));
    let error = kubectl(owner, "debug db-0 --image=a --profile=sysadmin").unwrap_err();
    assert!(error.to_string().contains("baseline"), "{error}");
}

/// Installs helm's own starter chart, and waits until it serves this host name.
fn install_chart(owner: &Person, host: &str) {
    let helm = parts::downloaded("helm-4.2.0/helm").unwrap();
    let install = format!(
        "install blog ./blog --wait --set=image.repository=gatehouse.test/web --set-string=image.tag=1 --set=ingress.enabled=true \
         --set=ingress.hosts[0].host={host},ingress.hosts[0].paths[0].path=/,ingress.hosts[0].paths[0].pathType=Prefix"
    );
    for line in ["create blog", &install] {
        let output = owner.run(&helm, &Vec::from_iter(line.split(' ')), "");
        let output = output.unwrap();
        assert!(
            output.status.success() && !output.stderr.contains("Warning"),
            "{}",
            output.stderr
        );
    }
    wait::until_true("the chart's page", || {
        let page = owner.get(&format!("https://{host}/"));
        page.is_ok_and(|it| it.starts_with("blog-") && it.ends_with(" 200"))
    })
    .unwrap();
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
