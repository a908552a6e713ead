//! A rolling reboot of three masters and two workers while people use them, and then the repairs of etcd. Needs root.

use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site, shop};
use harness::wait;

use crate::operations::etcd;
use crate::provision;

const PATCH: &str =
    "maintenance: {command: [sh, -ec, 'f=/run/reboot-required; ! cat /broken && touch ${f}']}\n";

#[test]
fn hosts_reboot_one_at_a_time_and_etcd_is_repaired() {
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
    let noticed = person.meanwhile("security-updates", &shop("acme-7"), || {
        security_updates_are_the_default(&mut site);
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0]);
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
        let (rebooted, _) = maintain(&mut site, 0);
        assert!(
            rebooted.len() == 5 && rebooted[0] == "w2" && rebooted[3] == leader,
            "{rebooted:?}, led by {leader}"
        );
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0]);
    site.settled().unwrap();
    etcd::the_founder_rejoins(&site);
    etcd::a_full_database_is_reported_and_recovered(&site);
    site.verify().unwrap();
}

/// Only w1's update needs a reboot, and m1, which comes before it, cannot reach one of its mirrors.
fn security_updates_are_the_default(site: &mut Site) {
    for (host, effect) in [("m1", ""), ("w1", "reboot"), ("w2", "")] {
        let line = ["sh", "-c", include_str!("security_update.sh"), "sh", effect];
        site.host(host).succeed(&line).unwrap();
    }
    let dead = b"deb [trusted=yes] http://127.0.0.1:9/debian ./\n";
    site.host("m1")
        .write("/etc/apt/sources.list.d/dead.list", dead, 0o644)
        .unwrap();
    let pods_of_w2 = |site: &Site| {
        let list = [
            "get",
            "pods",
            "-A",
            "-o=name",
            "--field-selector=spec.nodeName=w2",
        ];
        site.kubectl("m1", &list).unwrap()
    };
    let before = pods_of_w2(site);
    let (rebooted, log) = maintain(site, 1);
    assert!(
        log.contains("m1: install security updates") && log.contains("cannot read a mirror"),
        "{log}"
    );
    assert_eq!(rebooted, ["w1"], "{log}");
    let after = pods_of_w2(site);
    assert!(
        before.lines().all(|it| after.contains(it)),
        "w2 was drained:\n{before}\n{after}"
    );
    for host in ["m1", "w1", "w2"] {
        let versions = site
            .host(host)
            .succeed(&["dpkg-query", "-W", "patched", "unrelated"]);
        assert_eq!(versions.unwrap(), "patched\t2\nunrelated\t1\n", "{host}");
    }
}

/// Returns the hosts in the order of their reboots, and the command's output.
fn maintain(site: &mut Site, exit_code: i32) -> (Vec<String>, String) {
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
    assert!(
        status.is_ok_and(|it| it.code() == Some(exit_code)),
        "{}",
        process.log()
    );
    (rebooted, process.log())
}
