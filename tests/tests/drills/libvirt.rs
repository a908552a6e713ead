//! A broker orders a cluster from libvirt: Debian 13 with its own kernel, cloud-init, AppArmor and cgroup v2. Needs root.

use std::time::{Duration, Instant};

use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::Parts;
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::platform::{Platform, Request, SINGLE};
use harness::cluster::provisioned::{Person, ZONE, shop};

#[test]
fn a_cluster_on_a_debian_13_machine_is_ordered_serves_and_is_deleted() {
    let bundle = Bundle::for_debian_13().unwrap();
    let mut platform = Platform::start_with_libvirt("libvirt", bundle.folder()).unwrap();
    let mut tenant = platform.tenant("acme");
    // An order takes a quarter of an hour on two cores.
    tenant.timeout = Duration::from_mins(30);
    let began = Instant::now();
    let report = |what: &str| eprintln!("{:4} s: {what}", began.elapsed().as_secs());
    let order = Request::order("shop", SINGLE, None);
    let accepted = tenant.send(&order).unwrap();
    let name = accepted.cluster().unwrap();
    let poll = order.last_operation(&accepted).unwrap();
    tenant.follow(&poll, report).unwrap();
    let person = platform.bind(&tenant, "shop", "admin").unwrap();
    let node = person.kubectl(&["get", "nodes", "-o", "wide"]).unwrap();
    report(&node);
    assert!(node.contains("Debian GNU/Linux 13") && node.contains("-cloud-amd64"));

    deploy(&platform, &person, &name);
    serves(&mut platform, &person, &name);
    report("the shop serves");

    platform
        .complete(&tenant, &Request::delete("shop", SINGLE))
        .unwrap();
    let left = "virsh -q list --all --name; ls /var/lib/libvirt/images/gatehouse";
    let left = platform
        .site
        .host("hypervisor")
        .succeed(&["sh", "-ec", left]);
    assert_eq!(left.unwrap().trim(), "lock");
    assert!(!platform.backups(&name).unwrap().is_empty());
    report("deleted");
}

fn deploy(platform: &Platform, person: &Person, cluster: &str) {
    let file = platform.site.home.join("web.tar");
    Image::web(&Parts::get().unwrap())
        .unwrap()
        .save(&file)
        .unwrap();
    let import = platform.in_guest("/opt/gatehouse/bin/ctr --namespace=k8s.io images import -");
    import
        .unwrap()
        .input(std::fs::read(file).unwrap())
        .succeed()
        .unwrap();
    for object in [
        web("shop", 0),
        ingress(&format!("shop-apps-{cluster}.{ZONE}"), "shop"),
    ] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    person
        .kubectl(&["set", "resources", "deploy/shop", "--limits=memory=64Mi"])
        .unwrap();
    person
        .kubectl(&["scale", "deploy/shop", "--replicas=1"])
        .unwrap();
}

/// The pod responds through the router, with a cgroup v2 limit and an AppArmor profile.
fn serves(platform: &mut Platform, person: &Person, cluster: &str) {
    let served = platform.until("the shop", |_| {
        Ok(person
            .get(&shop(cluster))
            .ok()
            .filter(|it| it.ends_with(" 200")))
    });
    served.unwrap();
    let confinement = person.in_pod(
        "deploy/shop",
        "cat /sys/fs/cgroup/memory.max /proc/1/attr/current",
    );
    assert_eq!(
        confinement.unwrap(),
        "67108864\ncri-containerd.apparmor.d (enforce)"
    );
}
