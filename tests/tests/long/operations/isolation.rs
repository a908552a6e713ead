//! A cluster's firewall and tunnels survive an operator's mistakes and faults of its hosts. `day::short` checks what they keep
//! out.

use std::net::SocketAddr;

use harness::checks::Checks;
use harness::cluster::provisioned::{Person, Site, shop};
use harness::cluster::wait;
use harness::guard::knock;

use super::{HOSTS, SharedCluster};
use crate::{provision, shell};

const SECRET: &str = "a-secret-in-a-request";

/// Waits until the cluster is healthy and the shop responds.
pub(crate) fn serves(site: &Site, person: &Person) {
    wait::until_ok("a healthy cluster", || site.provision(&["status"], 0)).unwrap();
    wait::until_true("the shop", || {
        (0..6).all(|_| {
            person
                .get(&shop("acme-7"))
                .is_ok_and(|it| it.ends_with(" 200"))
        })
    })
    .unwrap();
}

/// Whether requests from the router, or between the workers, can be read on w1's network card.
pub(crate) fn are_requests_readable(site: &Site, person: &Person) -> bool {
    are_requests_readable_on(site, "w1", person, &shop("acme-7"))
}

/// Whether requests for a page can be read on a worker's network card.
pub(crate) fn are_requests_readable_on(
    site: &Site,
    worker: &str,
    person: &Person,
    page: &str,
) -> bool {
    let requests = || {
        for _ in 0..20 {
            let response = person.get(&format!("{page}?{SECRET}")).unwrap();
            assert!(response.ends_with(" 200"), "{response}");
        }
    };
    site.is_readable(worker, SECRET, requests).unwrap()
}

fn masters_get_only_the_public_backup_key(site: &Site) {
    for (file, is_there) in [
        ("operator.key", false),
        ("backup.key", false),
        ("backup.pub", true),
    ] {
        let key = std::fs::read_to_string(site.home.join(file)).unwrap();
        let line = key.lines().find(|it| !it.starts_with(['#', '-'])).unwrap();
        let search = [
            "grep",
            "-rqF",
            "-e",
            line,
            "/etc",
            "/root",
            "/var/lib/gatehouse",
        ];
        assert_eq!(
            site.host("m1").run(&search).unwrap().status.success(),
            is_there,
            "{file}"
        );
    }
}

/// In `day::short`, the router shares its host with the broker, which needs SSH.
fn a_router_without_a_broker_reaches_only_the_routed_port(site: &Site) {
    let router = &site.fleet.routers[0].host.namespace;
    for (host, port) in [("m1", 8443), ("w1", 31390)] {
        assert_eq!(
            knock::scan(router, site.host(host).host().v4).unwrap(),
            [port]
        );
    }
}

fn a_lockout_is_refused_or_rolled_back(site: &Site) {
    let [listed, wrong] = [site.fleet.client.v4, site.stranger.v4];
    let [listed_line, wrong_line] = [listed, wrong].map(|it| format!("ssh_from: [{it}]"));
    site.edit_cluster(&listed_line, &wrong_line).unwrap();
    assert!(provision(site, "apply --yes", 1).contains(&format!("comes from {listed}")));
    site.edit_cluster(&wrong_line, &listed_line).unwrap();

    let edit = format!(
        "sed -i 's/{listed}/{wrong}/; s/60s/10s/' /etc/nodeguard/nodeguard.yaml; /opt/gatehouse/bin/nodeguard reload"
    );
    shell(site, "w2", &edit);
    let is_locked_out = || {
        knock::is_shut(
            &site.fleet.client.namespace,
            SocketAddr::new(site.host("w2").host().v4, 22),
        )
    };
    assert!(is_locked_out());
    wait::until_true("the rollback", || !is_locked_out()).unwrap();
    assert!(provision(site, "status", 1).contains("rolled back"));
    site.apply().unwrap();
}

fn a_mistyped_router_address_changes_nothing(site: &Site) {
    let router = site.fleet.routers[0].host.v4;
    let [right, wrong] = [router, site.stranger.v4].map(|it| format!("\"{it}\""));
    site.edit_cluster(&right, &wrong).unwrap();
    let text = provision(site, "apply --yes", 1);
    assert!(text.contains(&format!("connects from {router}")), "{text}");
    site.edit_cluster(&wrong, &right).unwrap();
    provision(site, "plan", 0);
}

