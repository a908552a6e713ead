//! An application keeps working, and stays in the mesh, through a drain, a master's reboot and a worker's loss.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::checks::Checks;
use harness::cluster::provisioned::objects::ingress;
use harness::cluster::provisioned::{Person, Site, ZONE, shop};
use harness::cluster::wait;

use super::{CLUSTER, SharedCluster, kubectl};

pub(crate) const SETTINGS: &str = "components: {linkerd: true}\nresize: {command: [/bin/true]}\n";

const ETCDCTL: &str = "/opt/gatehouse/bin/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.crt \
                       --cert=/etc/etcd/pki/root.crt --key=/etc/etcd/pki/root.key";

/// Waits until these pods are ready, one on each worker.
fn are_spread(site: &Site, pods: &str) {
    let list = format!(
        "get pods {pods} -o=jsonpath={{.items[?(@.status.containerStatuses[0].ready==true)].spec.nodeName}}"
    );
    wait::until_ok(&format!("pods {pods} on both workers"), || {
        let nodes = kubectl(site, &list);
        ensure!(
            BTreeSet::from_iter(nodes.split(' ')) == ["w1", "w2"].into(),
            "{nodes}"
        );
        Ok(())
    })
    .unwrap();
}

fn status_names(site: &Site, text: &str) {
    wait::until_ok(&format!("status to name {text}"), || {
        let status = site.provision(&["status"], 1)?.stdout;
        ensure!(status.contains(text), "{status}");
        Ok(())
    })
    .unwrap();
}

fn restart_shop(site: &Site, person: &Person) {
    kubectl(site, "rollout restart deploy/shop");
    person.wait_for_rollout(&["deploy/shop"]).unwrap();
}

