//! A pipeline with only an API token runs a real cluster, and finds the causes of its own mistakes. Needs root.

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::{deployment, ingress, stateful, web};
use harness::cluster::provisioned::platform::Platform;
use harness::cluster::provisioned::{Person, ZONE};
use harness::cluster::wait;
use serde_json::json;

#[test]
fn a_pipeline_runs_a_cluster_and_finds_the_causes_of_its_mistakes() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("week", &["h1"], bundle.folder()).unwrap();
    *platform.field("broker.backups.every") = json!(0);
    *platform.field("broker.maintenance.check_every") = json!("10s");
    *platform.field("router.tcp") = json!({"pool": "20000-20009"});
    platform.install().unwrap();
    let pipeline = platform.user("acme").unwrap();
    run(
        &pipeline,
        "gatehouse api-token create ci --role admin --cluster shop >ci; gatehouse api-token create dev --role viewer >dev",
    );
    run(
        &pipeline,
        "gatehouse login --token-stdin <ci; gatehouse create shop",
    );
    let id = platform.introduce(&pipeline, "shop").unwrap();
    let app = format!("shop-apps-{id}.{ZONE}");
    platform.site.load_shop(&["h1"]).unwrap();
    pipeline.resolve(&app, platform.router_address()).unwrap();
    let crashing = json!({"containers": [{"name": "main", "image": "gatehouse.test/web:1", "command": ["false"]}]});
    for object in [
        web("shop", 1),
        ingress(&app, "shop"),
        stateful("ledger", "web", "64Mi"),
        stateful("notes", "web", "16Mi"),
        stateful("spool", "web", "16Mi"),
        deployment("worker", 1, crashing, &json!({"port": 80})),
    ] {
        pipeline
            .kubectl_with(&["apply", "-f", "-"], &object)
            .unwrap();
    }
    responds(&pipeline, &app, 200);

    let mut checks = Checks::default();
    checks.run(|| names_without_ssh(&platform, &pipeline));
    checks.run(|| workloads_and_volumes(&pipeline, &app));
    checks.run(|| access_log(&platform, &pipeline, &app));
    checks.run(|| rotation(&platform, &pipeline));
    checks.run(|| the_broker_yields_to_the_router(&platform));
    checks.run(|| audit_log_outlasts_the_journal(&platform));
    platform.run_on_cluster(&id, &["verify"]).unwrap();
    assert_eq!(
        platform.registered(r#""owner":"acme""#).unwrap(),
        ["owners"]
    );
    let delete = pipeline.shell("gatehouse delete shop --yes");
    platform.while_reimaging(|| delete.succeed()).unwrap();
    assert_eq!(platform.registered(&id).unwrap(), [""; 0]);
    a_claim_that_was_created_again(&mut platform, &pipeline, &id);
}

/// The final backup has the first claim, and the cluster is lost after a restore point of the second.
fn a_claim_that_was_created_again(platform: &mut Platform, user: &Person, id: &str) {
    let undelete = |platform: &mut Platform| {
        let script = || user.shell("gatehouse undelete shop; gatehouse use shop");
        let restored = || wait::until_ok("the undelete", || script().succeed());
        platform.while_reimaging(restored).unwrap();
        platform.site.load_shop(&["h1"]).unwrap();
    };
    undelete(platform);
    run(
        user,
        "kubectl delete statefulset ledger; kubectl delete pvc data-ledger-0",
    );
    let ledger = stateful("ledger", "web", "64Mi");
    user.kubectl_with(&["apply", "-f", "-"], &ledger).unwrap();
    wait::until_ok("the new claim", || {
        user.in_pod("ledger-0", "touch /data/later; sync")
    })
    .unwrap();
    run(user, "gatehouse volume backup shop");
    platform
        .fleet(&["delete", id, "--skip-backup", "--yes"])
        .unwrap();
    undelete(platform);
    wait::until_ok("the later data", || {
        user.in_pod("ledger-0", "ls /data/later")
    })
    .unwrap();
}

fn the_broker_yields_to_the_router(platform: &Platform) {
    let property = |name: &str| {
        let value = platform.on_edge(&format!(
            "systemctl show --value --property={name} gatehouse-broker"
        ));
        value.unwrap().trim().to_owned()
    };
    assert_eq!([property("CPUWeight"), property("IOWeight")], ["20", "20"]);
    assert_ne!(property("MemoryMax"), "infinity");
    let score = platform.on_edge(&format!("cat /proc/{}/oom_score_adj", property("MainPID")));
    assert_eq!(score.unwrap().trim(), "500");
}

