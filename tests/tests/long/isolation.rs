//! A new cluster admits only what its file lists, encrypts its traffic, and keeps its peer lists current. Needs root.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, TcpListener};

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Person, Site, shop};
use harness::cluster::wait;
use harness::guard::knock;
use harness::tool::Tool;
use serde_json::json;

use crate::shell;

const HOSTS: [&str; 3] = ["m1", "w1", "w2"];
const SECRET: &str = "a-secret-in-a-request";

/// Runs the provisioner, insists on the exit code, and returns all its output.
pub(crate) fn run(site: &Site, line: &str, status: i32) -> String {
    let output = site
        .provision(&Vec::from_iter(line.split(' ')), status)
        .unwrap();
    output.stdout + &output.stderr
}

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
    let requests = || {
        for _ in 0..20 {
            let response = person.get(&format!("{}?{SECRET}", shop("acme-7"))).unwrap();
            assert!(response.ends_with(" 200"), "{response}");
        }
    };
    site.is_readable("w1", SECRET, requests).unwrap()
}

fn pod_reaches(site: &Site, address: IpAddr, port: u16) -> bool {
    let script = format!("echo | timeout 8 nc -w 3 {address} {port} >/dev/null && echo open || :");
    site.kubectl("m1", &["exec", "deploy/shop", "--", "sh", "-c", &script])
        .unwrap()
        .contains("open")
}

fn each_party_reaches_only_its_ports(site: &Site) {
    assert_eq!(site.neighbour_reaches("w1").unwrap(), [""; 0]);
    let (router, operator) = (
        &site.fleet.routers[0].host.namespace,
        &site.fleet.client.namespace,
    );
    for (host, routed) in [("m1", 8443), ("w1", 31390)] {
        let host = site.host(host).host();
        for address in [host.v4, host.v6] {
            assert_eq!(
                knock::scan(&site.stranger.namespace, address).unwrap(),
                [0; 0]
            );
        }
        assert_eq!(knock::scan(router, host.v4).unwrap(), [routed]);
        for (port, metric) in [(9190, "nodeguard_"), (9181, "registrar_")] {
            let curl = Tool::new("curl").args([
                "-fsS",
                "--noproxy",
                "*",
                &format!("http://{}:{port}/metrics", host.v4),
            ]);
            assert!(
                curl.namespace(Some(operator))
                    .run()
                    .unwrap()
                    .stdout
                    .contains(metric),
                "{port}"
            );
        }
    }
    let exposed = SocketAddr::new(site.host("w1").host().v4, Site::NODE_PORT);
    wait::until_true("the exposed NodePort", || {
        (0..8).all(|_| !knock::is_shut(operator, exposed))
    })
    .unwrap();
}

fn pods_reach_kubelets_but_neither_etcd_nor_closed_ranges(site: &Site) {
    let at = |host| site.host(host).host().v4;
    assert!(pod_reaches(site, at("w1"), 10250) && pod_reaches(site, at("w2"), 10250));
    let anonymous = format!("curl -sk https://{}:10250/pods", at("w1"));
    assert!(shell(site, "w2", &anonymous).contains("Unauthorized"));
    assert!(!pod_reaches(site, at("m1"), 2379));
    let router = site.fleet.routers[0].host.v4;
    assert!(!knock::is_shut(
        &site.host("w1").host().namespace,
        SocketAddr::new(router, 443)
    ));
    assert!(!pod_reaches(site, router, 443));
}

fn a_webhook_reaches_no_more_than_a_pod(site: &Site) {
    let error = |address: String| {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["podtemplates"]});
        let webhook = json!({"name": "probe.example.org", "clientConfig": {"url": format!("https://{address}/")}, "rules": [rule],
            "sideEffects": "None", "admissionReviewVersions": ["v1"]});
        let hook = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "probe"}, "webhooks": [webhook]});
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "a"}]}});
        let object = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "a"}, "template": pod});
        let script = format!(
            "k='/opt/gatehouse/bin/kubectl --kubeconfig=/etc/kubernetes/admin.conf --cache-dir=/tmp/kubectl'
            echo '{hook}' | $k apply -f -; echo '{object}' | $k create --dry-run=server -f - 2>&1 || :"
        );
        wait::until("the webhook", || {
            Some(shell(site, "m1", &script)).filter(|it| it.contains(&address))
        })
        .unwrap()
    };
    let at = |host| site.host(host).host().v4;
    for closed in [
        format!("{}:443", site.fleet.routers[0].host.v4),
        "localhost:2379".to_owned(),
        format!("{}:22", at("m1")),
    ] {
        assert!(error(closed).contains("closed to pods and API servers"));
    }
    // It has connected, and does not trust the kubelet's certificate.
    assert!(error(format!("{}:10250", at("w1"))).contains("x509"));
    site.kubectl("m1", &["delete", "validatingwebhookconfiguration", "probe"])
        .unwrap();
}

