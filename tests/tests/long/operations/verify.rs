//! `provisioner verify` fails for each fault, names its cause, and leaves nothing behind. `addons` covers its mesh check.

use harness::checks::Checks;
use harness::cluster::provisioned::Site;
use harness::cluster::wait;

use super::SharedCluster;
use crate::shell;

pub(crate) const SETTINGS: &str =
    "volumes: {count: 1, size: 1GiB}\nnetworks: {vxlan_port: 8472}\ningress_config: {f5: {}}\n";

/// Insists that these checks fail, each with a cause that contains the text.
fn fails(site: &Site, expected: &[(&str, &str)]) {
    let failed = site.failed_checks().unwrap();
    for (check, cause) in expected {
        let found = failed.get(*check);
        assert!(
            found.is_some_and(|it| it.contains(cause)),
            "{check}: {failed:#?}"
        );
    }
}

fn drop_on_w2(site: &Site, packets: &str) {
    let table = format!(
        "table inet site {{ chain input {{ type filter hook input priority 0; {packets} drop; }}; }}"
    );
    shell(
        site,
        "w2",
        &format!("nft add table inet site; nft delete table inet site; nft '{table}'"),
    );
}

fn it_passes_and_leaves_nothing(site: &Site) {
    let traces = || {
        let objects = site
            .kubectl("m1", &["get", "namespaces,pv", "-o=name"])
            .unwrap();
        let files = "/opt/gatehouse/bin/ctr -n k8s.io images ls -q; ls /opt/gatehouse/store /var/lib/gatehouse-volumes";
        objects + &shell(site, "w1", files)
    };
    let before = traces();
    let failed = site.failed_checks().unwrap();
    assert!(failed.is_empty(), "{failed:#?}");
    assert_eq!(traces(), before);
}

fn a_blocked_vxlan_port_is_named_and_can_be_changed(site: &Site) {
    const CAUSE: &str = "UDP 8472 is probably blocked between ";
    drop_on_w2(site, "udp dport 8472");
    fails(
        site,
        &[
            ("pod-network", &format!("{CAUSE}w1 and w2:")),
            ("api-to-pod", &format!("{CAUSE}m1 and w2:")),
        ],
    );
    assert!(
        site.provision(&["status"], 1)
            .unwrap()
            .stdout
            .contains(CAUSE)
    );
    assert!(
        site.provision(&["apply", "--yes"], 1)
            .unwrap()
            .stderr
            .contains(CAUSE)
    );
    site.edit_cluster("vxlan_port: 8472", "vxlan_port: 8473")
        .unwrap();
    site.apply().unwrap();
    site.settled().unwrap();
    let address = site.host("w1").host().v4;
    let stranger = site.stranger.v4;
    let explain = format!(
        "/opt/gatehouse/bin/nodeguard explain {stranger} {address} 8473 --protocol udp --exit-code || echo code $?"
    );
    assert!(shell(site, "w1", &explain).ends_with("code 3\n"));
}

fn faults_of_hosts_are_named(site: &Site) {
    drop_on_w2(site, "udp dport 8473 meta length > 1400");
    shell(
        site,
        "w1",
        "mount -t tmpfs -o size=4k tmpfs /var/lib/gatehouse-volumes; head -c 4k /dev/zero >/var/lib/gatehouse-volumes/full",
    );
    shell(
        site,
        "w1",
        "systemctl stop nodeguard-pods; /opt/gatehouse/bin/nodeguard network-policy teardown",
    );
    for host in ["m1", "w1"] {
        shell(
            site,
            host,
            "systemctl stop nodeguard; /opt/gatehouse/bin/nodeguard teardown",
        );
    }
    site.kubectl(
        "m1",
        &["scale", "-n=kube-system", "deploy/coredns", "--replicas=0"],
    )
    .unwrap();
    fails(
        site,
        &[
            (
                "pod-network",
                "full-size packets are lost between w1 and w2",
            ),
            ("volume", "not full"),
            ("network-policy", "a denied connection succeeds on w1"),
            ("guard", "this machine reaches m1:2379"),
            ("neighbour", "port 2379"),
            ("neighbour", "port 9,"),
            ("neighbour", "NodePort"),
            ("neighbour", "a ClusterIP"),
            ("neighbour", "a pod on w1"),
            ("dns", "CoreDNS"),
        ],
    );
    shell(site, "w2", "nft delete table inet site");
    shell(site, "w1", "umount /var/lib/gatehouse-volumes");
    site.kubectl(
        "m1",
        &["scale", "-n=kube-system", "deploy/coredns", "--replicas=2"],
    )
    .unwrap();
}

fn faults_on_the_way_from_the_router_are_named(site: &Site) {
    // A redirect loops only if the router connects with plain HTTP.
    site.edit_cluster(
        "f5: {}}",
        "f5: {ssl-redirect: true, client-max-body-size: 1m}}\nedge: {mutual_tls: false}",
    )
    .unwrap();
    site.apply().unwrap();
    // A template that drops upgrades and overwrites the router's port, as the image's does.
    let unpatch = "k='/opt/gatehouse/bin/kubectl --kubeconfig=/etc/kubernetes/admin.conf -n ingress-nginx'
        $k get configmap nginx-ingress-template -o json | sed 's/if true/if false/g; s/gatehouse_forwarded_port/server_port/g' | $k replace -f -
        $k rollout restart daemonset/nginx-ingress
        $k rollout status daemonset/nginx-ingress";
    shell(site, "m1", unpatch);
    shell(site, "m1", "systemctl stop gatehouse-registrar");
    shell(site, "w2", "systemctl stop containerd");
    fails(
        site,
        &[
            ("pods", "w2 cannot load the image"),
            ("exec", "the router has no working route"),
            ("logs", "the router has no working route"),
            ("ingress", "x-forwarded-port is 80"),
            ("ingress-websocket", "drops the Upgrade header"),
            ("ingress-upload", "body size limit"),
            ("ingress-tls", "redirects to HTTPS"),
            ("cleanup", "clean up w2"),
        ],
    );
}

/// Finds w2 switched off, and switches it on again.
pub(crate) fn name_a_dead_worker(cluster: &mut SharedCluster) {
    let site = &mut cluster.site;
    let mut checks = Checks::default();
    checks.run(|| fails(site, &[("hosts", "w2 is unreachable")]));
    site.host_mut("w2").boot().unwrap();
    wait::until_ok("a healthy cluster", || site.settled()).unwrap();
}

/// Leaves the cluster broken.
pub(crate) fn name_every_fault(cluster: &mut SharedCluster) {
    let site = &cluster.site;
    let mut checks = Checks::default();
    checks.run(|| it_passes_and_leaves_nothing(site));
    checks.run(|| a_blocked_vxlan_port_is_named_and_can_be_changed(site));
    checks.run(|| faults_of_hosts_are_named(site));
    checks.run(|| faults_on_the_way_from_the_router_are_named(site));
}