fn audit_log_outlasts_the_journal(platform: &Platform) {
    let entries = || {
        platform
            .site
            .provision(&["platform", "audit"], 0)
            .unwrap()
            .stdout
    };
    let before = entries();
    for action in ["platform rotate", "PUT /v1/accounts/acme/clusters/shop"] {
        assert!(before.contains(action), "{action}: {before}");
    }
    let erase = "journalctl --rotate && sleep 2 && journalctl --vacuum-time=1s";
    platform.on_edge(erase).unwrap();
    assert_eq!(entries(), before);
}

#[track_caller]
fn run(user: &Person, script: &str) -> String {
    user.shell(script).succeed().unwrap()
}

/// Waits until a script prints all these texts.
#[track_caller]
fn prints(user: &Person, script: &str, texts: &[&str]) -> String {
    wait::until_ok(script, || {
        let output = user.shell(script).succeed()?;
        anyhow::ensure!(
            texts.iter().all(|it| output.contains(it)),
            "{texts:?}: {output}"
        );
        Ok(output)
    })
    .unwrap()
}

#[track_caller]
fn responds(user: &Person, host: &str, status: u16) {
    let has_status = || {
        user.get(&format!("https://{host}/?{status}"))
            .is_ok_and(|it| it.ends_with(&format!(" {status}")))
    };
    wait::until_true(&format!("status {status}"), has_status).unwrap();
}

fn names_without_ssh(platform: &Platform, pipeline: &Person) {
    let master = platform.site.host("h1");
    run(
        pipeline,
        "kubectl create namespace lab; kubectl create rolebinding dev -n lab --clusterrole edit --user gatehouse:token:dev",
    );
    master.succeed(&["systemctl", "stop", "ssh"]).unwrap();
    let as_viewer = pipeline.shell(
        "gatehouse login --token-stdin <dev; gatehouse use shop; kubectl auth whoami; kubectl get pods; \
         kubectl create configmap own -n lab; kubectl create configmap foreign 2>&1 || true; gatehouse login --token-stdin <ci",
    );
    let output = as_viewer.succeed();
    master.succeed(&["systemctl", "start", "ssh"]).unwrap();
    let output = output.unwrap();
    for text in [
        "gatehouse:viewers",
        "configmap/own created",
        r#"User "gatehouse:token:dev" cannot create"#,
    ] {
        assert!(output.contains(text), "{text}: {output}");
    }
    let audited = r#"grep '"name":"own"' /var/log/kubernetes/audit.log | grep '"username":"gatehouse:token:dev"'"#;
    master.succeed(&["sh", "-c", audited]).unwrap();
    // An administrator who deletes the binding is not locked out.
    run(
        pipeline,
        "kubectl delete clusterrolebinding gatehouse:admins; kubectl get secrets",
    );
}

fn workloads_and_volumes(user: &Person, app: &str) {
    let texts = [
        &format!("https://{app}/"),
        "Deployment default/worker has 0 of 1 pods ready",
        "BackOff",
        "default/data-ledger-0",
    ];
    let shown = prints(user, "gatehouse show shop", &texts);
    assert!(!shown.contains("% full"), "{shown}");
    let fill_blocks = "dd if=/dev/urandom of=/data/fill bs=1M conv=fsync || sync";
    let fill_inodes = "cd /data; n=0; while true >f$n; do n=$((n+1)); done; sync";
    for (pod, script) in [
        ("ledger-0", fill_blocks),
        ("notes-0", fill_blocks),
        ("spool-0", fill_inodes),
    ] {
        wait::until_ok(pod, || user.in_pod(pod, script)).unwrap();
    }
    let notices = [
        "the volume of default/data-ledger-0 is",
        "the volume of default/data-notes-0 is",
        "% full",
        "the volume of default/data-spool-0 has used 100 % of its inodes",
    ];
    eprintln!("{}", prints(user, "gatehouse show shop", &notices));
    // The notice's advice.
    run(
        user,
        r#"kubectl patch pvc data-spool-0 -p '{"spec": {"resources": {"requests": {"storage": "144Mi"}}}}'"#,
    );
    wait::until_ok("room for another file", || {
        user.kubectl(&["delete", "pod", "spool-0"])?;
        user.kubectl(&["rollout", "status", "statefulset/spool"])?;
        user.in_pod("spool-0", "touch /data/another")
    })
    .unwrap();
    run(user, "kubectl delete statefulset notes spool");
    run(user, "kubectl delete deployment worker");
}