fn a_tenant_gets_nothing_of_the_masters(site: &Site) {
    assert_eq!(
        site.kubectl("m1", &["get", "nodes", "-o=name"]).unwrap(),
        "node/w1\nnode/w2\n"
    );
    shell(site, "m1", "test ! -e /opt/gatehouse/bin/kubelet");
    // Every host's flanneld has the same permissions.
    let read = "! /opt/gatehouse/bin/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.crt \
        --cert=/etc/flannel/etcd.crt --key=/etc/flannel/etcd.key get --prefix /registry/ 2>&1";
    assert!(shell(site, "m1", read).contains("permission denied"));
    // flanneld would route to either: it reads the end of a key.
    for key in ["10.99.0.0-24", "10.244.9.0-24/10.99.0.0-24"] {
        let write = read.replace(
            "get --prefix /registry/",
            &format!("put /coreos.com/network/subnets/{key} x"),
        );
        assert!(shell(site, "m1", &write).contains("permission denied"));
    }
}

fn masters_get_no_credential_of_the_operator(site: &Site) {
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

fn a_lockout_is_refused_or_rolled_back(site: &Site) {
    let [listed, wrong] = [site.fleet.client.v4, site.stranger.v4];
    let [listed_line, wrong_line] = [listed, wrong].map(|it| format!("ssh_from: [{it}]"));
    site.edit_cluster(&listed_line, &wrong_line).unwrap();
    assert!(run(site, "apply --yes", 1).contains(&format!("comes from {listed}")));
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
    assert!(run(site, "status", 1).contains("rolled back"));
    site.apply().unwrap();
}

fn no_pod_takes_over_a_port_of_the_host(site: &Site) {
    let kubectl = |line: &str| {
        site.kubectl("m1", &Vec::from_iter(line.split(' ')))
            .unwrap()
    };
    let address = site.host("w2").host().v4;
    let external = format!("--external-ip={address}");
    let refusal = site
        .kubectl(
            "m1",
            &[
                "expose",
                "deploy/shop",
                "--name=git",
                "--port=22",
                &external,
            ],
        )
        .unwrap_err();
    assert!(
        format!("{refusal:#}").contains("external IPs is denied"),
        "{refusal:#}"
    );
    let ports = [22, 9181, 9190].map(|it| json!({"containerPort": it, "hostPort": it}));
    let spec = json!({"spec": {"nodeName": "w1", "terminationGracePeriodSeconds": 1, "containers": [
        {"name": "git", "image": "gatehouse.test/web:1", "ports": ports},
    ]}});
    kubectl(&format!(
        "run git --image=gatehouse.test/web:1 --overrides={spec}"
    ));
    wait::until_true("the hostPort's rule", || {
        shell(site, "w1", "iptables-save -t nat").contains("--dport 9190 -j DNAT")
    })
    .unwrap();
    run(site, "plan", 0);
    for port in [9181, 9190] {
        let page = SocketAddr::new(site.host("w1").host().v4, port);
        assert!(
            !knock::is_shut(&site.fleet.client.namespace, page),
            "{port}"
        );
    }
    kubectl("delete pod/git");
}

fn a_mistyped_router_address_changes_nothing(site: &Site) {
    let router = site.fleet.routers[0].host.v4;
    let [right, wrong] = [router, site.stranger.v4].map(|it| format!("\"{it}\""));
    site.edit_cluster(&right, &wrong).unwrap();
    let text = run(site, "apply --yes", 1);
    assert!(text.contains(&format!("connects from {router}")), "{text}");
    site.edit_cluster(&wrong, &right).unwrap();
    run(site, "plan", 0);
}

/// Adds a router and removes it again, while this master blocks `apply`.
pub(crate) fn guards_follow_the_routers_despite(site: &Site, master: &str) {
    let router = format!("\"{}\"", site.fleet.routers[0].host.v4);
    let both = format!("{router}, \"{}\"", site.stranger.v4);
    for (old, new) in [(&router, &both), (&both, &router)] {
        site.edit_cluster(old, new).unwrap();
        let text = run(site, "apply --yes", 1);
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
    assert!(run(site, "status", 1).contains("peers and keys is stale"));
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
    assert!(run(site, "apply --yes", 1).contains("w2 is skipped"));
    assert!(is_admitted());
    shell(
        site,
        "w2",
        "mv /root/wireguard-go /usr/bin; systemctl stop ssh",
    );
    site.edit_cluster(&both, &router).unwrap();
    run(site, "apply --yes", 1);
    shell(site, "w2", "systemctl start ssh");
    assert_eq!(
        run(site, "status", 1)
            .matches("list of nodes and routers is stale")
            .count(),
        1
    );
    site.apply().unwrap();
    assert!(!is_admitted());
}

fn the_next_holder_of_an_address_gets_nothing(site: &mut Site, person: &Person) {
    site.hosts[2].kill().unwrap();
    let (dead, heir) = (site.host("w2").host(), &site.stranger.namespace);
    site.fleet.network.unplug(dead).unwrap();
    let readdress = format!(
        "ip -4 address flush dev eth0; ip address add {}/24 dev eth0",
        dead.v4
    );
    assert!(
        Tool::new("sh")
            .args(["-ec", &readdress])
            .namespace(Some(heir))
            .run()
            .unwrap()
            .status
            .success()
    );
    let listener = heir.run(|| TcpListener::bind((dead.v4, 31390))).unwrap();
    listener.set_nonblocking(true).unwrap();
    // This also updates the router's ARP table.
    assert!(!knock::is_shut(heir, site.fleet.routers[0].https()));
    let mut first = [0; 1];
    wait::until_true("the router to connect to the new holder", || {
        person.get(&shop("acme-7")).unwrap();
        listener
            .accept()
            .is_ok_and(|(mut it, _)| it.read_exact(&mut first).is_ok())
    })
    .unwrap();
    assert_eq!(first, [0x16], "not a TLS handshake");
    for (host, port) in [("m1", 2379), ("m1", 8443), ("w1", 10250)] {
        assert!(
            knock::is_shut(heir, SocketAddr::new(site.host(host).host().v4, port)),
            "{port}"
        );
    }
}

#[test]
fn a_new_cluster_admits_only_what_is_listed() {
    let bundle = Bundle::current().unwrap();
    let mut site = Site::start("isolation", &HOSTS, bundle.folder()).unwrap();
    for host in HOSTS {
        site.install_wireguard_go(host).unwrap();
    }
    // As hardening guides set it.
    shell(&site, "w1", "sysctl -w net.ipv4.conf.all.rp_filter=1");
    site.make_backup_key().unwrap();
    let before = site.traces("w1").unwrap();
    let (operator, router, port) = (
        site.fleet.client.v4,
        site.fleet.routers[0].host.v4,
        Site::NODE_PORT,
    );
    let more = format!(
        "networks: {{}}\nbackup: {{recipients: backup.pub}}\nmonitoring: {{from: [{operator}]}}\n\
         firewall: {{ssh_from: [{operator}], expose: [{{ports: [{port}], from: [{operator}]}}], pods: {{deny: [{router}]}}}}\n"
    );
    site.write_cluster(&ClusterPlan {
        more,
        ..ClusterPlan::new(1, 2)
    })
    .unwrap();
    eprintln!("{}", site.apply().unwrap());
    site.settled().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    site.add_node_port().unwrap();

    let mut checks = Checks::default();
    checks.run(|| no_pod_takes_over_a_port_of_the_host(&site));
    checks.run(|| a_mistyped_router_address_changes_nothing(&site));
    checks.run(|| a_master_that_blocks_apply_holds_back_no_peer_list(&site));
    checks.run(|| each_party_reaches_only_its_ports(&site));
    checks.run(|| pods_reach_kubelets_but_neither_etcd_nor_closed_ranges(&site));
    checks.run(|| a_webhook_reaches_no_more_than_a_pod(&site));
    checks.run(|| assert!(!are_requests_readable(&site, &person)));
    checks.run(|| assert_eq!(site.failed_checks().unwrap(), [].into()));
    checks.run(|| a_tenant_gets_nothing_of_the_masters(&site));
    checks.run(|| masters_get_no_credential_of_the_operator(&site));
    checks.run(|| a_lockout_is_refused_or_rolled_back(&site));
    checks.run(|| a_sick_worker_gets_a_new_router(&site));

    site.edit_cluster("networks: {}", "networks: {wireguard: false}")
        .unwrap();
    let noticed = person.meanwhile("switch-wireguard-off", &shop("acme-7"), || {
        drop(site.apply().unwrap())
    });
    assert_eq!(noticed.unwrap().unanswered, [""; 0]);
    checks.run(|| assert!(are_requests_readable(&site, &person)));
    site.edit_cluster("wireguard: false", "wireguard: true")
        .unwrap();
    site.apply().unwrap();

    checks.run(|| tunnels_are_repaired(&site, &person));
    checks.run(|| the_next_holder_of_an_address_gets_nothing(&mut site, &person));
    run(&site, "reset w1 --yes", 0);
    site.is_as_before("w1", &before).unwrap();
}
