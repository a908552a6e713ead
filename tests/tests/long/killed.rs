//! The provisioner is killed after each step that it takes, and run again; and two of them are at it at once. Needs root.

use std::fs;
use std::thread;
use std::time::Duration;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site, done};

#[test]
fn whoever_is_killed_after_any_step_is_taken_up_by_the_next() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("killed", &["m1"], bundle.folder()).unwrap();
    let plan = ClusterPlan {
        name: "killed",
        masters: 1,
        workers: 0,
        runtime: "containerd",
        more: String::new(),
    };
    site.write_cluster(&plan).unwrap();
    let kills = site.apply_with_kills("killed").unwrap();
    assert!(kills >= 20, "{kills}");
    site.settled().unwrap();
    let mut checks = Checks::default();
    checks.run(|| mends_what_drifted(&site));
    checks.run(|| two_at_once(&site));
}

/// What somebody changes by hand on a host is named by the plan, and mended.
fn mends_what_drifted(site: &Site) {
    const DRIFT: &str = "
        echo '# by hand' >>/etc/systemd/system/kube-scheduler.service
        rm /opt/gatehouse/bin/kube-proxy && cp /bin/true /opt/gatehouse/bin/kube-proxy
        rm /etc/kubernetes/pki/apiserver.crt
        echo net.ipv4.ip_forward=0 >/etc/sysctl.d/90-gatehouse.conf";
    site.host("m1").succeed(&["sh", "-ec", DRIFT]).unwrap();
    let plan = site.provision(&["plan"], 2).unwrap().stdout;
    for named in [
        "/etc/systemd/system/kube-scheduler.service differs",
        "/opt/gatehouse/bin/kube-proxy is a different version",
        "/etc/kubernetes/pki/apiserver.crt is missing",
        "/etc/sysctl.d/90-gatehouse.conf differs",
    ] {
        assert!(plan.contains(named), "{named}: {plan}");
    }
    site.apply().unwrap();
    site.settled().unwrap();

    // No file tells of this one.
    let sysctl = |it: &str| site.host("m1").succeed(&["sysctl", "-n", it]).unwrap();
    sysctl("net.ipv4.ip_forward=0");
    let plan = site.provision(&["plan"], 2).unwrap().stdout;
    assert!(plan.contains("net.ipv4.ip_forward is 0, not 1"), "{plan}");
    site.apply().unwrap();
    assert_eq!(sysctl("net.ipv4.ip_forward"), "1\n");
}

/// One of them does it, and the other is told by whom.
fn two_at_once(site: &Site) {
    site.provision(&["destroy", "--yes"], 0).unwrap();
    let mut first = site
        .start_provisioner("first", &["apply", "--yes"])
        .unwrap();
    let journal = site.journal("killed");
    let _ = fs::remove_file(&journal);
    while done(&journal).is_empty() {
        assert!(first.ended().is_none(), "{}", first.log());
        thread::sleep(Duration::from_millis(20));
    }
    let second = site.provision(&["apply", "--yes"], 1).unwrap();
    let pid = first.pid().to_string();
    assert!(
        second.stderr.contains("apply") && second.stderr.contains(&pid),
        "{}",
        second.stderr
    );
    assert!(first.ended().is_none(), "{}", first.log());
    first.crash();
    site.provision(&["destroy", "--yes"], 0).unwrap();
}
