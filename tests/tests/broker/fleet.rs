//! `provisioner fleet` and the metrics, against simulated clusters.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use harness::broker::{Broker, Verb};
use harness::tool::{Output, Tool};
use harness::{program, wait};
use serde_json::{Value, json};

fn start() -> Broker {
    Broker::start(json!({
        "maintenance": {"check_every": "200ms"},
        "backups": {"every": "24h"},
    }))
}

fn fleet(broker: &Broker, arguments: &[&str]) -> Output {
    let provisioner = program::binary("provisioner").unwrap();
    let tool = Tool::new(provisioner.to_str().unwrap()).args(["fleet", "--config"]);
    tool.args([broker.file()]).args(arguments).run().unwrap()
}

/// Runs a command that must exit with `code` and print all of `expected`.
#[track_caller]
fn expect(broker: &Broker, arguments: &[&str], code: i32, expected: &[&str]) -> String {
    let output = fleet(broker, arguments);
    let text = output.stdout + &output.stderr;
    assert_eq!(output.status.code(), Some(code), "{text}");
    for part in expected {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
    text
}

/// Waits until the JSON of `status` meets a condition.
#[track_caller]
fn until(broker: &Broker, cluster: Option<&str>, condition: impl Fn(&Value) -> bool) -> Value {
    let arguments: Vec<&str> = ["status", "--json"].into_iter().chain(cluster).collect();
    let mut last = Value::Null;
    let waited = wait::until_true("the status", || {
        last = serde_json::from_str(&fleet(broker, &arguments).stdout).unwrap();
        condition(&last)
    });
    assert!(waited.is_ok(), "{last:#}");
    last
}

/// Waits until this many clusters are healthy, and each has a backup.
fn settle(broker: &Broker, healthy: usize) {
    until(broker, None, |it| {
        let mut clusters = it["clusters"].as_array().unwrap().iter();
        it["totals"]["states"]["healthy"] == healthy
            && clusters.all(|it| it["last_backup"].is_u64() && it["activity"].is_null())
    });
}

fn get(broker: &Broker, path: &str) -> String {
    let url = format!("http://{}{path}", broker.admin());
    Tool::new("curl")
        .args(["--silent", &url])
        .succeed()
        .unwrap()
}

#[track_caller]
fn until_metric(broker: &Broker, sample: &str) {
    let (line, mut last) = (format!("\ngatehouse_broker_{sample}\n"), String::new());
    let waited = wait::until_true(sample, || {
        last = get(broker, "/metrics");
        last.contains(&line)
    });
    assert!(waited.is_ok(), "no {sample} in:\n{last}");
}

/// A daily window of three hours that starts in this many hours, rounded down.
fn window(hours: u64) -> Value {
    let start = daemon::timestamp::unix_seconds(SystemTime::now()) / 3600 + hours;
    let window = format!("{:02}:00-{:02}:00", start % 24, (start + 3) % 24);
    json!({"parameters": {"maintenance_window": window}})
}

#[test]
fn list_and_status_show_the_clusters_and_what_needs_attention() {
    let broker = start();
    expect(&broker, &["list"], 0, &["No clusters."]);
    let shop = broker
        .client()
        .as_tenant("acme")
        .create("shop", "clustered");
    let blog = broker.client().as_tenant("globex").create("blog", "single");
    settle(&broker, 2);
    let listed = expect(
        &broker,
        &["list"],
        0,
        &[&shop, &blog, "backup in 15 minutes"],
    );
    assert_eq!(listed.lines().count(), 3);
    let listed = fleet(&broker, &["list", "--tenant", "acme", "--json"]).stdout;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed.as_array().unwrap().len(), 1);
    let fields = ["name", "instance_id", "plan", "hosts", "health"].map(|it| &listed[0][it]);
    assert_eq!(
        json!(fields),
        json!([shop, "shop", "clustered", 3, "healthy"])
    );
    let totals = "2 clusters of 2 tenants on 4 hosts; none needs attention";
    expect(&broker, &["status"], 0, &[totals]);
    let details = until(&broker, Some("shop"), |it| it["name"] == shop);
    let backup = details["backups"][0]["path"].as_str().unwrap();
    assert!(fs::exists(backup).unwrap());
    expect(&broker, &["status", &shop], 0, &["worker-3", backup]);
    expect(&broker, &["status", "nothing"], 1, &["no cluster named"]);

    let problems = vec!["the Ingress \x1b[2Jshop\nis rejected".to_owned()];
    broker.world.state().cluster(&shop).problems = problems;
    until(&broker, Some(&shop), |it| it["health"] == "unhealthy");
    let (brief, full) = (r"\u001b[2Jshop\nis rejected", "shop\n  | is rejected");
    expect(&broker, &["status"], 1, &["1 needs attention", brief]);
    expect(
        &broker,
        &["status", &shop],
        1,
        &[": unhealthy, needs attention", full],
    );
    expect(&broker, &["status", &blog], 0, &[": healthy\n"]);
}

