//! An ordered cluster's database survives a replacement, a dead worker, and delete with undelete. Its backups are in S3. Needs root.

use std::fs;
use std::thread;
use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Person;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::on_demand::{OnDemand, Request, Settings};
use serde_json::{Value, json};

use crate::provision;

const PLAN: &str = "clustered";

#[test]
fn a_database_survives_a_replacement_a_dead_worker_and_undelete() {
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
    settle_on(&mut service, name, "worker-2");
    let mut database = Database::install(bind(&mut service, "shop", name)).unwrap();

    until(&mut service, name, |it| {
        it.to_string().contains("default/data-db-0")
    });
    let host = database.writing(|| {
        provision(
            &service.site,
            &format!("fleet --config broker.yaml replace {name} worker-2"),
            0,
        );
        settle_on(&mut service, name, "worker-3")
    });
    database.check("a planned replacement").unwrap();

    // Without a backup of its volume, a dead worker is held. So the next backup comes first.
    let before = service.backups(name);
    edit(&mut service, "broker.yaml", "every: 1d", "every: 1m");
    service
        .until("a backup", |it| {
            Ok((it.backups(name) != before).then_some(()))
        })
        .unwrap();
    assert!(service.site.packs_in_bucket().unwrap() > 0);
    service.power_off(&host).unwrap();
    settle_on(&mut service, name, "worker-4");
    database.check("a dead worker").unwrap();
    let instance = tenant
        .send(&Request::fetch("shop"))
        .unwrap()
        .body
        .to_string();
    assert!(
        instance.contains("default/data-db-0 was restored with its data as of"),
        "{instance}"
    );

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
    assert_eq!(service.site.packs_in_bucket().unwrap(), 0);
}

pub(crate) fn edit(service: &mut OnDemand, file: &str, old: &str, new: &str) {
    service.kill_broker();
    let text = fs::read_to_string(service.site.home.join(file)).unwrap();
    service.site.write(file, &text.replace(old, new)).unwrap();
    service.start_broker().unwrap();
}

fn bind(service: &mut OnDemand, instance: &str, cluster: &str) -> Person {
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
