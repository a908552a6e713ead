//! An ordered cluster's database survives a broken runtime, a dead worker, and delete with undelete. Its backups are in S3. Needs root.

use std::fs;
use std::thread;
use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::on_demand::{OnDemand, Request, Settings};
use serde_json::{Value, json};

const PLAN: &str = "clustered";
const DAMAGE_CONTAINERD: &str = "systemctl stop containerd
    dd if=/dev/zero of=/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db bs=4k count=2 conv=notrunc
    systemctl start --no-block containerd";

#[test]
fn a_database_survives_a_broken_runtime_a_dead_worker_and_undelete() {
    let bundle = Bundle::current().unwrap();
    let settings = Settings {
        backups: "every: 1d, undelete_within: 1h",
        maintenance: "check_every: 10s, replace_after: 10s",
    };
    let mut service =
        OnDemand::start("data", &["h1", "h2", "h3"], bundle.folder(), settings).unwrap();
    let (_server, s3) = service.site.start_bucket().unwrap();
    edit(
        &mut service,
        "plans.yaml",
        "\ncluster:\n",
        &format!("\ncluster:\n  volume_backups: {{s3: {s3}}}\n"),
    );
    let tenant = service.tenant("acme");
    let name = &service
        .complete(&tenant, &Request::order("shop", PLAN, None))
        .unwrap()
        .cluster()
        .unwrap();
    let first = settle_on(&mut service, name, "worker-2");
    let mut database = Database::install(bind(&mut service, "shop", name)).unwrap();

    until(&mut service, name, |it| {
        it.to_string().contains("default/data-db-0")
    });
    // No backup has these rows. The worker is NotReady for good, but its volume can be read.
    database.writing(|| thread::sleep(Duration::from_secs(2)));
    let broken = service.site.host(&first);
    broken.succeed(&["sh", "-ec", DAMAGE_CONTAINERD]).unwrap();
    let host = settle_on(&mut service, name, "worker-3");
    database.check("a broken runtime").unwrap();

    a_tenant_undoes_a_mistake(&mut service, &mut database);
    assert!(service.site.bytes_in_bucket().unwrap() > 0);

    // The backup has every row, but the tenant allows no rollback.
    update(&mut service, &json!({"back_up_volumes": true}));
    update(&mut service, &json!({"max_data_loss": "0"}));
    service.power_off(&host).unwrap();
    let status = until(&mut service, name, |it| {
        it["nodes"][2]["address"].is_string() && it["activity"].is_null()
    });
    assert!(
        status["notices"]
            .to_string()
            .contains("raise the parameter max_data_loss")
            && status["nodes"][1]["name"] == "worker-3",
        "{status:#}"
    );
    update(&mut service, &json!({"max_data_loss": "1h"}));
    settle_on(&mut service, name, "worker-4");
    database.check("a dead worker").unwrap();
    let instance = tenant
        .send(&Request::fetch("shop"))
        .unwrap()
        .body
        .to_string();
    assert!(
        instance.contains("default/data-db-0 was restored with its data as of")
            && instance.contains("the disk of worker-3 has newer data"),
        "{instance}"
    );

    a_failed_delete_leaves_the_database_running(&mut service, &database);
    database.writing(|| {
        service
            .complete(&tenant, &Request::delete("shop", PLAN))
            .unwrap()
    });
    let undelete = Request::order("again", PLAN, Some(json!({"restore": "shop"})));
    let poll = undelete
        .last_operation(&tenant.send(&undelete).unwrap())
        .unwrap();
    let has_image = |it: &OnDemand| {
        it.site.hosts.iter().any(|it| {
            it.succeed(&["ls", "/var/lib/gatehouse-storage/images"])
                .is_ok()
        })
    };
    service
        .until("the volume's restore", |it| Ok(has_image(it).then_some(())))
        .unwrap();
    service.kill_broker();
    service.start_broker().unwrap();
    service.follow(&tenant, &poll, |_| {}).unwrap();
    settle_on(&mut service, name, "worker-6");
    database.person = bind(&mut service, "again", name);
    database
        .check("delete, and an undelete that was killed")
        .unwrap();

    edit(
        &mut service,
        "broker.yaml",
        "undelete_within: 1h",
        "undelete_within: 0s",
    );
    service
        .complete(&tenant, &Request::delete("again", PLAN))
        .unwrap();
    service
        .until("the purge", |it| {
            Ok(it.backups(name).is_empty().then_some(()))
        })
        .unwrap();
    assert_eq!(service.site.bytes_in_bucket().unwrap(), 0);
}