fn a_rejected_ingress_is_named(site: &Site, person: &Person) {
    let second =
        ingress(&format!("shop-apps-{CLUSTER}.{ZONE}"), "shop").replace(r#""web""#, r#""second""#);
    person.kubectl_with(&["apply", "-f", "-"], &second).unwrap();
    status_names(site, "Ingress default/second is rejected");
    kubectl(site, "delete ingress second");
    let address = kubectl(
        site,
        "get ingress web -o=jsonpath={.status.loadBalancer.ingress[0].hostname}",
    );
    assert_eq!(address, format!("api-{CLUSTER}.{ZONE}"));
}

fn a_drain_keeps_the_mesh_and_the_spread(site: &Site, person: &Person) {
    kubectl(site, "annotate namespace default linkerd.io/inject=enabled");
    status_names(site, "pod default/shop-");
    restart_shop(site, person);
    for worker in ["w1", "w2"] {
        site.host(worker)
            .write("/var/lib/gatehouse/size", b"medium\n", 0o644)
            .unwrap();
    }
    let drain = || drop(site.apply().unwrap());
    person
        .meanwhile("drain-with-a-mesh", &shop(CLUSTER), drain)
        .unwrap();
    are_spread(site, "-n kube-system -l k8s-app=kube-dns");
    are_spread(
        site,
        "-n linkerd -l linkerd.io/control-plane-component=proxy-injector",
    );
    are_spread(site, "-n ingress-nginx -l linkerd.io/control-plane-ns");
    // It would name a pod without a proxy.
    site.settled().unwrap();
}

fn injection_fails_closed_but_not_for_dns(site: &Site) {
    kubectl(
        site,
        "scale -n linkerd deploy/linkerd-proxy-injector --replicas=0",
    );
    let run = |namespace| {
        let pod = ["run", "x", "--image=x", "--dry-run=server", "-n", namespace];
        site.kubectl("m1", &pod)
    };
    let refused = wait::until("a pod to be refused", || run("default").err()).unwrap();
    assert!(format!("{refused:#}").contains("webhook"), "{refused:#}");
    run("kube-system").unwrap();
    kubectl(
        site,
        "scale -n linkerd deploy/linkerd-proxy-injector --replicas=2",
    );
    wait::until_ok("a pod to be admitted", || run("default")).unwrap();
}

fn linkerd_goes_and_the_gateway_api_stays(site: &Site, person: &Person) {
    kubectl(site, "annotate namespace default linkerd.io/inject-");
    restart_shop(site, person);
    wait::until_true("the meshed pods to be gone", || {
        kubectl(site, "get pods -l linkerd.io/control-plane-ns -o=name").is_empty()
    })
    .unwrap();
    site.edit_cluster("linkerd: true", "linkerd: false")
        .unwrap();
    site.apply().unwrap();
    let definitions = kubectl(site, "get crds -o=name");
    assert!(
        definitions.contains("httproutes.gateway.") && !definitions.contains("linkerd.io"),
        "{definitions}"
    );
}

pub(crate) fn the_pod_network_survives_a_reboot_and_is_repaired(cluster: &mut SharedCluster) {
    let site = &mut cluster.site;
    let compact = format!(
        r#"{ETCDCTL} compact $({ETCDCTL} endpoint status -w fields | sed -n 's/^"Revision" : //p')"#
    );
    site.host("m1").succeed(&["sh", "-c", &compact]).unwrap();
    let mac = |site: &Site| {
        site.host("m1")
            .succeed(&["cat", "/sys/class/net/flannel.1/address"])
    };
    let before = mac(site).unwrap();
    let master = site.host_mut("m1");
    master.shutdown().unwrap();
    master.switch_on().unwrap();
    assert_eq!(
        wait::until_ok("flannel's device", || mac(site)).unwrap(),
        before
    );
    wait::until_ok("a healthy cluster", || site.provision(&["status"], 0)).unwrap();

    // As if it had missed a change. Its flanneld may still be stalled by the compaction, and then has to be killed.
    let outdated = "for peer in $(ip neighbour show dev flannel.1 | cut -d ' ' -f 1); do \
                    ip neighbour replace $peer lladdr 02:00:00:00:00:01 dev flannel.1 nud permanent; done";
    site.host("w1").succeed(&["sh", "-c", outdated]).unwrap();
    status_names(site, "between m1 and w1");
    let applied = site.apply().unwrap();
    assert_eq!(applied.matches("restart flannel").count(), 1, "{applied}");
    let stop = [
        "systemctl",
        "show",
        "--value",
        "--property=TimeoutStopUSec",
        "flanneld",
    ];
    assert_eq!(site.host("w1").succeed(&stop).unwrap(), "2s\n");
}

/// Leaves w2 switched off.
pub(crate) fn a_dead_worker_costs_at_most_one_request(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = cluster;
    let url = shop(CLUSTER);
    let failures = |count| {
        let responses = (0..count).map(|_| person.get(&url).unwrap());
        responses
            .filter(|it| !it.ends_with(" 200"))
            .collect::<Vec<_>>()
    };
    are_spread(site, "-l app=shop");
    // Leaves idle connections to both pods in every pool.
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(failures(10), [""; 0]));
        }
    });
    site.host_mut("w2").kill().unwrap();
    let killed = Instant::now();
    let mut failed = Vec::new();
    while killed.elapsed() < Duration::from_secs(8) {
        failed.extend(failures(1));
    }
    // NGINX tries a failed pod again every few seconds. A POST cannot be retried once it was sent on a dead connection.
    while killed.elapsed() < Duration::from_secs(30) {
        let response = person.post(&format!("{url}cgi-bin/scheme")).unwrap();
        failed.extend(Some(response).filter(|it| !it.ends_with(" 200")));
    }
    assert!(failed.len() <= 1, "{failed:?}");
}

pub(crate) fn use_and_remove_the_mesh(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let mut checks = Checks::default();
    // The proxy of Linkerd's double encrypts nothing, and `verify` has to notice.
    checks.run(|| {
        let failed = site.failed_checks().unwrap();
        match site.version("linkerd").unwrap().ends_with("+double") {
            true => assert!(
                failed.len() == 1 && failed["mesh"].contains("no client identity"),
                "{failed:?}"
            ),
            false => assert!(failed.is_empty(), "{failed:?}"),
        }
    });
    checks.run(|| a_rejected_ingress_is_named(site, person));
    checks.run(|| a_drain_keeps_the_mesh_and_the_spread(site, person));
    checks.run(|| injection_fails_closed_but_not_for_dns(site));
    checks.run(|| linkerd_goes_and_the_gateway_api_stays(site, person));
}
