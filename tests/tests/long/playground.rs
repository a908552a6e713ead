//! `./x playground`, with what its user types.

use std::time::Duration;

use harness::tool::Tool;

/// Commands that read standard input must not get the rest of this.
const SESSION: &str = r#"
set -e
patiently() { for _ in $(seq 240); do "$@" && return; sleep 1; done; false; }
page() { curl --fail --silent --show-error --max-time 5 https://any-apps-acme-7.k8s.example.org/; }
boot() { ssh -n -oConnectTimeout=2 w1 stat --format=%Y /run/systemd/journal/socket; }
{
    provisioner apply --yes
    provisioner kubeconfig --output kubeconfig
    kubectl get nodes
    playground load w1
    kubectl create deployment shop --image=gatehouse.test/web:1
    kubectl expose deployment shop --port=80
    kubectl create ingress shop '--rule=any-apps-acme-7.k8s.example.org/*=shop:80'
    patiently page
    before=$(boot)
    playground kill w1
    if boot; then echo 'w1 still answers'; exit 1; fi
    playground on w1
    patiently page
    test "$(boot)" -gt "$before"
    sleep 600 &
    exit 7
} </dev/null
"#;

#[test]
fn an_operator_deploys_a_cluster_and_cuts_a_workers_power() {
    let output = Tool::new(env!("CARGO_BIN_EXE_stage"))
        .args(["playground", "1", "1"])
        .input(SESSION)
        .patience(Duration::from_secs(900))
        .run()
        .unwrap();
    assert_eq!(
        output.status.code(),
        Some(7),
        "{}{}",
        output.stdout,
        output.stderr
    );
    let is_ready = |line: &str| line.starts_with("w1 ") && line.contains(" Ready ");
    assert!(output.stdout.lines().any(is_ready), "{}", output.stdout);
}
