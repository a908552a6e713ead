//! What a pod, and whoever may create one, can do to its host and to other pods.

use anyhow::Result;
use harness::cluster::provisioned::platform::Platform;
use harness::cluster::provisioned::{Person, objects};
use harness::cluster::wait;
use harness::hosts::real_host::RealHost;
use serde_json::{Value, json};

use crate::kubectl;

pub(crate) const LABEL: &str = "pod-security.kubernetes.io/enforce";

/// A pod with these fields in its spec and in its container.
pub(crate) fn pod(mut spec: Value, mut container: Value) -> Value {
    container["name"] = "web".into();
    container["image"] = "gatehouse.test/web:1".into();
    container["imagePullPolicy"] = "Never".into();
    spec["containers"] = json!([container]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "probe"}, "spec": spec})
}

/// Pods that `baseline` rejects, and one that it admits.
fn samples() -> Vec<(Value, bool)> {
    let context = |context: Value| pod(json!({}), json!({"securityContext": context}));
    let init = json!([{"name": "init", "image": "a", "securityContext": {"privileged": true}}]);
    let rejected = [
        pod(json!({"hostNetwork": true}), json!({})),
        pod(json!({"hostPID": true}), json!({})),
        pod(json!({"hostIPC": true}), json!({})),
        pod(
            json!({"volumes": [{"name": "root", "hostPath": {"path": "/"}}]}),
            json!({}),
        ),
        pod(
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}}),
            json!({}),
        ),
        pod(
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
            json!({}),
        ),
        pod(json!({"initContainers": init}), json!({})),
        pod(
            json!({}),
            json!({"ports": [{"containerPort": 80, "hostPort": 8080}]}),
        ),
        context(json!({"privileged": true})),
        context(json!({"capabilities": {"add": ["CHOWN", "NET_ADMIN"]}})),
        context(json!({"appArmorProfile": {"type": "Unconfined"}})),
        context(json!({"seLinuxOptions": {"user": "root"}})),
    ];
    let admitted = pod(
        json!({"hostNetwork": false, "volumes": [{"name": "tmp", "emptyDir": {}}], "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}}),
        json!({"ports": [{"containerPort": 80}], "securityContext": {"privileged": false, "capabilities": {"add": ["CHOWN"]}}}),
    );
    rejected
        .into_iter()
        .map(|it| (it, false))
        .chain([(admitted, true)])
        .collect()
}

pub(crate) fn assert_baseline(create: impl Fn(&str) -> (bool, String)) {
    for (pod, is_admitted) in samples() {
        let (has_succeeded, error) = create(&pod.to_string());
        assert_eq!(has_succeeded, is_admitted, "{pod}: {error}");
        assert!(is_admitted || error.contains("baseline"), "{pod}: {error}");
    }
}

pub(crate) fn dry_run(person: &Person, flag: &str, pod: &str) -> (bool, String) {
    let output = person
        .try_kubectl(&[flag, "create", "--dry-run=server", "-f", "-"], pod)
        .unwrap();
    (output.status.success(), output.stderr)
}

pub(crate) fn a_credential_for_one_namespace_gives_no_root(platform: &Platform, owner: &Person) {
    let user = platform.user("acme").unwrap();
    platform.introduce(&user, "acme").unwrap();
    let create = "gatehouse credential create acme";
    let refusal = user
        .shell(&format!("! {create} all --role edit --output all 2>&1"))
        .succeed()
        .unwrap();
    assert!(
        refusal.contains("limit it to another namespace"),
        "{refusal}"
    );
    for role in ["edit", "cluster-admin"] {
        user.shell(&format!(
            "{create} {role} --role {role} --namespace default --output {role}"
        ))
        .succeed()
        .unwrap();
    }
    assert_baseline(|pod| dry_run(&user, "--kubeconfig=edit", pod));
    let relabel = format!("label namespace default {LABEL}=privileged");
    let error = kubectl(&user, &format!("--kubeconfig=cluster-admin {relabel}")).unwrap_err();
    assert!(error.to_string().contains("all namespaces"), "{error}");
    kubectl(
        &user,
        "--kubeconfig=cluster-admin label namespace default team=shop",
    )
    .unwrap();

    kubectl(owner, &relabel).unwrap();
    let privileged = pod(json!({"hostPID": true}), json!({})).to_string();
    wait::until_true("the label", || {
        dry_run(&user, "--kubeconfig=edit", &privileged).0
    })
    .unwrap();
    kubectl(owner, &format!("label namespace default {LABEL}-")).unwrap();
}

pub(crate) fn a_new_pod_has_a_seccomp_profile(owner: &Person) -> Result<()> {
    kubectl(
        owner,
        "run plain --image=gatehouse.test/web:1 --image-pull-policy=Never",
    )?;
    let mode = owner.in_pod("plain", "grep ^Seccomp: /proc/1/status")?;
    anyhow::ensure!(mode == "Seccomp:\t2", "{mode}");
    kubectl(owner, "delete pod/plain --wait=false").map(drop)
}

/// Three pods on this host, of which `vault` admits only `friend`.
pub(crate) fn deploy_vault(owner: &Person, host: &RealHost) -> Result<()> {
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "vault"}, "spec": {
        "podSelector": {"matchLabels": {"app": "vault"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}],
    }});
    let address = host.host().v4;
    let nodes = kubectl(
        owner,
        "get nodes -o=custom-columns=:.status.addresses[0].address,:.metadata.name",
    )?;
    let node = nodes
        .lines()
        .find_map(|it| it.strip_prefix(&format!("{address} ")));
    let spec = pod(
        json!({"nodeName": node.map(str::trim), "terminationGracePeriodSeconds": 1}),
        json!({}),
    )["spec"]
        .take();
    let objects = ["vault", "friend", "thief"]
        .map(|it| objects::deployment(it, 1, spec.clone(), &json!({"port": 80})))
        .concat();
    owner.kubectl_with(&["apply", "-f", "-"], &format!("{objects}{policy}"))?;
    ["deploy/vault", "deploy/friend", "deploy/thief"]
        .iter()
        .try_for_each(|it| owner.wait_for_rollout(&[it]))
}

