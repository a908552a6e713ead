//! The guarantees of docs/reference/security.md that need a cluster, checked on the one that has just been upgraded.

use std::io::Read as _;
use std::net::{IpAddr, SocketAddr, TcpListener};

use anyhow::Result;
use harness::checks::Checks;
use harness::cluster::provisioned::platform::Platform;
use harness::cluster::provisioned::{Person, Site, objects};
use harness::cluster::wait;
use harness::guard::knock;
use harness::hosts::namespace::Host;
use harness::tool::Tool;
use serde_json::json;

use super::{ACME, Day, pods};
use crate::operations::etcd;
use crate::operations::isolation::are_requests_readable_on;
use crate::shell;

const CHECKS: &[fn(&GuardedCluster<'_>)] = &[
    no_pod_takes_over_a_port_of_the_host,
    each_party_reaches_only_its_ports,
    pods_reach_kubelets_but_neither_etcd_nor_closed_ranges,
    a_webhook_reaches_no_more_than_a_pod,
    no_request_is_readable_on_the_wire,
    a_tenant_gets_nothing_of_the_masters,
    flannel_is_confined,
    the_ingress_certificate_is_no_identity_at_the_api_server,
    masters_get_no_credential_of_the_operator,
];

/// The names of the pool's hosts that the cluster has leased.
#[derive(Clone, Copy)]
pub(super) struct ClusterHosts {
    pub(super) master: &'static str,
    pub(super) worker: &'static str,
    pub(super) other_worker: &'static str,
}

/// The cluster under test. It runs the application `blog`, whose pods have a shell.
struct GuardedCluster<'a> {
    platform: &'a Platform,
    site: &'a Site,
    owner: &'a Person,
    master: &'a Host,
    worker: &'a Host,
    other_worker: &'a Host,
    /// It runs the router and the broker.
    edge: &'a Host,
    blog_url: String,
}

/// Gives the pool's hosts WireGuard, as Debian's kernel does, and gives new clusters one of each kind of firewall rule.
pub(super) fn configure(platform: &mut Platform, pool: &[&str]) -> Result<()> {
    for host in pool {
        platform.site.install_wireguard_go(host)?;
    }
    let operator = platform.site.fleet.client.v4;
    let edge = platform.router_address();
    *platform.field("catalog.cluster.monitoring") = json!({"from": [operator]});
    *platform.field("catalog.cluster.firewall") = json!({
        "expose": [{"ports": [Site::NODE_PORT], "from": [operator]}],
        "pods": {"deny": [edge]},
    });
    Ok(())
}

/// Runs every check that leaves the cluster intact.
pub(super) fn check(day: &Day, hosts: ClusterHosts) -> Result<()> {
    let site = &day.platform.site;
    let owner = &day.shops[ACME].owner;
    let host_name = day.shops[ACME].host_name.replacen("shop", "blog", 1);
    let cluster = GuardedCluster {
        platform: &day.platform,
        site,
        owner,
        master: site.host(hosts.master).host(),
        worker: site.host(hosts.worker).host(),
        other_worker: site.host(hosts.other_worker).host(),
        edge: day.platform.front().host(),
        blog_url: format!("https://{host_name}/"),
    };
    site.load_shop(&[hosts.worker, hosts.other_worker])?;
    let blog = objects::web("blog", 2) + &objects::ingress(&host_name, "blog");
    owner.kubectl_with(&["apply", "-f", "-"], &blog)?;
    site.add_node_port(hosts.master, "blog")?;
    owner.wait_for_rollout(&["deploy/blog"])?;

    let mut checks = Checks::default();
    for check in CHECKS {
        checks.run(|| check(&cluster));
    }
    checks.run(|| no_host_accepts_a_password(&day.platform));
    checks.run(|| pods::a_credential_for_one_namespace_gives_no_root(&day.platform, owner));
    pods::deploy_vault(owner, site.host(hosts.worker))?;
    checks.run(|| pods::a_pod_cannot_take_the_address_of_another(owner, site.host(hosts.worker)));
    owner.kubectl_with(&["delete", "-f", "-"], &blog).map(drop)
}

