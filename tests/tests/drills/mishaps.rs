//! What goes wrong around a cluster is named, is mended by one command, and loses nothing. Needs root; a part of
//! `./x test drills`.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::cluster::parts::{Kubernetes, Release};
use harness::cluster::provisioned::{ClusterPlan, Site, shop};
use harness::cluster::wait;
use harness::hosts::faketime::Clock;
use harness::hosts::namespace::Namespace;

/// Just enough for preflight.
const ETCD_DISK: &str = "mount -t tmpfs -o size=2100m,mode=700 tmpfs /var/lib/etcd";

/// Nobody reaches this host's member, and it reaches nobody.
const CUT: &str = "nft add table inet cut
    for way in input output; do
        nft \"add chain inet cut $way { type filter hook $way priority -400; }\"
        nft \"add rule inet cut $way tcp dport 2380 drop\"
        nft \"add rule inet cut $way tcp sport 2380 drop\"
    done";

fn plan() -> ClusterPlan {
    ClusterPlan::new(3, 1)
}

/// The first line that has these words.
fn line<'a>(said: &'a str, words: &str) -> &'a str {
    let line = said.lines().find(|it| it.contains(words));
    line.unwrap_or_else(|| panic!("no {words} in {said}"))
        .trim()
}

/// A port from which everything takes a tenth of a second longer in each direction.
fn slow_way(from: &Namespace, to: SocketAddr) -> u16 {
    let listener = from.run(|| TcpListener::bind("127.0.0.1:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    let from = from.clone();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept() {
            let Ok(server) = from.run(|| TcpStream::connect(to)) else {
                continue;
            };
            let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut input, mut output) in [(client, server), back] {
                thread::spawn(move || {
                    let mut chunk = vec![0; 64 << 10];
                    while let Ok(read @ 1..) = input.read(&mut chunk) {
                        thread::sleep(Duration::from_millis(100));
                        if output.write_all(&chunk[..read]).is_err() {
                            break;
                        }
                    }
                    let _ = output.shutdown(Shutdown::Write);
                });
            }
        }
    });
    port
}

/// Lets a unit start only while a command succeeds; always again with `/bin/true`.
fn start_only_if(site: &Site, host: &str, unit: &str, command: &str) {
    let host = site.host(host);
    let path = format!("/etc/systemd/system/{unit}.service.d/mishap.conf");
    let text = format!("[Service]\nExecStartPre={command}\n");
    host.write(&path, text.as_bytes(), 0o644).unwrap();
    host.succeed(&["systemctl", "daemon-reload"]).unwrap();
}

/// The others go on without the newcomer, whose entry is cleared away before it joins again.
fn a_member_never_starts(site: &Site, host: &str) {
    start_only_if(site, host, "etcd", "/bin/false");
    site.provision(&["apply", "--yes"], 1).unwrap();
    site.kubectl("m1", &["create", "configmap", "meanwhile"])
        .unwrap();
    site.host(host)
        .succeed(&["systemctl", "stop", "etcd"])
        .unwrap();
    start_only_if(site, host, "etcd", "/bin/true");
    let plan = site.provision(&["plan"], 2).unwrap().stdout;
    line(&plan, "has never started");
    site.apply().unwrap();
    site.settled().unwrap();
}

/// The upgrade stops there, the other worker serves on, and what is advised takes this one back.
fn a_worker_fails_its_upgrade(site: &mut Site) {
    const KUBELET: &str = "/opt/gatehouse/bin/kubelet";
    let plan = ClusterPlan::new(1, 2);
    site.add_host("w2").unwrap();
    site.write_cluster(&plan).unwrap();
    site.apply().unwrap();
    let person = site.open_shop("acme-7", &["w1", "w2"]).unwrap();
    let old = site.host("w1").succeed(&["readlink", KUBELET]).unwrap();
    let is_old = format!("/usr/bin/test {KUBELET} -ef {old}");
    start_only_if(site, "w1", "kubelet", &is_old);

    let next = Bundle::current().unwrap();
    next.folder().clone_into(&mut site.bundle);
    site.write_cluster(&plan).unwrap();
    let upgrade = || {
        let refused = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
        assert_eq!(
            site.host("w2").succeed(&["readlink", KUBELET]).unwrap(),
            old
        );
        let (_, back) = line(&refused, "to roll back").split_once(": ").unwrap();
        site.host("w1").succeed(&["sh", "-c", back]).unwrap();
        start_only_if(site, "w1", "kubelet", "/bin/true");
        site.apply().unwrap();
    };
    person
        .meanwhile("upgrade-in-which-a-worker-fails", &shop("acme-7"), upgrade)
        .unwrap();
    site.settled().unwrap();
}

