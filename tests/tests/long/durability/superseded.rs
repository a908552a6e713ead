//! A tenant accepts a restore in place of a worker that then returns, and an operator deletes a cluster that has lost its master.

use anyhow::{Result, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::platform::Platform;
use serde_json::json;

use super::{CLAIM, SHOP, Shop, advised, host_of, members};

#[test]
fn rows_that_a_restore_or_a_forced_delete_has_passed_over_can_be_had() {
    let bundle = Bundle::current().unwrap();
    let pool = ["h1", "h2", "h3", "h4"];
    let mut platform = Platform::boot("superseded", &pool, bundle.folder()).unwrap();
    *platform.field("broker.backups.volumes_every") = json!("1m");
    *platform.field("broker.maintenance") = json!({"check_every": "20s", "replace_after": "20s"});
    let mut shop = Shop::order(platform).unwrap();
    let retained = retain_a_volume(&shop).unwrap();
    shop.until("the broker knows the claim", |it| {
        it.to_string().contains(CLAIM)
    })
    .unwrap();
    shop.gatehouse("volume backup shop").unwrap();
    a_replaced_worker_returns(&mut shop, &retained).unwrap();
    a_cluster_without_a_master_is_deleted(&mut shop).unwrap();
}

/// Leaves a Released volume beside the database's, and returns its name.
fn retain_a_volume(shop: &Shop) -> Result<String> {
    let owner = &shop.database.person;
    owner.kubectl_with(&["apply", "-f", "-"], &stateful("old", "postgres", "400Mi"))?;
    owner.in_pod("old-0", "true")?;
    let volume = owner.kubectl(&["get", "pvc/data-old-0", "-o=jsonpath={.spec.volumeName}"])?;
    let retain = r#"{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}"#;
    owner.kubectl(&["patch", "pv", &volume, "-p", retain])?;
    owner.kubectl(&["delete", "statefulset/old", "pvc/data-old-0"])?;
    Ok(volume)
}

fn a_replaced_worker_returns(shop: &mut Shop, retained: &str) -> Result<()> {
    shop.visitor.wait_for_rows()?;
    let name = host_of(&shop.platform.cluster_status(SHOP)?, "worker-2")?;
    let worker = shop.platform.site.host(&name).host().clone();
    shop.platform.site.fleet.network.unplug(&worker)?;
    let status = shop.until("a spare has joined", |it| {
        members(it).contains(&"worker-3") && it["activity"].is_null()
    })?;
    let before = shop.visitor.acknowledged();
    shop.platform
        .site
        .load_postgres(&[&host_of(&status, "worker-3")?])?;
    shop.gatehouse(&advised(
        &status.to_string(),
        "gatehouse",
        "accept_data_loss",
    )?)?;
    let status = shop.settle_on(&["master-1", "worker-3"])?;
    let kept = "the disk of worker-2 has newer data of default/data-db-0";
    ensure!(status.to_string().contains(kept), "{status:#}");
    shop.visitor.wait_for_rows()?;

    shop.platform.site.fleet.network.plug(&worker)?;
    let status = shop.until("the worker is backed up and released", |it| {
        it.to_string().contains("--as recovered") && host_of(it, "worker-2").is_err()
    })?;
    let restore = advised(&status.to_string(), "gatehouse", "--as recovered")?;
    let restore = restore.replace(retained, CLAIM);
    shop.gatehouse(&restore.replace("--as recovered", "--as data-copy-0"))?;
    let listed = shop.gatehouse(&format!("volume list shop {CLAIM} --json"))?;
    // A restore of the database in place must not take the other volume along.
    ensure!(
        listed.contains("worker-2-") && !listed.contains(retained),
        "{listed}"
    );
    shop.gatehouse(&restore.replace(CLAIM, retained))?;
    let owner = &shop.database.person;
    owner.kubectl(&["delete", "pvc/recovered"])?;
    owner.kubectl_with(
        &["apply", "-f", "-"],
        &stateful("copy", "postgres", "400Mi"),
    )?;
    let lost = &before - &shop.rows_in("copy-0")?;
    ensure!(
        lost.is_empty(),
        "the restore point lacks {} rows",
        lost.len()
    );
    owner.kubectl(&["delete", "statefulset/copy", "pvc/data-copy-0"])?;
    // The tenant has accepted that the database in service lacks some of them.
    shop.visitor
        .acknowledged
        .lock()
        .unwrap()
        .retain(|it| !before.contains(it));
    Ok(())
}

/// The operator takes the other way that the status offers.
fn a_cluster_without_a_master_is_deleted(shop: &mut Shop) -> Result<()> {
    let host = host_of(&shop.platform.cluster_status(SHOP)?, "master-1")?;
    shop.platform.power_off(&host)?;
    let status = shop.until("the status gives advice", |it| {
        it.to_string().contains("--skip-backup")
    })?;
    shop.visitor.wait_for_rows()?;
    for (word, option, phase) in [
        ("--skip-backup", " --yes", "deleted"),
        ("undelete", "", "running"),
    ] {
        let command = advised(&status.to_string(), "provisioner fleet", word)? + option;
        shop.platform.fleet(&Vec::from_iter(command.split(' ')))?;
        shop.until(&format!("the cluster is {phase}"), |it| {
            it["phase"] == phase
        })?;
        // The pool needs the hosts back.
        shop.platform
            .until("free hosts", |it| Ok(it.leased(SHOP).ok()))?;
    }
    // No API could tell whether the worker had host paths.
    shop.until("the old worker is kept", |it| {
        it.to_string().contains("worker-3 is kept")
    })?;
    shop.platform
        .fleet(&["replace", SHOP, "worker-3", "--accept-data-loss"])?;
    let status = shop.settle_on(&["master-4", "worker-5"])?;
    shop.platform
        .site
        .load_postgres(&[&host_of(&status, "worker-5")?])?;
    shop.database.person = shop
        .platform
        .bind(&shop.platform.tenant("acme"), SHOP, "second")?;
    let acknowledged = shop.visitor.acknowledged();
    let lost = &acknowledged - &shop.rows_in("db-0")?;
    ensure!(
        lost.is_empty(),
        "the delete lost {} of {} rows",
        lost.len(),
        acknowledged.len()
    );
    Ok(())
}