fn a_tenant_undoes_a_mistake(service: &mut OnDemand, database: &mut Database) {
    let tenant = service.tenant("acme");
    update(service, &json!({"back_up_volumes": true}));
    let listed = tenant
        .send(&Request::fetch("shop/restore_points"))
        .unwrap()
        .body;
    let point = listed["restore_points"].as_array().unwrap().last().unwrap();
    assert_eq!(point["claim"], "default/data-db-0");
    database
        .person
        .in_pod("db-0", "psql -c 'drop table orders'")
        .unwrap();
    update(service, &json!({"back_up_volumes": true}));
    let claims = json!([{"claim": point["claim"], "as": "copy"}, {"claim": point["claim"]}]);
    update(
        service,
        &json!({"restore_volumes": claims, "backup": point["time"]}),
    );
    database.check("a dropped table").unwrap();
    assert!(
        database
            .person
            .kubectl(&["get", "pvc", "copy"])
            .unwrap()
            .contains("Bound")
    );
    database.person.kubectl(&["delete", "pvc", "copy"]).unwrap();

    let unknown = Request::update(
        "shop",
        &json!({"restore_volumes": [{"claim": "default/other"}]}),
    );
    let error = service
        .complete(&tenant, &unknown)
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("no restore point of default/other"),
        "{error}"
    );
    let foreign = service
        .tenant("globex")
        .send(&Request::fetch("shop/restore_points"))
        .unwrap();
    assert_eq!(foreign.status, 404);
}

fn a_failed_delete_leaves_the_database_running(service: &mut OnDemand, database: &Database) {
    let (old, new) = (
        "backups: {",
        "operations: {attempts: 1}\nbackups: {total_quota: 1MiB, ",
    );
    let started = || {
        database
            .person
            .in_pod("db-0", "psql -Atc 'select pg_postmaster_start_time()'")
            .unwrap()
    };
    let (before, tenant) = (started(), service.tenant("acme"));
    edit(service, "broker.yaml", old, new);
    assert!(
        service
            .complete(&tenant, &Request::delete("shop", PLAN))
            .is_err()
    );
    assert_eq!(started(), before);
    edit(service, "broker.yaml", new, old);
}

fn update(service: &mut OnDemand, parameters: &Value) {
    service
        .complete(
            &service.tenant("acme"),
            &Request::update("shop", parameters),
        )
        .unwrap();
}

pub(crate) fn edit(service: &mut OnDemand, file: &str, old: &str, new: &str) {
    service.kill_broker();
    let text = fs::read_to_string(service.site.home.join(file)).unwrap();
    service.site.write(file, &text.replace(old, new)).unwrap();
    service.start_broker().unwrap();
}

pub(crate) fn bind(service: &mut OnDemand, instance: &str, cluster: &str) -> Person {
    let (tenant, binding) = (
        service.tenant("acme"),
        format!("{instance}/service_bindings/admin"),
    );
    service
        .complete(&tenant, &Request::bind(&binding, PLAN))
        .unwrap();
    service
        .holder(
            instance,
            &tenant.send(&Request::fetch(&binding)).unwrap(),
            &[cluster],
        )
        .unwrap()
}

/// Waits until the cluster is healthy with only this worker, gives it the image, and returns its host.
fn settle_on(service: &mut OnDemand, cluster: &str, worker: &str) -> String {
    let status = until(service, cluster, |it| {
        it["health"] == "healthy"
            && it["activity"].is_null()
            && it["hosts"] == 2
            && it["nodes"][1]["name"] == worker
    });
    let host = status["nodes"][1]["id"].as_str().unwrap();
    service.site.load_postgres(&[host]).unwrap();
    host.to_owned()
}

/// Waits for a condition on the output of `fleet status`.
fn until(service: &mut OnDemand, cluster: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    let reached = service.until("the cluster", |it| {
        thread::sleep(Duration::from_secs(1));
        let output = it
            .site
            .provisioner(&[
                "fleet",
                "--config",
                "broker.yaml",
                "status",
                cluster,
                "--json",
            ])?
            .run()?;
        status = serde_json::from_str(&output.stdout)?;
        Ok(holds(&status).then_some(()))
    });
    assert!(reached.is_ok(), "{reached:?}: {status:#}");
    status
}