fn access_log(platform: &Platform, user: &Person, app: &str) {
    let set_port = |port| {
        run(
            user,
            &format!(
                r#"kubectl patch service shop -p '{{"spec": {{"ports": [{{"port": 80, "targetPort": {port}}}]}}}}'"#
            ),
        )
    };
    set_port(8080);
    responds(user, app, 502);
    prints(
        user,
        "gatehouse logs shop --status 5xx",
        &[&format!("502 GET {app}/?502"), "targetPort"],
    );
    set_port(80);

    run(
        user,
        "kubectl expose deployment shop --name=raw --port=80 --type=LoadBalancer",
    );
    let port = user.public_port("raw").unwrap();
    let direct = format!("curl -sf http://{}:{port}/", platform.router_address());
    prints(user, &direct, &["shop-"]);
    prints(
        user,
        "gatehouse show shop",
        &["default/raw", &format!(":{port}")],
    );

    for (parameters, status, explanation) in [
        (
            "apps_allow=203.0.113.0/24",
            403,
            "client-not-allowed: the client's address is not in the allow list",
        ),
        (
            "apps_allow= --set apps_deny=10.0.0.0/8",
            403,
            "client-denied",
        ),
    ] {
        run(user, &format!("gatehouse update shop --set {parameters}"));
        responds(user, app, status);
        prints(user, &format!("{direct} || echo refused"), &["refused"]);
        prints(
            user,
            &format!(
                "curl -s --cacert ca.pem https://{app}/; gatehouse logs shop --host {app} -n 5"
            ),
            &[explanation],
        );
    }
    run(
        user,
        "gatehouse update shop --set apps_deny= --set apps_rate_limit=1",
    );
    let flood = format!(
        "curl -s --cacert ca.pem --parallel 'https://{app}/?[1-100]' >/dev/null; gatehouse logs shop --status 429"
    );
    prints(user, &flood, &["client-rate-limit"]);
    run(user, "gatehouse update shop --set apps_rate_limit=0");
    responds(user, app, 200);

    let follow = format!(
        "gatehouse logs shop -f -n 0 --host {app} >followed & follower=$!; \
         until grep -q /first followed; do curl -s --cacert ca.pem https://{app}/first; sleep 1; done; \
         curl -s --cacert ca.pem 'https://{app}/once/[1-50]'; until grep -q /once/50 followed; do sleep 1; done; kill $follower"
    );
    run(user, &follow);
    assert_eq!(run(user, "grep -c /once/ followed").trim(), "50");

    // The broker's own requests pass the same router, under another tenant.
    let all = run(user, "gatehouse logs shop -n 1000");
    assert!(
        all.contains("/api/v1/") && !all.contains("/v1/accounts/") && !all.contains("command="),
        "{all}"
    );
    let other = platform.user("globex").unwrap();
    let refused = other
        .shell("gatehouse logs shop --account acme")
        .run()
        .unwrap();
    assert!(
        refused.stderr.contains("you have no account named"),
        "{refused:?}"
    );
}

fn rotation(platform: &Platform, user: &Person) {
    const NEW_TOKEN: &str = r#"rm -f .config/gatehouse/tokens.json; gatehouse token shop | sed -n 's/.*"token": "\(.*\)".*/\1/p'"#;
    let master = platform.site.host("h1");
    let api_process = || {
        master
            .succeed(&["systemctl", "show", "--property=MainPID", "kube-apiserver"])
            .unwrap()
    };
    let header = |token: &str| token.split('.').next().unwrap().to_owned();
    let process = api_process();
    let rotate = || {
        let before = run(user, NEW_TOKEN);
        platform
            .site
            .provision(&["platform", "rotate", "backup-key", "--yes"], 0)
            .unwrap();
        wait::until_true("a token of the new key", || {
            let token = run(user, NEW_TOKEN);
            run(user, "kubectl get namespaces");
            header(&token) != header(&before)
        })
        .unwrap();
        before
    };
    let old = rotate();
    let with_old = || {
        user.try_kubectl(&["--token", old.trim(), "get", "namespaces"], "")
            .unwrap()
    };
    assert!(with_old().status.success());
    // A cluster keeps two replaced keys, so the third rotation removes the first one without the wait of ten minutes.
    rotate();
    rotate();
    wait::until_true("the end of the first key", || {
        with_old().stderr.contains("Unauthorized")
    })
    .unwrap();
    assert_eq!(api_process(), process);
}