#[test]
fn a_fleet_upgrade_starts_with_one_cluster_and_waits_for_windows() {
    let broker = start();
    let api = broker.client();
    let first = api.create("first", "single");
    let [second, third, late] = ["second", "third", "late"].map(|it| api.create(it, "clustered"));
    assert_eq!(api.update("late", window(12)).status, 200);
    settle(&broker, 4);
    broker.offer(&["1.32.0", "1.33.0"]);
    expect(&broker, &["status"], 0, &["1.33.0 (4 outdated)"]);

    let held = [&first, &second, &third].map(|it| broker.world.block(Verb::Apply, it));
    let [first_held, second_held, third_held] = held;
    let closed = format!("outside its maintenance window: {late} (opens ");
    let command = ["upgrade", "--parallel", "2"];
    expect(&broker, &command, 0, &["to 1.33.0 is running", &closed]);
    first_held.wait_for_hit();
    let started = until(&broker, None, |it| {
        it["upgrade"]["upgrading"] == json!([first])
    });
    // A repeat joins the running upgrade.
    expect(
        &broker,
        &command,
        0,
        &[&format!("upgrading {first}, 3 waiting")],
    );
    drop(first_held);
    second_held.wait_for_hit();
    third_held.wait_for_hit();
    drop((second_held, third_held));
    let waiting = until(&broker, None, |it| it["upgrade"]["upgraded"] == 3);
    assert_eq!(waiting["upgrade"]["id"], started["upgrade"]["id"]);
    expect(
        &broker,
        &["status"],
        0,
        &["running: 3 upgraded, 1 waiting", &closed],
    );
    assert_eq!(broker.world.state().count(Verb::Apply, &late), 1);

    expect(&broker, &["upgrade", "--cancel"], 0, &["is cancelled"]);
    expect(
        &broker,
        &["upgrade", "--cancel"],
        1,
        &["no fleet upgrade is running"],
    );
    assert_eq!(broker.client().update("late", window(23)).status, 200);
    expect(&broker, &["upgrade", "--wait"], 0, &["is done: 1 upgraded"]);
    until_metric(&broker, "clusters_outdated 0");
}

#[test]
fn maintenance_waits_for_windows_stops_at_a_failure_and_repeats_no_cluster() {
    let broker = start();
    let api = broker.client();
    let first = api.create("first", "single");
    let [broken, late] = ["broken", "late"].map(|it| api.create(it, "clustered"));
    assert_eq!(api.update("late", window(12)).status, 200);
    settle(&broker, 3);
    let counts =
        || [&first, &broken, &late].map(|it| broker.world.state().count(Verb::Maintain, it));

    let fault = broker.world.fail(Verb::Maintain, &broken, "step");
    expect(
        &broker,
        &["maintain", "--wait"],
        1,
        &["is stopped: 1 patched"],
    );
    expect(&broker, &["status"], 1, &["maintenance of hosts failed"]);
    drop(fault);
    expect(
        &broker,
        &["maintain"],
        0,
        &["outside its maintenance window"],
    );
    until(&broker, None, |it| it["maintenance"]["upgraded"] == 1);
    assert_eq!(counts(), [1, 2, 0]);

    assert_eq!(api.update("late", window(23)).status, 200);
    until(&broker, None, |it| it["maintenance"]["state"] == "done");
    expect(&broker, &["maintain", "--wait"], 0, &["is done: 3 patched"]);
    assert_eq!(counts(), [2, 3, 2]);
}

