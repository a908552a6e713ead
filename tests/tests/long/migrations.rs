//! A cluster of the last release without isolation gets default deny, mutual TLS, WireGuard and NetworkPolicies under traffic,
//! and lives on. Needs root.

use std::net::SocketAddr;
use std::path::PathBuf;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Person, Site, shop};
use harness::guard::knock;

use crate::operations::changes::change_addresses;
use crate::operations::isolation::{are_requests_readable, serves};
use crate::provision;

const HOSTS: [&str; 4] = ["m1", "w1", "w2", "w3"];
/// Names the directory with the release's binaries. `./x test long migrations` builds one.
const VARIABLE: &str = "GATEHOUSE_UNISOLATED_RELEASE";

fn plan(workers: usize, more: &str) -> ClusterPlan {
    ClusterPlan {
        more: more.to_owned(),
        ..ClusterPlan::new(1, workers)
    }
}

fn apply_without_loss(site: &Site, person: &Person, name: &str, more: &str) {
    site.write_cluster(&plan(2, more)).unwrap();
    let noticed = person.meanwhile(name, &shop("acme-7"), || {
        eprintln!("{}", site.apply().unwrap())
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0], "{name}");
    site.settled().unwrap();
}

fn routers_reach(site: &Site, port: u16) -> bool {
    let router = &site.fleet.routers[0].host.namespace;
    !knock::is_shut(router, SocketAddr::new(site.host("w1").host().v4, port))
}

fn migrate(site: &mut Site, person: &Person) {
    apply_without_loss(site, person, "audit-the-firewall", "");
    assert_eq!(
        site.neighbour_reaches("m1", "shop", "w1").unwrap(),
        ["NodePort"]
    );
    let status = provision(site, "status", 0);
    let audited = format!(
        "w1 would drop tcp {} from {}",
        Site::NODE_PORT,
        site.stranger.v4
    );
    for text in [&*audited, "only audits", "WireGuard is off", "31380"] {
        assert!(status.contains(text), "{text}: {status}");
    }

    apply_without_loss(
        site,
        person,
        "enforce-the-firewall",
        "firewall: {mode: enforce}\n",
    );
    assert_eq!(site.neighbour_reaches("m1", "shop", "w1").unwrap(), [""; 0]);
    assert!(routers_reach(site, 31380) && !routers_reach(site, 10250));

    site.fleet.routers[0].crash();
    site.fleet.routers[0].start().unwrap();
    serves(site, person);
    apply_without_loss(site, person, "switch-to-mutual-tls", "");
    assert!(!routers_reach(site, 31380));

    assert!(are_requests_readable(site, person));
    apply_without_loss(
        site,
        person,
        "switch-to-wireguard",
        "networks: {wireguard: true}\n",
    );
    assert!(!are_requests_readable(site, person));

    assert!(provision(site, "status", 0).contains("NetworkPolicies are not enforced"));
    apply_without_loss(
        site,
        person,
        "enforce-policies",
        "networks: {policies: true}\n",
    );
    let status = provision(site, "status", 0);
    let mut notices = status.lines().filter(|it| it.starts_with("notice"));
    assert!(
        notices.all(|it| it.contains(" fix") || it.contains("replaced binaries")),
        "{status}"
    );
}

#[test]
fn an_old_cluster_is_isolated_without_losing_a_request() {
    let release = PathBuf::from(std::env::var_os(VARIABLE).expect(VARIABLE));
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("migrations", &HOSTS, bundle.folder()).unwrap();
    for host in HOSTS {
        site.install_wireguard_go(host).unwrap();
    }
    let router = &mut site.fleet.routers[0];
    router.crash();
    router.lose_state().unwrap();
    router.start_binary(&release.join("router")).unwrap();
    site.use_release(&release).unwrap();
    site.write_cluster(&plan(2, "")).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    site.add_node_port("m1", "shop").unwrap();
    assert_eq!(
        site.neighbour_reaches("m1", "shop", "w1").unwrap(),
        ["pod", "ClusterIP", "NodePort"]
    );

    // The old bundle stays usable.
    site.program = None;
    site.write_cluster(&plan(2, "")).unwrap();
    site.apply().unwrap();
    assert!(provision(&site, "status", 0).contains("too old for default deny"));
    harness::folder::remove(&site.bundle).unwrap();
    site.bundle = bundle.folder().to_owned();
    migrate(&mut site, &person);

    eprintln!("reboot");
    for host in &mut site.hosts[..2] {
        host.reboot().unwrap();
    }
    serves(&site, &person);
    let mut checks = Checks::default();
    checks.run(|| assert_eq!(site.neighbour_reaches("m1", "shop", "w1").unwrap(), [""; 0]));

    eprintln!("scaling");
    site.write_cluster(&plan(3, "")).unwrap();
    site.apply().unwrap();
    site.load_shop(&["w3"]).unwrap();
    site.remove_hosts(&["w2"]).unwrap();
    site.apply().unwrap();
    serves(&site, &person);

    eprintln!("new addresses");
    change_addresses(&site, ["m1", "w3"], || drop(site.apply().unwrap()));
    serves(&site, &person);

    eprintln!("CA rotation");
    provision(&site, "certs rotate-ca --yes", 0);
    provision(&site, "certs rotate-ca --finish --yes", 0);
    serves(&site, &person);

    eprintln!("restore");
    site.make_backup_key().unwrap();
    provision(
        &site,
        "backup create --recipients backup.pub --output a.backup",
        0,
    );
    provision(&site, "restore a.backup --identity backup.key --yes", 0);
    serves(&site, &person);
    checks.run(|| assert!(!are_requests_readable(&site, &person)));
    checks.run(|| site.verify().unwrap());
}
