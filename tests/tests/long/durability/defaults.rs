//! With the broker's default settings, the leader's disk fills up, the only master is lost, a worker is cut off and returns, and the
//! cluster is scaled down. Nobody accepts a loss.

use anyhow::{Context as _, Result, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::Site;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::platform::{Platform, Request};
use harness::cluster::wait;
use serde_json::{Value, json};

use super::{CLAIM, SHOP, Shop, host_of, members};

const EDGE: [&str; 3] = ["edge-1", "edge-2", "edge-3"];
/// A released host is quarantined.
const POOL: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];

/// Gives the backups a small disk of their own, which has room for another file beside them.
const MOUNT_BACKUP_DISK: &str = "mkdir -p /mnt/disk /var/lib/gatehouse/backups
    mount -t tmpfs -o size=1800m tmpfs /mnt/disk
    mkdir /mnt/disk/backups && mount --bind /mnt/disk/backups /var/lib/gatehouse/backups";

#[test]
fn no_acknowledged_row_is_lost_with_the_default_settings() {
    let mut shop = start().unwrap();
    shop.until("the broker knows the claim", |it| {
        it.to_string().contains(CLAIM)
    })
    .unwrap();
    shop.gatehouse("volume backup shop").unwrap();
    the_leaders_disk_fills_up(&shop).unwrap();
    the_only_master_is_lost(&mut shop).unwrap();
    a_worker_is_cut_off(&mut shop).unwrap();
    the_cluster_is_scaled_down(&mut shop).unwrap();
    shop.database.check("everything").unwrap();
}

fn start() -> Result<Shop> {
    let bundle = Bundle::current()?;
    let site = Site::start("defaults", &[&EDGE[..], &POOL].concat(), bundle.folder())?;
    let mut platform = Platform::describe(site, &EDGE, &POOL)?;
    platform.field("catalog.plans")[1]["workers"] = json!(1);
    for host in platform.edge() {
        host.succeed(&["sh", "-ec", MOUNT_BACKUP_DISK])?;
    }
    Shop::order(platform)
}

fn the_leaders_disk_fills_up(shop: &Shop) -> Result<()> {
    let leader = || {
        let arguments = ["platform", "status", "--json"];
        let output = shop.platform.site.provisioner(&arguments)?.run()?;
        let status: Value = serde_json::from_str(&output.stdout)?;
        anyhow::Ok(
            status["broker"]
                .as_str()
                .context("no broker leads")?
                .to_owned(),
        )
    };
    let full = wait::until_ok("a leader", leader)?;
    let fill = "cat /dev/zero >/mnt/disk/filler; test $(stat -f -c %a /mnt/disk) = 0";
    shop.platform
        .site
        .host(&full)
        .succeed(&["sh", "-c", fill])?;
    shop.gatehouse("volume backup shop --name after-the-full-disk")?;
    ensure!(
        wait::until_ok("a leader", leader)? != full,
        "{full} still leads"
    );
    shop.check_rows("the leader's full disk")
}

fn the_only_master_is_lost(shop: &mut Shop) -> Result<()> {
    let started = "psql -Atc 'select pg_postmaster_start_time()'";
    let before = shop.database.person.in_pod("db-0", started)?;
    let host = host_of(&shop.platform.cluster_status(SHOP)?, "master-1")?;
    shop.platform.power_off(&host)?;
    shop.gatehouse("volume backup shop --name without-a-master")?;
    shop.visitor.wait_for_rows()?;
    // The status advises this only after `replace_after`.
    shop.until("the master is down", |it| it["health"] != "healthy")?;
    shop.platform
        .fleet(&["replace", SHOP, "master-1", "--disk-lost"])?;
    shop.settle_on(&["worker-2", "master-3"])?;
    // The binding is older than the new master.
    let after = shop.database.person.in_pod("db-0", started)?;
    ensure!(after == before, "the database has restarted");
    shop.check_rows("the loss of the master")
}

/// For longer than `replace_after`. No restore point has its newest rows.
fn a_worker_is_cut_off(shop: &mut Shop) -> Result<()> {
    shop.visitor.wait_for_rows()?;
    let name = host_of(&shop.platform.cluster_status(SHOP)?, "worker-2")?;
    let worker = shop.platform.site.host(&name).host().clone();
    shop.platform.site.fleet.network.unplug(&worker)?;
    shop.until("the worker is down", |it| it["health"] != "healthy")?;
    shop.until("a spare is acquired", |it| {
        members(it).contains(&"worker-4")
    })?;
    shop.until("it has joined", |it| it["activity"].is_null())?;
    let shown = shop.gatehouse("show shop")?;
    for text in [
        "default/db-0",
        "would lose the writes since",
        "accept_data_loss=default/data-db-0",
    ] {
        ensure!(shown.contains(text), "no {text}: {shown}");
    }
    shop.platform.site.fleet.network.plug(&worker)?;
    shop.settle_on(&["worker-2", "master-3"])?;
    shop.check_rows("the worker's absence")
}

fn the_cluster_is_scaled_down(shop: &mut Shop) -> Result<()> {
    let tenant = shop.platform.tenant("acme");
    shop.platform.complete(&tenant, &Request::scale(SHOP, 2))?;
    let host = host_of(&shop.platform.cluster_status(SHOP)?, "worker-5")?;
    shop.platform.site.load_postgres(&[&host])?;
    shop.platform.site.load_shop(&[&host])?;
    // The broker removes the worker with fewer claims, so the database has to move.
    let owner = &shop.database.person;
    owner.kubectl(&["cordon", "worker-2"])?;
    for name in ["notes", "spool"] {
        owner.kubectl_with(&["apply", "-f", "-"], &stateful(name, "web", "16Mi"))?;
        owner.in_pod(&format!("{name}-0"), "touch /data/file")?;
    }
    owner.kubectl(&["uncordon", "worker-2"])?;
    shop.platform.complete(&tenant, &Request::scale(SHOP, 1))?;
    shop.settle_on(&["master-3", "worker-5"])?;
    shop.check_rows("the scale-down")
}
