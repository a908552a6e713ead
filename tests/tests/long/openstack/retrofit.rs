//! Clusters without data disks get them in a fleet upgrade while visitors write to PostgreSQL, and then lose the database's host.

use harness::cluster::bundle;
use harness::cluster::provisioned::platform::{CLUSTERED, SINGLE};
use serde_json::json;

use super::cluster::SHOP;
use super::disks::Business;

mod single {
    #[test]
    fn a_cluster_of_one_host_gets_a_disk_and_outlives_that_host() {
        let mut business = super::upgraded(super::SINGLE, 1);
        business.survive("a destroyed host", |shop| shop.delete_server("master"));
    }
}

mod clustered {
    #[test]
    fn a_master_and_a_worker_get_disks_and_the_database_outlives_the_worker() {
        let mut business = super::upgraded(super::CLUSTERED, 2);
        business.survive("a destroyed worker", |shop| shop.delete_server("worker"));
    }
}

fn upgraded(plan: &str, hosts: usize) -> Business {
    let mut business = Business::open(plan, |platform| {
        *platform.field("openstack.data_disks") = json!(false);
    });
    let shop = &mut business.shop;
    assert_eq!(shop.data_disks().len(), 0);
    shop.platform.unset("openstack.data_disks");
    let release = shop.platform.site.home.join("release");
    bundle::derive(&shop.platform.site.bundle, &release, &[]).unwrap();
    shop.platform.add_release(&release).unwrap();
    let started = shop.platform.try_fleet(&["upgrade"]).unwrap();
    assert!(started.status.success(), "{started:?}");
    shop.until("the upgrade", |shop| {
        let status = shop.platform.cluster_status(SHOP).unwrap();
        status["release"] == "2.0.0" && status["activity"].is_null()
    });
    let counts = (shop.data_disks().len(), shop.counts().0);
    assert_eq!(counts, (hosts, hosts), "{}", shop.platform.broker_log());
    business.check("the upgrade");
    business
}
