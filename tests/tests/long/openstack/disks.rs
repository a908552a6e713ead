//! Visitors add numbered rows to PostgreSQL while its worker is destroyed, that worker's successor is cut off and keeps running, and
//! the only master is destroyed. The broker has its default settings, and nobody runs a command.

use std::cell::Cell;
use std::time::{Duration, Instant};

use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::Parts;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request};
use harness::servers::openstack::Api;
use serde_json::{Value, json};

use super::cluster::{SHOP, Shop};
use crate::durability::Visitor;

/// A shop with its database, and those who write to it. They stop before the hosts do.
pub(super) struct Business {
    visitor: Visitor,
    database: Database,
    pub(super) shop: Shop,
}

#[test]
fn no_acknowledged_row_is_lost_with_a_worker_or_the_only_master() {
    let mut business = Business::open(CLUSTERED, |_| {});
    let disks = business.shop.data_disks();
    assert_eq!(disks.len(), 2);

    business.survive("a destroyed worker", |shop| shop.delete_server("worker"));
    business.survive("a worker that is cut off", |shop| {
        let server = shop.workers("/id").remove(0);
        let host = shop.guests.host(&server).unwrap().host();
        shop.platform.site.fleet.network.unplug(host).unwrap();
        server
    });
    business.survive("a destroyed master", |shop| shop.delete_server("master"));

    let Business { mut shop, .. } = business;
    assert_eq!(shop.data_disks(), disks);
    shop.platform.run_on_cluster(SHOP, &["verify"]).unwrap();
    shop.complete("the deletion", &Request::delete(SHOP, CLUSTERED));
    assert_eq!((shop.counts(), shop.data_disks()), ((0, 0), Vec::new()));
}

impl Business {
    pub(super) fn open(plan: &str, configure: impl FnOnce(&mut Platform)) -> Self {
        let mut shop = Shop::install(&Bundle::current().unwrap(), |platform| {
            *platform.field("router.tcp") = json!({"pool": "20000-20009"});
            configure(platform);
        })
        .unwrap();
        let image = shop.platform.site.home.join("postgres.tar");
        Image::postgres(&Parts::get().unwrap())
            .unwrap()
            .save(&image)
            .unwrap();
        shop.guests.image = Some(image);
        shop.complete("the order", &Request::order(SHOP, plan, None));
        let owner = shop.platform.bind(&shop.tenant, SHOP, "owner").unwrap();
        let database = Database::install(owner).unwrap();
        database.listen().unwrap();
        let visitor = Visitor::of(&database, &shop.platform).unwrap();
        Self {
            visitor,
            database,
            shop,
        }
    }

    /// `strike` returns the ID of the server that it has hit.
    pub(super) fn survive(&mut self, fault: &str, strike: impl FnOnce(&mut Shop) -> String) {
        let (shop, visitor) = (&mut self.shop, &self.visitor);
        let known = shop.server_ids();
        let (victim, struck) = (strike(shop), Instant::now());
        let (created, booted) = (Cell::new(None), Cell::new(Duration::ZERO));
        shop.until("the successor's boot", |shop| {
            let new = shop.server_ids().into_iter().find(|it| !known.contains(it));
            let Some(server) = new else { return false };
            created.set(created.get().or(Some(Instant::now())));
            booted.set(created.get().unwrap().elapsed());
            let host = shop.guests.host(&server);
            host.is_some_and(|it| {
                it.succeed(&["test", "-e", "/run/cloud-init/result.json"])
                    .is_ok()
            })
        });
        shop.until("the old server's end", |shop| {
            !shop.server_ids().contains(&victim)
        });
        let rows = visitor.acknowledged().len();
        shop.until("a new row", |_| visitor.acknowledged().len() > rows + 1);
        eprintln!(
            "after {fault}: rows are acknowledged at {:.0?}, of which the boot took {:.0?}",
            struck.elapsed(),
            booted.get()
        );
        shop.until("a healthy cluster", |shop| {
            let status = shop.platform.cluster_status(SHOP).unwrap();
            let is_idle = status["health"] == "healthy" && status["activity"].is_null();
            let hosts = known.len();
            is_idle && !status.to_string().contains(&victim) && shop.counts() == (hosts, hosts)
        });
        self.check(fault);
    }

    pub(super) fn check(&self, after: &str) {
        self.visitor.check_rows(&self.database, after).unwrap();
        self.database.check(after).unwrap();
    }
}

impl Shop {
    pub(super) fn delete_server(&mut self, role: &str) -> String {
        let server = self
            .cloud
            .servers(&format!(".*{role}.*"))
            .unwrap()
            .remove(0);
        let id = server["id"].as_str().unwrap();
        let path = format!("/servers/{id}");
        self.cloud
            .admin
            .send("DELETE", Api::Nova, &path, Value::Null)
            .unwrap();
        self.until("the server's end", |shop| shop.guests.host(id).is_none());
        id.to_owned()
    }

    fn server_ids(&self) -> Vec<String> {
        ids(self.cloud.servers(".*").unwrap())
    }

    pub(super) fn data_disks(&self) -> Vec<String> {
        ids(self.cloud.all_volumes().unwrap())
    }
}

fn ids(objects: Vec<Value>) -> Vec<String> {
    let mut ids = Vec::from_iter(
        objects
            .iter()
            .map(|it| it["id"].as_str().unwrap().to_owned()),
    );
    ids.sort();
    ids
}
