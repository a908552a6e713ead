//! A rolling reboot of three masters and two workers while people use them. Needs root.

use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site, shop};
use harness::wait;

use crate::provision;

const PATCH: &str =
    "maintenance: {command: [sh, -ec, 'f=/run/reboot-required; ! cat /broken && touch ${f}']}\n";

#[test]
fn hosts_reboot_one_at_a_time_and_no_request_fails() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start(
        "maintenance",
        &["m1", "m2", "m3", "w1", "w2"],
        bundle.folder(),
    )
    .unwrap();
    site.write_cluster(&ClusterPlan::new(3, 2)).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    assert!(provision(&site, "maintain --yes", 0).contains("Nothing to do"));
    site.host("m2")
        .write("/boot/vmlinuz-9", b"", 0o644)
        .unwrap();
    assert_eq!(
        provision(&site, "status", 0)
            .matches("needs a reboot")
            .count(),
        1
    );

    site.edit_cluster("masters:", &format!("{PATCH}masters:"))
        .unwrap();
    site.host("w2")
        .write("/broken", b"no space left\n", 0o644)
        .unwrap();
    let noticed = person.meanwhile("rolling-reboot", &shop("acme-7"), || {
        let failed = provision(&site, "maintain --yes --hosts w2", 1);
        assert!(failed.contains("no space left"), "{failed}");
        assert!(provision(&site, "maintain --yes --hosts w1", 1).contains("not healthy: w2"));
        site.host("w2").succeed(&["rm", "/broken"]).unwrap();

        let leader = site.leader().unwrap().unwrap().to_owned();
        let rebooted = maintain(&mut site);
        assert!(
            rebooted.len() == 5 && rebooted[0] == "w2" && rebooted[3] == leader,
            "{rebooted:?}, led by {leader}"
        );
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0]);
    site.settled().unwrap();
    site.verify().unwrap();
}

/// Returns the hosts in the order of their reboots.
fn maintain(site: &mut Site) -> Vec<String> {
    let (mut process, mut rebooted) = (
        site.start_provisioner("maintain", &["maintain", "--yes"])
            .unwrap(),
        Vec::new(),
    );
    let status = wait::until("the maintenance", Duration::from_secs(900), || {
        for host in &mut site.hosts {
            rebooted.extend(
                host.finish_reboot()
                    .unwrap()
                    .then(|| host.host().name.clone()),
            );
        }
        process.ended()
    });
    assert!(status.is_ok_and(|it| it.success()), "{}", process.log());
    rebooted
}