/// Adds a router and removes it again, while this master blocks `apply`.
pub(crate) fn guards_follow_the_routers_despite(site: &Site, master: &str) {
    let router = format!("\"{}\"", site.fleet.routers[0].host.v4);
    let both = format!("{router}, \"{}\"", site.stranger.v4);
    for (old, new) in [(&router, &both), (&both, &router)] {
        site.edit_cluster(old, new).unwrap();
        let text = provision(site, "apply --yes", 1);
        assert!(
            text.contains(master) && text.contains("Only the peer lists"),
            "{text}"
        );
        for (host, port) in [("m1", 8443), ("w1", 31390)] {
            let to = SocketAddr::new(site.host(host).host().v4, port);
            assert_eq!(
                knock::is_shut(&site.stranger.namespace, to),
                *new == router,
                "{host}"
            );
        }
    }
}

fn a_master_that_blocks_apply_holds_back_no_peer_list(site: &Site) {
    shell(site, "m1", "mv /usr/bin/wireguard-go /root");
    guards_follow_the_routers_despite(site, "m1");
    shell(site, "m1", "mv /root/wireguard-go /usr/bin");
}

fn tunnels_are_repaired(site: &Site, person: &Person) {
    shell(site, "w1", "ip rule add priority 89 table main");
    wait::until_true("the rule to be reported", || {
        site.provision(&["status"], 1)
            .is_ok_and(|it| it.stdout.contains("past WireGuard"))
    })
    .unwrap();
    shell(site, "w1", "ip rule delete priority 89");
    shell(
        site,
        "w1",
        "ip rule delete table 7180; ip route flush table 7180; sysctl -w net.ipv4.conf.eth0.rp_filter=1",
    );
    shell(site, "w2", "ip link delete gatehouse0");
    serves(site, person);
    shell(
        site,
        "w2",
        "rm /var/lib/gatehouse-wireguard/private.key; systemctl restart gatehouse-wireguard",
    );
    assert!(provision(site, "status", 1).contains("peers and keys is stale"));
    site.apply().unwrap();
    serves(site, person);
}

fn a_sick_worker_gets_a_new_router(site: &Site) {
    let router = format!("\"{}\"", site.fleet.routers[0].host.v4);
    let both = format!("{router}, \"{}\"", site.stranger.v4);
    let is_admitted = || {
        !knock::is_shut(
            &site.stranger.namespace,
            SocketAddr::new(site.host("w2").host().v4, 31390),
        )
    };
    // Without it, the worker fails a preflight check.
    shell(site, "w2", "mv /usr/bin/wireguard-go /root");
    site.edit_cluster(&router, &both).unwrap();
    assert!(provision(site, "apply --yes", 1).contains("w2 is skipped"));
    assert!(is_admitted());
    shell(
        site,
        "w2",
        "mv /root/wireguard-go /usr/bin; systemctl stop ssh",
    );
    site.edit_cluster(&both, &router).unwrap();
    provision(site, "apply --yes", 1);
    shell(site, "w2", "systemctl start ssh");
    assert_eq!(
        provision(site, "status", 1)
            .matches("list of nodes and routers is stale")
            .count(),
        1
    );
    site.apply().unwrap();
    assert!(!is_admitted());
}

/// Prepares the bare hosts, and returns the lines of `cluster.yaml` that the operations start from.
pub(crate) fn prepare(site: &Site) -> String {
    for host in HOSTS {
        site.install_wireguard_go(host).unwrap();
    }
    // As hardening guides set it.
    shell(site, "w1", "sysctl -w net.ipv4.conf.all.rp_filter=1");
    let operator = site.fleet.client.v4;
    format!(
        "networks: {{}}\nbackup: {{recipients: backup.pub}}\nfirewall: {{ssh_from: [{operator}]}}\n"
    )
}

/// Mutual TLS must be on.
pub(crate) fn keep_peer_lists(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let mut checks = Checks::default();
    checks.run(|| a_router_without_a_broker_reaches_only_the_routed_port(site));
    checks.run(|| a_mistyped_router_address_changes_nothing(site));
    checks.run(|| a_master_that_blocks_apply_holds_back_no_peer_list(site));
    checks.run(|| assert!(!are_requests_readable(site, person)));
    checks.run(|| masters_get_only_the_public_backup_key(site));
    checks.run(|| a_lockout_is_refused_or_rolled_back(site));
    checks.run(|| a_sick_worker_gets_a_new_router(site));
}

pub(crate) fn switch_and_repair_tunnels(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let mut checks = Checks::default();
    site.edit_cluster("networks: {}", "networks: {wireguard: false}")
        .unwrap();
    let noticed = person.meanwhile("switch-wireguard-off", &shop("acme-7"), || {
        drop(site.apply().unwrap())
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0]);
    checks.run(|| assert!(are_requests_readable(site, person)));
    site.edit_cluster("wireguard: false", "wireguard: true")
        .unwrap();
    site.apply().unwrap();

    checks.run(|| tunnels_are_repaired(site, person));
}