#[test]
fn a_fleet_upgrade_stops_at_the_first_failure_and_continues_without_that_cluster() {
    let broker = start();
    let broken = broker.client().create("broken", "single");
    let other = broker.client().create("other", "clustered");
    settle(&broker, 2);
    broker.offer(&["1.32.0", "1.33.0"]);
    let fault = broker.world.fail(Verb::Apply, &broken, "step");
    let advice = format!("provisioner fleet upgrade --skip {broken}");
    expect(&broker, &["upgrade", "--wait"], 1, &["is stopped", &advice]);
    until_metric(&broker, r#"fleet_upgrade_state{state="stopped"} 1"#);
    expect(&broker, &["status", &broken], 1, &["upgrade failed"]);
    assert_eq!(broker.world.state().count(Verb::Apply, &other), 1);

    expect(
        &broker,
        &["upgrade", "--skip", "typo"],
        1,
        &["no cluster named"],
    );
    let held = broker.world.block(Verb::Apply, &other);
    expect(&broker, &["upgrade", "--skip", "broken"], 0, &["1 skipped"]);
    expect(
        &broker,
        &["upgrade", "--wait"],
        1,
        &[&format!("skips {broken}")],
    );
    drop(held);
    let done = until(&broker, None, |it| it["upgrade"]["state"] == "done");
    assert_eq!(done["upgrade"]["skipped"], json!([broken]));
    until(&broker, Some(&other), |it| it["kubernetes"] == "1.33.0");

    drop(fault);
    expect(&broker, &["upgrade", "--wait"], 0, &["is done: 1 upgraded"]);
    expect(&broker, &["status"], 0, &["(0 outdated)"]);
}

#[test]
fn a_cluster_whose_final_backup_fails_is_deleted_without_it_and_undeleted_from_an_earlier_one() {
    let broker = start();
    let api = broker.client();
    let name = api.create("shop", "single");
    settle(&broker, 1);
    expect(&broker, &["undelete", &name], 1, &["it is not deleted"]);
    let fault = broker.world.fail(Verb::Backup, &name, "step");
    api.deprovision("shop");
    assert_eq!(api.wait("shop")["state"], "failed");
    let failed = until(&broker, Some(&name), |it| {
        it["operations"][0]["state"] == "failed"
    });
    let error = failed["operations"][0]["error"].as_str().unwrap();
    expect(&broker, &["status", &name], 1, &[error, "--skip-backup"]);
    expect(&broker, &["list"], 0, &["delete failed"]);

    expect(&broker, &["delete", &name, "--yes"], 2, &["--skip-backup"]);
    expect(
        &broker,
        &["delete", &name, "--skip-backup"],
        1,
        &["use --yes"],
    );
    broker.world.state().allows_data_loss = true;
    let delete = ["delete", &name, "--skip-backup", "--yes"];
    expect(&broker, &delete, 0, &["Deleting"]);
    until(&broker, Some(&name), |it| it["phase"] == "deleted");
    assert!(broker.world.state().hosts.is_empty());
    expect(&broker, &delete, 0, &["already deleted"]);
    expect(&broker, &["list"], 0, &["deleted", "purge in 7 days"]);

    drop(fault);
    expect(&broker, &["undelete", "shop"], 0, &["Restoring", &name]);
    settle(&broker, 1);
    assert_eq!(broker.world.state().count(Verb::Restore, &name), 1);
    assert_eq!(api.fetch("shop").status, 200);
}

#[test]
fn metrics_follow_orders_and_health() {
    let broker = Broker::start(json!({
        "maintenance": {"check_every": "200ms"},
        "operations": {"orders": 1},
    }));
    until_metric(&broker, "store_connected 1");
    assert_eq!(get(&broker, "/healthz"), "ok\n");
    let (api, held) = (broker.client(), broker.world.block(Verb::Apply, ""));
    let api = api.as_tenant(r#"a"}\"#);
    for id in ["one", "two"] {
        assert_eq!(api.provision(id, "single", json!({})).status, 202);
    }
    held.wait_for_hit();
    for sample in [
        r#"clusters{state="creating"} 2"#,
        r#"tasks_running{lane="orders"} 1"#,
        r#"tasks_queued{lane="orders"} 1"#,
        r#"api_responses_total{code="202"} 2"#,
        "hosts 1",
    ] {
        until_metric(&broker, sample);
    }
    expect(
        &broker,
        &["list"],
        0,
        &["Creating the cluster", "Waiting to create"],
    );
    drop(held);
    until_metric(&broker, r#"tasks_total{task="order",result="succeeded"} 2"#);
    until_metric(&broker, r#"clusters{state="healthy"} 2"#);

    let one = until(&broker, Some("one"), |_| true);
    let name = one["name"].as_str().unwrap();
    let healthy = format!(r#"cluster_healthy{{cluster="{name}",tenant="a\"}}\\"}}"#);
    until_metric(&broker, &format!("{healthy} 1"));
    broker.world.state().cluster(name).problems = vec!["no DNS".to_owned()];
    until_metric(&broker, &format!("{healthy} 0"));
    until_metric(&broker, "clusters_needing_attention 1");
}

#[test]
fn the_socket_is_private_and_a_killed_brokers_is_replaced() {
    let broker = start();
    let state = broker.directory().join("state");
    let socket = state.join("broker.sock");
    expect(&broker, &["list"], 0, &["No clusters."]);
    let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(&state), mode(&socket)], [0o700, 0o600]);
    broker.kill();
    assert!(socket.exists());
    expect(&broker, &["list"], 1, &["no broker is listening on"]);
    broker.run();
    expect(&broker, &["list"], 0, &["No clusters."]);
}