/// Cuts a worker's power for good, and gives its address to another machine.
pub(super) fn the_next_holder_of_an_address_gets_nothing(day: &mut Day, hosts: ClusterHosts) {
    const TLS_HANDSHAKE: u8 = 0x16;
    let router = SocketAddr::new(day.platform.router_address(), 443);
    let site = &mut day.platform.site;
    let next_holder = site.fleet.network.host("next-holder").unwrap().namespace;
    site.host_mut(hosts.other_worker).kill().unwrap();
    let dead = site.host(hosts.other_worker).host();
    site.fleet.network.unplug(dead).unwrap();
    let readdress = format!(
        "ip -4 address flush dev eth0; ip address add {}/24 dev eth0",
        dead.v4
    );
    Tool::new("sh")
        .args(["-ec", &readdress])
        .namespace(Some(&next_holder))
        .succeed()
        .unwrap();
    let listener = next_holder
        .run(|| TcpListener::bind((dead.v4, 31390)))
        .unwrap();
    listener.set_nonblocking(true).unwrap();
    // This also updates the router's ARP table.
    assert!(!knock::is_shut(&next_holder, router));

    let shop = &day.shops[ACME];
    let mut first_byte = [0; 1];
    wait::until_true("the router to connect to the new holder", || {
        shop.owner
            .get(&format!("https://{}/repeat/0", shop.host_name))
            .unwrap();
        listener
            .accept()
            .is_ok_and(|(mut stream, _)| stream.read_exact(&mut first_byte).is_ok())
    })
    .unwrap();
    assert_eq!(first_byte, [TLS_HANDSHAKE]);
    for (host, port) in [
        (hosts.master, 2379),
        (hosts.master, 8443),
        (hosts.worker, 10250),
    ] {
        let address = SocketAddr::new(site.host(host).host().v4, port);
        assert!(knock::is_shut(&next_holder, address), "{address}");
    }
}

/// Whether the server lists passwords among its methods.
pub(crate) fn offers_passwords(from: &Host, server: &Host) -> bool {
    let options = [
        "BatchMode=yes",
        "PreferredAuthentications=none",
        "StrictHostKeyChecking=no",
        "UserKnownHostsFile=/dev/null",
    ];
    let methods = wait::until_ok("the server's methods", || {
        let ssh = Tool::new("ssh")
            .args(["-F", "/dev/null"])
            .args(options.map(|it| format!("-o{it}")));
        let said = ssh
            .args([format!("root@{}", server.v4)])
            .namespace(Some(&from.namespace))
            .run()?
            .stderr;
        anyhow::ensure!(said.contains("Permission denied (publickey"), "{said}");
        Ok(said)
    });
    let methods = methods.unwrap();
    methods.contains("password") || methods.contains("keyboard-interactive")
}

pub(crate) fn no_host_accepts_a_password(platform: &Platform) {
    for host in &platform.site.hosts {
        assert!(
            !offers_passwords(platform.front().host(), host.host()),
            "{}",
            host.host().name
        );
    }
}

fn no_pod_takes_over_a_port_of_the_host(cluster: &GuardedCluster<'_>) {
    let expose = format!(
        "expose deploy/blog --name=git --port=22 --external-ip={}",
        cluster.other_worker.v4
    );
    let refusal = format!("{:#}", cluster.kubectl(&expose).unwrap_err());
    assert!(refusal.contains("external IPs is denied"), "{refusal}");

    let ports = [22, 9181, 9190].map(|port| json!({"containerPort": port, "hostPort": port}));
    let spec = json!({"spec": {"terminationGracePeriodSeconds": 1, "containers": [
        {"name": "git", "image": "gatehouse.test/web:1", "ports": ports},
    ]}});
    cluster
        .kubectl(&format!(
            "run git -n=kube-system --image=gatehouse.test/web:1 --overrides={spec}"
        ))
        .unwrap();
    let has_rule = |worker: &&Host| {
        cluster
            .shell(worker, "iptables-save -t nat")
            .contains("--dport 9190 -j DNAT")
    };
    let worker = wait::until("the hostPort's rule", || {
        [cluster.worker, cluster.other_worker]
            .into_iter()
            .find(has_rule)
    })
    .unwrap();
    // The plan needs SSH on every host.
    cluster.platform.run_on_cluster("acme", &["plan"]).unwrap();
    for port in [9181, 9190] {
        let metrics = SocketAddr::new(worker.v4, port);
        assert!(
            !knock::is_shut(&cluster.site.fleet.client.namespace, metrics),
            "{metrics}"
        );
    }
    cluster.kubectl("delete -n=kube-system pod/git").unwrap();
}

