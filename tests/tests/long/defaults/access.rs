//! What an account, a token and a credential may do, and when that ends.

use std::thread;
use std::time::Duration;

use harness::cluster::provisioned::platform::{Request, SINGLE};
use harness::cluster::provisioned::{Person, shop};
use harness::cluster::wait;
use serde_json::json;

use super::Installation;

/// Shell functions: `other` acts as the holder of an API token, and `is_refused` runs a kubectl that must not be logged in.
const FUNCTIONS: &str = r#"
    other() { XDG_CONFIG_HOME=$PWD/other XDG_CACHE_HOME=$PWD/other-cache "$@"; }
    log_in_with() { other gatehouse login broker.k8s.example.org --ca ca.pem --token-stdin <"$1"; }
    is_refused() { kubectl "$@" get pods 2>&1 | grep -E 'Unauthorized|must be logged in'; }
"#;

/// Returns an administrator of the account `acme`, with a new home directory.
fn administrator(installation: &Installation, label: &str) -> Person {
    let Installation {
        platform, owner, ..
    } = installation;
    let user = owner.at_new_home(label).unwrap();
    let account = platform.tenant("acme");
    account.log_in(&user, platform.router_address()).unwrap();
    run(&user, "gatehouse use acme");
    user
}

fn run(user: &Person, script: &str) -> String {
    user.shell(&format!("{FUNCTIONS}{script}"))
        .succeed()
        .unwrap()
}

/// Leaves a second order behind, which takes the neighbour's host.
pub(super) fn an_account_orders_only_for_itself(installation: &Installation) {
    let platform = &installation.platform;
    let order = json!({"plan_id": SINGLE, "organization_guid": "globex", "space_guid": "-"});
    let response = platform
        .tenant("acme")
        .send(&Request::change("PUT", "disguised", order));
    response.unwrap().with_status(202).unwrap();
    let status = platform.cluster_status("disguised").unwrap();
    assert_eq!(status["tenant"], "acme");
}

pub(super) fn a_member_works_in_one_namespace(installation: &Installation) {
    let script = "
        kubectl create namespace web
        kubectl create rolebinding web -n web --clusterrole edit --user gatehouse:token:web
        gatehouse api-token create web --role member --cluster acme >web
        log_in_with web
        other kubectl create configmap own -n web
        other kubectl get configmaps -n default 2>&1 | grep Forbidden
        other gatehouse logs acme 2>&1 | grep 'a member of'
        other gatehouse show acme
    ";
    run(&administrator(installation, "member"), script);
}

pub(super) fn a_viewer_reads_no_query(installation: &Installation) {
    let user = administrator(installation, "viewer");
    user.get(&format!(
        "{}reset?token=secret",
        shop(&installation.cluster)
    ))
    .unwrap();
    wait::until_true("the request in the log", || {
        run(&user, "gatehouse logs acme").contains("/reset?token=secret")
    })
    .unwrap();
    let script = "gatehouse api-token create dev --role viewer >dev; log_in_with dev; other gatehouse logs acme";
    let log = run(&user, script);
    assert!(log.contains("/reset") && !log.contains("secret"), "{log}");
}

pub(super) fn a_revocation_ends_kubectl_and_credentials(installation: &Installation) {
    let user = administrator(installation, "leak");
    let script = r#"
        gatehouse api-token create leaked --role admin >leaked
        log_in_with leaked
        other gatehouse credential create acme back-door --output back-door
        other gatehouse token acme | sed -n 's/.*"token": *"\([^"]*\)".*/\1/p' >stolen
        kubectl --kubeconfig back-door get secrets
        kubectl --kubeconfig back-door --token "$(cat stolen)" auth whoami | grep token:leaked
        gatehouse api-token revoke leaked --yes 2>&1 | grep acme/back-door
    "#;
    run(&user, script);
    // The manual promises a minute.
    thread::sleep(Duration::from_secs(58));
    let script = r#"
        is_refused --kubeconfig back-door
        is_refused --kubeconfig back-door --token "$(cat stolen)"
        kubectl get secrets
    "#;
    run(&user, script);
}

pub(super) fn a_restore_revives_no_credential(installation: &Installation) {
    const BACKUP: &str = "/var/lib/gatehouse/backups/manual.backup";
    let user = administrator(installation, "restore");
    let provision = |line: &str| {
        let command = Vec::from_iter(line.split(' '));
        let platform = &installation.platform;
        platform.run_on_cluster("acme", &command).unwrap()
    };
    for name in ["kept", "revoked"] {
        let kubeconfig = provision(&format!("credentials create {name} --expires 1d"));
        std::fs::write(user.home().join(name), kubeconfig).unwrap();
        run(&user, &format!("kubectl --kubeconfig {name} get pods"));
    }
    provision(&format!("backup create --output {BACKUP}"));
    provision("credentials revoke revoked");
    provision(&format!("restore {BACKUP} --yes"));
    wait::until_ok("the API", || {
        user.shell("kubectl --kubeconfig kept get pods").succeed()
    })
    .unwrap();
    run(&user, "is_refused --kubeconfig revoked");
}
