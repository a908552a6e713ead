//! A patch counts when it runs: a broken runtime stops at one worker, and a rebuilt image reaches its pods.

use std::fs;
use std::path::Path;

use harness::checks::Checks;
use harness::cluster::bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::Parts;
use harness::cluster::provisioned::{Site, shop};
use harness::cluster::wait;

use super::{SharedCluster, WORKERS};
use crate::provision;

pub(crate) const SETTINGS: &str = "eviction: {max_unavailable: 2}\n";

/// It reports its version and manages running containers, and creates none.
pub(crate) const BROKEN_RUNC: &[u8] =
    b"#!/bin/sh\ncase \" $* \" in *\" create \"*) exit 1 ;; esac\nexec /root/runc \"$@\"\n";
/// It only reports its version.
const DEAD_RUNC: &[u8] = b"#!/bin/sh\n[ \"$1\" = --version ] && exec /root/runc --version\n";

/// Leaves the cluster on a bundle with another DNS image and another containerd shim.
pub(crate) fn stop_a_broken_runtime_and_run_a_fix(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = cluster;
    let original = site.bundle.clone();
    for worker in WORKERS {
        site.host(worker)
            .succeed(&["cp", "/opt/gatehouse/bin/runc", "/root"])
            .unwrap();
    }
    let mut checks = Checks::default();

    use_bundle(site, &original, "dead", &[("runc", DEAD_RUNC)]);
    checks.run(|| {
        let output = provision(site, "apply --yes", 1);
        assert!(output.contains("runc does not work on w1"), "{output}");
        assert_eq!(WORKERS.map(|it| is_broken(site, it)), [false, false]);
    });

    use_bundle(site, &original, "broken", &[("runc", BROKEN_RUNC)]);
    let apply_twice = || {
        for _ in 0..2 {
            site.provision(&["apply", "--yes"], 1).unwrap();
            assert_eq!(WORKERS.map(|it| is_broken(site, it)), [true, false]);
        }
    };
    checks.run(|| {
        drop(
            person
                .meanwhile("broken-runtime", &shop("acme-7"), apply_twice)
                .unwrap(),
        )
    });
    let status = site.provision(&["status"], 1).unwrap().stdout;
    checks.run(|| {
        assert_eq!(
            status.matches("cannot start a container").count(),
            1,
            "{status}"
        )
    });

    let dns = Image::dns(&Parts::get().unwrap())
        .unwrap()
        .file("/rebuilt", "", 0o644);
    dns.save(&site.home.join("dns.tar")).unwrap();
    let dns = fs::read(site.home.join("dns.tar")).unwrap();
    let shim = [
        fs::read(original.join("containerd-shim-runc-v2")).unwrap(),
        vec![0],
    ]
    .concat();
    let before = dns_images(site);
    use_bundle(
        site,
        &original,
        "fixed",
        &[("images/dns.tar", &dns), ("containerd-shim-runc-v2", &shim)],
    );
    site.apply().unwrap();
    wait::until_true("the old DNS pods to end", || {
        dns_images(site).iter().all(|it| !before.contains(it))
    })
    .unwrap();
    let status = site.provision(&["status"], 0).unwrap().stdout;
    assert!(
        status.contains("w1 still runs replaced binaries") && status.contains("containerd-shim"),
        "{status}"
    );
}

pub(crate) fn is_broken(site: &Site, worker: &str) -> bool {
    site.host(worker)
        .succeed(&["head", "-c2", "/opt/gatehouse/bin/runc"])
        .unwrap()
        == "#!"
}

fn use_bundle(site: &mut Site, original: &Path, name: &str, items: &[(&str, &[u8])]) {
    let derived = site.home.join(name);
    bundle::derive(original, &derived, items).unwrap();
    let replaced = site.bundle.clone();
    site.switch_bundle(&derived).unwrap();
    // The operator's directory is in memory.
    if replaced != original {
        harness::folder::remove(replaced).unwrap();
    }
}

fn dns_images(site: &Site) -> Vec<String> {
    let ids = "-o=jsonpath={.items[*].status.containerStatuses[0].imageID}";
    let ids = site
        .kubectl(
            "m1",
            &["get", "pods", "-n=kube-system", "-l=k8s-app=kube-dns", ids],
        )
        .unwrap();
    ids.split(' ').map(str::to_owned).collect()
}
