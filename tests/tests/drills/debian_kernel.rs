//! A worker as people have it: Debian 12 with its own kernel, which has modules to load, WireGuard, AppArmor, no tcx, and control
//! groups of version 2. Needs root; a part of `./x test drills`.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::database::Database;
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::{ClusterPlan, Person, Site, ZONE, shop};
use harness::hosts::real_host::DebianRelease;
use harness::tool::Tool;
use harness::wait;

/// Its processor is emulated.
const PATIENCE: Duration = Duration::from_secs(300);

/// The shop answers through the router and is held to its limit, and the worker answers no stranger.
fn serves(site: &Site, person: &Person) {
    wait::until("the shop to open", PATIENCE, || {
        person
            .get(&shop("acme-7"))
            .ok()
            .filter(|it| it.ends_with(" 200"))
    })
    .unwrap();
    // Version 1 has no file of this name.
    let limit = [
        "exec",
        "deploy/shop",
        "--",
        "cat",
        "/sys/fs/cgroup/memory.max",
    ];
    let limit = wait::until("a way into the shop", PATIENCE, || {
        person.kubectl(&limit).ok()
    });
    assert_eq!(limit.unwrap().trim(), (64 << 20).to_string());

    let worker = site.host("w1");
    let scopes = ["systemctl", "list-units", "--no-legend", "cri-containerd-*"];
    assert_ne!(
        worker.succeed(&scopes).unwrap(),
        "",
        "systemd knows no container"
    );
    for port in [10250, 10256, 31380, 31390] {
        let place = SocketAddr::new(worker.host().v4, port);
        let knock = || TcpStream::connect_timeout(&place, Duration::from_secs(2)).is_ok();
        assert_eq!(
            site.fleet.routers[0].host.namespace.run(knock),
            port == 31390,
            "the router at {port}"
        );
        assert!(!site.stranger.namespace.run(knock), "a stranger at {port}");
    }
    // `exec` has gone through this device.
    let tunnels = worker
        .succeed(&["ip", "-o", "link", "show", "type", "wireguard"])
        .unwrap();
    assert!(tunnels.contains("gatehouse0"), "{tunnels}");
    let route = worker
        .succeed(&["ip", "route", "get", &site.host("m1").host().v4.to_string()])
        .unwrap();
    assert!(route.contains("gatehouse0"), "{route}");
    let guard = worker
        .run(&["/opt/gatehouse/bin/nodeguard", "status", "--json"])
        .unwrap()
        .stdout;
    assert!(guard.contains("\"tc\""), "{guard}");
}

fn restart(site: &Site, command: &[&str]) {
    let worker = site.host("w1");
    let boot = || worker.succeed(&["cat", "/proc/sys/kernel/random/boot_id"]);
    let first = boot().unwrap();
    worker.run(command).unwrap();
    wait::until("another boot", PATIENCE, || {
        boot().ok().filter(|it| *it != first)
    })
    .unwrap();
}

fn a_database_survives_a_power_cut(site: &Site, person: Person) {
    // The machine resets at once, and loses its page cache.
    const POWER_CUT: &str = "(sleep 1; echo b >/proc/sysrq-trigger) >/dev/null 2>&1 &";
    let provision = |line: &str| {
        site.provision(&Vec::from_iter(line.split(' ')), 0)
            .unwrap()
            .stderr
    };
    site.make_backup_key().unwrap();
    site.load_postgres(&["w1"]).unwrap();
    let mut database = Database::install(person).unwrap();
    database.writing(|| {
        provision("backup create --recipients backup.pub --output first.backup");
        restart(site, &["sh", "-c", POWER_CUT]);
    });
    database.check("a power cut").unwrap();

    // The first backup's snapshot has survived, so this is an increment.
    provision("volume backup --directory .");
    let records = Tool::new("sh")
        .args(["-c", "cat acme-7.volumes/backups/*.json"])
        .folder(&site.home);
    assert!(records.succeed().unwrap().contains(r#""is_anchor":false"#));
    database
        .person
        .in_pod("db-0", "psql -c 'drop table orders'")
        .unwrap();
    provision(
        "restore first.backup --identity backup.key --yes --claim default/data-db-0 --newest-volumes",
    );
    database.check("a restore").unwrap();
}

#[test]
fn a_worker_with_debians_kernel_serves_reboots_and_becomes_what_it_was() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("debian-kernel", &["m1"], bundle.folder()).unwrap();
    site.add_virtual_machine("w1", DebianRelease::Bookworm)
        .unwrap();
    site.install_wireguard_go("m1").unwrap();
    site.write_cluster(&ClusterPlan::new(1, 1)).unwrap();
    let before = site.traces("w1").unwrap();
    eprintln!("{}", site.apply().unwrap());

    site.load_shop(&["w1"]).unwrap();
    let person = site.person("acme-7", Release::Newer).unwrap();
    let limited = ["set", "resources", "deploy/shop", "--limits=memory=64Mi"];
    for object in [
        web("shop", 0),
        ingress(&format!("shop-apps-acme-7.{ZONE}"), "shop"),
    ] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    person.kubectl(&limited).unwrap();
    person
        .kubectl(&["scale", "deploy/shop", "--replicas=1"])
        .unwrap();
    serves(&site, &person);

    restart(&site, &["systemctl", "--no-block", "reboot"]);
    serves(&site, &person);
    a_database_survives_a_power_cut(&site, person);
    site.settled().unwrap();

    site.provision(&["destroy", "--yes"], 0).unwrap();
    site.is_as_before("w1", &before).unwrap();
}