/// The thief acts with every capability in its pod's network namespace.
pub(crate) fn a_pod_cannot_take_the_address_of_another(owner: &Person, host: &RealHost) {
    let [vault, friend, thief] = ["vault", "friend", "thief"].map(|it| {
        kubectl(
            owner,
            &format!("get pods -l=app={it} -o=jsonpath={{.items[0].status.podIP}}"),
        )
        .unwrap()
    });
    let on_host = |script: &str| host.succeed(&["sh", "-ec", script]);
    let find = format!(
        "for it in /run/netns/cni-*; do nsenter --net=$it ip -o address | grep -qF ' {thief}/' && echo $it || :; done"
    );
    let enter = format!("nsenter --net={}", on_host(&find).unwrap().trim());
    let steal = || {
        on_host(&format!(
            "{enter} ip neighbour flush all; {enter} curl -fsm3 --noproxy '*' --interface {friend} http://{vault}/healthz"
        ))
    };
    on_host(&format!("{enter} ip address add {friend}/32 dev eth0")).unwrap();
    assert!(steal().is_err());
    assert_eq!(
        owner
            .in_pod(
                "deploy/friend",
                &format!("wget -qO- http://{vault}/healthz")
            )
            .unwrap(),
        "ok"
    );

    // Without the filter, the same attempt succeeds.
    let device = format!(
        "ip -o link | sed -n \"s/^$({enter} ip -o link show eth0 | sed 's/.*@if\\([0-9]*\\).*/\\1/'): \\([^@]*\\).*/\\1/p\""
    );
    on_host(&format!("tc filter delete dev $({device}) ingress")).unwrap();
    wait::until_ok("the theft", steal).unwrap();
    kubectl(
        owner,
        "delete deploy/thief deploy/friend deploy/vault service/thief service/friend service/vault networkpolicy/vault",
    )
    .unwrap();
}