#[test]
fn whatever_breaks_is_named_and_mended() {
    let bundle = Bundle::of(Kubernetes::Previous, Release::Newer).unwrap();
    let names = ["m1", "m2", "m3", "w1"];
    let mut site = Site::start("drills-mishaps", &names, bundle.folder()).unwrap();
    site.host("m1").succeed(&["sh", "-c", ETCD_DISK]).unwrap();
    site.write_cluster(&plan()).unwrap();
    site.apply().unwrap();
    let person = site
        .given("first", &["kubeconfig"], "acme-7", Release::Newer)
        .unwrap();
    person.kubectl(&["create", "configmap", "kept"]).unwrap();

    let clock = Clock::new("operator", "+60", &site.home).unwrap();
    let mut wrong = site.start_provisioner_at(&clock, &["plan"]).unwrap();
    let end = wrong.wait(Duration::from_secs(60)).unwrap();
    assert_eq!(end.code(), Some(1));
    let refused = wrong.log();
    line(&refused, "its clock is");

    let config = std::fs::read_to_string(site.home.join("ssh_config")).unwrap();
    let address = site.host("m1").host().v4;
    let port = slow_way(&site.fleet.client.namespace, SocketAddr::new(address, 22));
    let slow = format!("Host {address}\n  HostName 127.0.0.1\n  Port {port}\n{config}");
    site.write("ssh_config", &slow).unwrap();
    site.provision(&["plan"], 0).unwrap();
    site.write("ssh_config", &config).unwrap();

    // A member that nobody reaches is lost for the others, and its host can be reset all the same.
    site.host("m2").succeed(&["sh", "-ec", CUT]).unwrap();
    site.remove_hosts(&["m2"]).unwrap();
    wait::until_true("etcd to miss its member", || {
        let plan = site.provisioner(&["plan"]).unwrap().run().unwrap();
        plan.stdout.contains("remove its failed etcd member")
    })
    .unwrap();
    site.apply().unwrap();
    site.settled().unwrap();
    let heal = ["nft", "delete", "table", "inet", "cut"];
    site.host("m2").succeed(&heal).unwrap();
    site.write_cluster(&plan()).unwrap();
    a_member_never_starts(&site, "m2");

    // A host that is no more.
    site.remove_hosts(&["m3"]).unwrap();
    let place = site.hosts.iter().position(|it| it.host().name == "m3");
    let mut dead = site.hosts.remove(place.unwrap());
    dead.kill().unwrap();
    let refused = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    line(&refused, "--abandon HOST");
    let abandon = ["apply", "--yes", "--abandon", "m3"];
    site.provision(&abandon, 0).unwrap();
    site.settled().unwrap();

    // No member is removed without a snapshot. One may fit after all: if etcd crashes, it frees its preallocated log file.
    let fill = "cat /dev/zero >/var/lib/etcd/fill 2>/dev/null || :";
    site.host("m1").succeed(&["sh", "-c", fill]).unwrap();
    site.remove_hosts(&["m2"]).unwrap();
    let log = site
        .provisioner(&["apply", "--yes"])
        .unwrap()
        .run()
        .unwrap()
        .stderr;
    line(&log, "MiB are free for /var/lib/etcd");
    let done = |step| {
        log.lines()
            .position(|it| it.contains(step) && it.ends_with(" ok"))
    };
    if let Some(removed) = done("remove its etcd member") {
        assert!(
            done("pre-change etcd snapshot").is_some_and(|it| it < removed),
            "{log}"
        );
    }
    site.host("m1")
        .succeed(&["rm", "/var/lib/etcd/fill"])
        .unwrap();
    wait::until_true("the API server to reconnect to etcd", || {
        let plan = site.provisioner(&["plan"]).unwrap().run().unwrap();
        plan.status.code() != Some(1)
    })
    .unwrap();
    site.apply().unwrap();
    site.settled().unwrap();

    a_worker_fails_its_upgrade(&mut site);
    let kept = site.kubectl("m1", &["get", "configmap", "kept"]);
    assert!(kept.is_ok(), "{kept:?}");
}