fn each_party_reaches_only_its_ports(cluster: &GuardedCluster<'_>) {
    let site = cluster.site;
    let operator = &site.fleet.client.namespace;
    let reached = site.neighbour_reaches(&cluster.master.name, "blog", &cluster.worker.name);
    assert_eq!(reached.unwrap(), [""; 0]);
    for (host, routed_port) in [(cluster.master, 8443), (cluster.worker, 31390)] {
        for address in [host.v4, host.v6] {
            assert_eq!(
                knock::scan(&site.stranger.namespace, address).unwrap(),
                [0; 0]
            );
        }
        // SSH is open to the edge host for its broker.
        assert_eq!(
            knock::scan(&cluster.edge.namespace, host.v4).unwrap(),
            [22, routed_port]
        );
        for (port, prefix) in [(9190, "nodeguard_"), (9181, "registrar_")] {
            let url = format!("http://{}:{port}/metrics", host.v4);
            let curl = Tool::new("curl").args(["-fsS", "--noproxy", "*", &url]);
            let metrics = curl.namespace(Some(operator)).succeed().unwrap();
            assert!(metrics.contains(prefix), "{url}");
        }
    }
    let exposed = SocketAddr::new(cluster.worker.v4, Site::NODE_PORT);
    wait::until_true("the exposed NodePort", || {
        (0..8).all(|_| !knock::is_shut(operator, exposed))
    })
    .unwrap();
}

fn pods_reach_kubelets_but_neither_etcd_nor_closed_ranges(cluster: &GuardedCluster<'_>) {
    assert!(cluster.pod_reaches(cluster.worker.v4, 10250));
    assert!(cluster.pod_reaches(cluster.other_worker.v4, 10250));
    let anonymous = format!("curl -sk https://{}:10250/pods", cluster.worker.v4);
    assert!(
        cluster
            .shell(cluster.other_worker, &anonymous)
            .contains("Unauthorized")
    );
    assert!(!cluster.pod_reaches(cluster.master.v4, 2379));
    let router = SocketAddr::new(cluster.edge.v4, 443);
    assert!(!knock::is_shut(&cluster.worker.namespace, router));
    assert!(!cluster.pod_reaches(router.ip(), router.port()));
}

fn a_webhook_reaches_no_more_than_a_pod(cluster: &GuardedCluster<'_>) {
    const NOT_FOUND: &str = "could not find the requested resource";
    let error_of_webhook_at = |address: String| {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["podtemplates"]});
        let webhook = json!({"name": "probe.example.org", "clientConfig": {"url": format!("https://{address}/")}, "rules": [rule],
            "sideEffects": "None", "admissionReviewVersions": ["v1"]});
        let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "probe"}, "webhooks": [webhook]});
        cluster
            .owner
            .kubectl_with(&["apply", "-f", "-"], &configuration.to_string())
            .unwrap();
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "a"}]}});
        let object = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "a"}, "template": pod});
        wait::until("the webhook", || {
            let create = ["create", "--dry-run=server", "-f", "-"];
            let output = cluster
                .owner
                .try_kubectl(&create, &object.to_string())
                .unwrap();
            let is_called = output.stderr.contains(&address) || output.stderr.contains(NOT_FOUND);
            is_called.then_some(output.stderr)
        })
        .unwrap()
    };
    for closed in [
        format!("{}:443", cluster.edge.v4),
        "localhost:2379".to_owned(),
        format!("{}:22", cluster.master.v4),
    ] {
        let error = error_of_webhook_at(closed);
        assert!(error.contains("closed to pods and API servers"), "{error}");
    }
    // The API server trusts the cluster's CA, and gets the kubelet's response to any client without credentials.
    let error = error_of_webhook_at(format!("{}:10250", cluster.worker.v4));
    assert!(error.contains(NOT_FOUND), "{error}");
    cluster
        .kubectl("delete validatingwebhookconfiguration probe")
        .unwrap();
}

/// The scenario `cluster::encryption` shows that the same capture finds the requests when WireGuard is off.
fn no_request_is_readable_on_the_wire(cluster: &GuardedCluster<'_>) {
    let is_served = |_| {
        cluster
            .owner
            .get(&cluster.blog_url)
            .is_ok_and(|response| response.ends_with(" 200"))
    };
    wait::until_true("every worker to serve the blog", || (0..10).all(is_served)).unwrap();
    assert!(!are_requests_readable_on(
        cluster.site,
        &cluster.worker.name,
        cluster.owner,
        &cluster.blog_url
    ));
}

