//! A release with a broken container runtime stops a fleet upgrade at its first worker. Needs root.

use harness::cluster::bundle::{self, Bundle};
use harness::cluster::provisioned::platform::{CLUSTERED, Platform, Request};
use harness::cluster::provisioned::shop;
use serde_json::json;

use crate::operations::patches::{BROKEN_RUNC, is_broken};

const POOL: [&str; 6] = ["h1", "h2", "h3", "h4", "h5", "h6"];

#[test]
fn a_broken_runtime_stops_a_fleet_upgrade_at_one_worker() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("fleet", &POOL, bundle.folder()).unwrap();
    *platform.field("broker.backups.every") = json!(0);
    *platform.field("broker.maintenance.check_every") = json!("20s");
    platform.install().unwrap();
    let tenant = platform.tenant("acme");
    let names = ["a", "b"].map(|instance| {
        let order = Request::order(instance, CLUSTERED, Some(json!({"workers": 2})));
        tenant.complete(&order).unwrap().cluster().unwrap()
    });
    let keep_runc = ["cp", "/opt/gatehouse/bin/runc", "/root"];
    let is_worker = |host: &&str| platform.site.host(host).succeed(&keep_runc).is_ok();
    let workers = Vec::from_iter(POOL.into_iter().filter(is_worker));
    assert_eq!(workers.len(), 4);
    platform.site.load_shop(&workers).unwrap();
    let people = [("a", &names[0]), ("b", &names[1])].map(|(instance, name)| {
        let person = platform.bind(&tenant, instance, instance).unwrap();
        person.deploy_shop(name).unwrap();
        person
    });

    let broken = platform.site.home.join("broken");
    bundle::derive(bundle.folder(), &broken, &[("runc", BROKEN_RUNC)]).unwrap();
    platform.add_release(&broken).unwrap();
    let upgrade = || {
        let command = ["upgrade", "--parallel=2", "--wait"];
        let output = platform.try_fleet(&command).unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let text = output.stdout + &output.stderr;
        assert!(text.contains("container"), "{text}");
    };
    let upgrade_while_b_is_used = || {
        let noticed = people[1].meanwhile("fleet-runtime-b", &shop(&names[1]), upgrade);
        noticed.unwrap();
    };
    people[0]
        .meanwhile("fleet-runtime-a", &shop(&names[0]), upgrade_while_b_is_used)
        .unwrap();
    let broken_workers = workers.iter().filter(|it| is_broken(&platform.site, it));
    assert_eq!(broken_workers.count(), 1);
}
