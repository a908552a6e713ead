//! An ordered cluster's database survives a broken runtime, a dead worker, and delete with undelete. Its backups are in S3. Needs root.

use std::thread;
use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request};
use serde_json::{Value, json};

const DAMAGE_CONTAINERD: &str = "systemctl stop containerd
    dd if=/dev/zero of=/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db bs=4k count=2 conv=notrunc
    systemctl start --no-block containerd";

#[test]
fn a_database_survives_a_broken_runtime_a_dead_worker_and_undelete() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("data", &["h1", "h2", "h3"], bundle.folder()).unwrap();
    let (_server, s3) = platform.site.start_bucket().unwrap();
    *platform.field("catalog.cluster.volume_backups.s3") = s3;
    *platform.field("broker.backups") = json!({"every": "1d", "undelete_within": "1h"});
    *platform.field("broker.maintenance") = json!({"check_every": "10s", "replace_after": "10s"});
    platform.install().unwrap();
    let tenant = platform.tenant("acme");
    let name = &platform
        .complete(&tenant, &Request::order("shop", CLUSTERED, None))
        .unwrap()
        .cluster()
        .unwrap();
    let first = settle_on(&mut platform, name, "worker-2");
    let mut database = Database::install(platform.bind(&tenant, "shop", "admin").unwrap()).unwrap();

    let knows_claim = |status: &Value| status.to_string().contains("default/data-db-0");
    platform.wait_for_cluster(name, knows_claim).unwrap();
    // No backup has these rows. The worker is NotReady for good, but its volume can be read.
    database.writing(|| thread::sleep(Duration::from_secs(2)));
    let broken = platform.site.host(&first);
    broken.succeed(&["sh", "-ec", DAMAGE_CONTAINERD]).unwrap();
    let host = settle_on(&mut platform, name, "worker-3");
    database.check("a broken runtime").unwrap();

    a_tenant_undoes_a_mistake(&mut platform, &mut database);
    assert!(platform.site.bytes_in_bucket().unwrap() > 0);

    // The backup has every row, but the broker cannot know that.
    update(&mut platform, &json!({"back_up_volumes": true}));
    platform.power_off(&host).unwrap();
    let status = platform
        .wait_for_cluster(name, |it| {
            it["nodes"][2]["address"].is_string() && it["activity"].is_null()
        })
        .unwrap();
    assert!(
        status["notices"]
            .to_string()
            .contains("--set accept_data_loss=default/data-db-0")
            && status["nodes"][1]["name"] == "worker-3",
        "{status:#}"
    );
    set_max_data_loss(&platform, "1h");
    settle_on(&mut platform, name, "worker-4");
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

    a_failed_delete_leaves_the_database_running(&mut platform, &database);
    database.writing(|| {
        platform
            .complete(&tenant, &Request::delete("shop", CLUSTERED))
            .unwrap()
    });
    let undelete = Request::order("again", CLUSTERED, Some(json!({"restore": "shop"})));
    let poll = undelete
        .last_operation(&tenant.send(&undelete).unwrap())
        .unwrap();
    let has_image = |it: &Platform| {
        it.site.hosts.iter().any(|it| {
            it.succeed(&["ls", "/var/lib/gatehouse-storage/images"])
                .is_ok()
        })
    };
    platform
        .until("the volume's restore", |it| Ok(has_image(it).then_some(())))
        .unwrap();
    platform.kill_broker().unwrap();
    platform.start_broker().unwrap();
    platform.follow(&tenant, &poll).unwrap();
    settle_on(&mut platform, name, "worker-6");
    database.person = platform.bind(&tenant, "again", "second").unwrap();
    database
        .check("delete, and an undelete that was killed")
        .unwrap();
    platform.run_on_cluster(name, &["verify"]).unwrap();

    platform
        .set("broker.backups.undelete_within", "0s")
        .unwrap();
    platform.wait_for_broker().unwrap();
    platform
        .complete(&tenant, &Request::delete("again", CLUSTERED))
        .unwrap();
    platform
        .until("the purge", |it| {
            Ok(it.backups(name)?.is_empty().then_some(()))
        })
        .unwrap();
    assert_eq!(platform.site.bytes_in_bucket().unwrap(), 0);
}

fn a_tenant_undoes_a_mistake(platform: &mut Platform, database: &mut Database) {
    let tenant = platform.tenant("acme");
    update(platform, &json!({"back_up_volumes": true}));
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
    update(platform, &json!({"back_up_volumes": true}));
    let claims = json!([{"claim": point["claim"], "as": "copy"}, {"claim": point["claim"]}]);
    update(
        platform,
        &json!({"restore_volumes": claims, "backup": point["time"]}),
    );
    database.check("a dropped table").unwrap();
    // The claim is created before its volume, so Kubernetes may bind it only at its next resynchronization.
    let wait = "wait --for=jsonpath={.status.phase}=Bound --timeout=2m pvc/copy";
    crate::kubectl(&database.person, wait).unwrap();
    let again = Request::update(
        "shop",
        &json!({"restore_volumes": [claims[0]], "backup": point["time"]}),
    );
    let error = platform.complete(&tenant, &again).map(drop).unwrap_err();
    assert!(
        error.to_string().contains("exists from an earlier restore"),
        "{error}"
    );
    database.person.kubectl(&["delete", "pvc", "copy"]).unwrap();

    let unknown = Request::update(
        "shop",
        &json!({"restore_volumes": [{"claim": "default/other"}]}),
    );
    let error = platform
        .complete(&tenant, &unknown)
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("no restore point of default/other"),
        "{error}"
    );
    let foreign = platform
        .tenant("globex")
        .send(&Request::fetch("shop/restore_points"))
        .unwrap();
    assert_eq!(foreign.status, 404);
}

fn a_failed_delete_leaves_the_database_running(platform: &mut Platform, database: &Database) {
    let started = || {
        database
            .person
            .in_pod("db-0", "psql -Atc 'select pg_postmaster_start_time()'")
            .unwrap()
    };
    let (before, tenant) = (started(), platform.tenant("acme"));
    let settings = platform.field("broker").clone();
    *platform.field("broker.operations.attempts") = json!(1);
    platform.set("broker.backups.total_quota", "1MiB").unwrap();
    platform.wait_for_broker().unwrap();
    assert!(
        platform
            .complete(&tenant, &Request::delete("shop", CLUSTERED))
            .is_err()
    );
    assert_eq!(started(), before);
    platform.set("broker", settings).unwrap();
    platform.wait_for_broker().unwrap();
}

fn update(platform: &mut Platform, parameters: &Value) {
    platform
        .complete(
            &platform.tenant("acme"),
            &Request::update("shop", parameters),
        )
        .unwrap();
}

/// This changes no host, so the broker starts no operation.
fn set_max_data_loss(platform: &Platform, limit: &str) {
    let request = Request::update("shop", &json!({"max_data_loss": limit}));
    let response = platform.tenant("acme").send(&request).unwrap();
    response.with_status(200).unwrap();
}

/// Waits until the cluster is healthy with only this worker, gives it the image, and returns its host.
fn settle_on(platform: &mut Platform, cluster: &str, worker: &str) -> String {
    let status = platform
        .wait_for_cluster(cluster, |it| {
            it["health"] == "healthy"
                && it["activity"].is_null()
                && it["hosts"] == 2
                && it["nodes"][1]["name"] == worker
        })
        .unwrap();
    let host = status["nodes"][1]["id"].as_str().unwrap();
    platform.site.load_postgres(&[host]).unwrap();
    host.to_owned()
}