fn a_tenant_gets_nothing_of_the_masters(cluster: &GuardedCluster<'_>) {
    let nodes = cluster
        .kubectl("get nodes -o=jsonpath={.items[*].status.addresses[0].address}")
        .unwrap();
    let mut addresses = Vec::from_iter(
        nodes
            .split(' ')
            .map(|address| address.parse::<IpAddr>().unwrap()),
    );
    addresses.sort();
    assert_eq!(addresses, [cluster.worker.v4, cluster.other_worker.v4]);
    cluster.shell(cluster.master, "test ! -e /opt/gatehouse/bin/kubelet");
    cluster.assert_flannel_may_not("get --prefix /registry/");
    // flanneld would route to either network, because it reads the end of a key.
    for key in ["10.99.0.0-24", "10.244.9.0-24/10.99.0.0-24"] {
        cluster.assert_flannel_may_not(&format!("put /coreos.com/network/subnets/{key} x"));
    }
}

fn flannel_is_confined(cluster: &GuardedCluster<'_>) {
    const KEY: &str = "/coreos.com/network/config";
    let read = format!("{}flannel get --print-value-only {KEY}", etcd::CLIENTS);
    let value = cluster.shell(cluster.master, &read);
    cluster.assert_flannel_may_not(&format!("put {KEY} '{}'", value.trim()));

    let is_accepted_as_peer = |stem: &str| {
        let script = format!(
            "printf 'GET /version HTTP/1.0\\r\\n\\r\\n' | \
             timeout 20 openssl s_client -quiet -connect {}:2380 -cert {stem}.crt -key {stem}.key || :",
            cluster.master.v4
        );
        cluster
            .shell(cluster.master, &script)
            .contains("etcdserver")
    };
    assert!(is_accepted_as_peer("/etc/etcd/pki/peer"));
    assert!(!is_accepted_as_peer("/etc/flannel/etcd"));

    let status = cluster.shell(
        cluster.master,
        "cat /proc/$(systemctl show -P MainPID flanneld)/status",
    );
    assert!(!status.contains("\nUid:\t0\t"), "{status}");
    assert!(status.contains("CapBnd:\t0000000000003000"), "{status}");
}

fn the_ingress_certificate_is_no_identity_at_the_api_server(cluster: &GuardedCluster<'_>) {
    let request = "cd /etc/kubernetes/pki; curl -s --cacert ca.crt --cert ingress.crt --key ingress.key https://127.0.0.1:8443/api";
    let response = cluster.shell(cluster.worker, request);
    assert!(response.contains("Unauthorized"), "{response}");
}

fn masters_get_no_credential_of_the_operator(cluster: &GuardedCluster<'_>) {
    // The broker's public key shows that the search finds what is there.
    for (read, is_there) in [
        ("cat broker.token", false),
        ("grep ^AGE-SECRET-KEY backup.key", false),
        ("sed -n 5p ssh/current", false),
        ("cut -d ' ' -f 2 ssh/current.pub", true),
    ] {
        let text = cluster.shell(cluster.edge, &format!("cd /etc/gatehouse/secrets; {read}"));
        assert!(text.len() > 20, "`{read}` found no key");
        let search = ["grep", "-rqFf", "-", "/etc", "/root", "/var/lib/gatehouse"];
        let grep = cluster
            .site
            .host(&cluster.master.name)
            .tool(&search)
            .unwrap();
        let is_found = grep.input(text.trim()).run().unwrap().status.success();
        assert_eq!(is_found, is_there, "{read}");
    }
}

impl GuardedCluster<'_> {
    fn kubectl(&self, words: &str) -> Result<String> {
        self.owner.kubectl(&Vec::from_iter(words.split(' ')))
    }

    fn shell(&self, host: &Host, script: &str) -> String {
        shell(self.site, &host.name, script)
    }

    fn pod_reaches(&self, address: IpAddr, port: u16) -> bool {
        let script =
            format!("echo | timeout 8 nc -w 3 {address} {port} >/dev/null && echo open || :");
        self.owner.in_pod("deploy/blog", &script).unwrap() == "open"
    }

    /// Every host's flanneld has the same permissions in etcd, so the master's stands for a worker's.
    fn assert_flannel_may_not(&self, command: &str) {
        let output = self.shell(
            self.master,
            &format!("{}! flannel {command} 2>&1", etcd::CLIENTS),
        );
        assert!(output.contains("permission denied"), "{command}: {output}");
    }
}
