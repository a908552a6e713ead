//! Friends of a guarded node who come by unusual ways are let in, nobody else is, and whoever is shut out is told of. Needs
//! root, for network namespaces.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};

use harness::guard::Peer;
use harness::guard::nftables::{open, script};
use harness::guard::worker::{KUBELET, OPEN, Scene};
use harness::hosts::namespace::{Host, Namespace};
use harness::tool::Tool;
use harness::wait;
use nodeguard::compile::compile;
use nodeguard::load::load;
use nodeguard::nft::Ownership;
use nodeguard::surroundings::Surroundings;

/// One line of `ip`.
fn ip(namespace: &Namespace, line: &str) {
    let tool = Tool::new("ip").args(line.split(' '));
    tool.namespace(Some(namespace)).succeed().unwrap();
}

/// The card at the far end of a [`cable`].
const FAR: &str = "02:00:0a:4e:00:01";

/// A cable between two hosts, beside the switch.
fn cable(from: &Host, to: &Host) {
    let inside = to.namespace.path();
    let line =
        format!("link add name cable type veth peer name cable address {FAR} netns {inside}");
    ip(&from.namespace, &line);
    for host in [from, to] {
        ip(&host.namespace, "link set cable up");
    }
    for host in [from, to] {
        host.namespace.wait_for_links().unwrap();
    }
}

#[test]
fn a_peer_may_come_by_any_device_that_leads_back_to_it() {
    for bpf in ["tcx", "off"] {
        let mut scene = Scene::new("guard-ways").unwrap();
        scene.guard.files.bpf = bpf;
        scene.guard.write().unwrap();
        scene.guard.start().unwrap();
        let Scene { worker, master, .. } = &scene;
        // The master sends by a second cable, and is answered by the first.
        cable(master, worker);
        for (address, prefix) in [(worker.v4, 32), (worker.v6, 128)] {
            // By IPv6 a card answers for its own addresses only.
            let neighbour = format!("neigh replace {address} lladdr {FAR} dev cable");
            ip(&master.namespace, &neighbour);
            let route = format!("route add {address}/{prefix} dev cable");
            ip(&master.namespace, &route);
        }
        let both = [worker.v4, worker.v6];
        // IPv6 asks for link-local addresses first, and those are not ready for a second.
        wait::until_true("the cable", || scene.reaches(master, worker.v6, OPEN)).unwrap();
        assert!(
            both.iter().all(|to| scene.is_shut(master, *to, KUBELET)),
            "{bpf}: nothing leads back by the cable"
        );
        for subnet in ["10.77.0.0/24", "fd77::/64"] {
            ip(
                &worker.namespace,
                &format!("route add {subnet} dev cable metric 4000"),
            );
        }
        wait::until_true("the peer by the second way", || {
            both.iter().all(|to| scene.reaches(master, *to, KUBELET))
        })
        .unwrap();
        assert!(scene.reaches(&scene.master, worker.v4, KUBELET));
        assert!(scene.is_shut(&scene.stranger, worker.v4, KUBELET));
        scene.finish();
    }
}

/// A node with this address that is reached through the worker, with a kubelet.
fn behind(scene: &mut Scene, address: Ipv4Addr) -> Host {
    let mut inner = scene.worker.clone();
    inner.name = "inner".to_owned();
    inner.namespace = Namespace::new().unwrap();
    inner.v4 = address.into();
    cable(&scene.worker, &inner);
    let listener = inner
        .namespace
        .run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, KUBELET)))
        .unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = std::io::copy(&mut &stream, &mut &stream);
        }
    });
    scene.guard.files.peers.push(Peer {
        name: "inner".to_owned(),
        role: "worker",
        addresses: vec![address.into()],
    });
    inner
}

#[test]
fn a_gateway_that_its_file_names_lets_peers_through_and_nobody_else() {
    let mut scene = Scene::new("guard-gateway").unwrap();
    let inner = behind(&mut scene, Ipv4Addr::new(10, 88, 0, 2));
    scene.on_worker("sysctl -qw net.ipv4.ip_forward=1");
    ip(
        &scene.worker.namespace,
        "address add 10.88.0.1/24 dev cable",
    );
    ip(&inner.namespace, "address add 10.88.0.2/24 dev cable");
    ip(&inner.namespace, "route add default via 10.88.0.1");
    for host in [&scene.master, &scene.stranger] {
        let line = format!("route add 10.88.0.0/24 via {}", scene.worker.v4);
        ip(&host.namespace, &line);
    }
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    assert!(
        scene.is_shut(&scene.master, inner.v4, KUBELET),
        "a node is no gateway by itself"
    );
    scene.guard.files.more = "gateway_for: [10.88.0.0/24]\n".to_owned();
    scene.guard.write_configuration().unwrap();
    scene.guard.reload(false).unwrap().unwrap();
    let reaches = |from: &Host, to| scene.reaches(from, to, KUBELET);
    assert!(reaches(&scene.master, inner.v4));
    assert!(reaches(&inner, scene.worker.v4), "and back");
    assert!(scene.is_shut(&scene.stranger, inner.v4, KUBELET));
    scene.finish();
}

#[test]
fn a_machine_on_a_bridge_of_the_node_is_as_good_as_one_on_the_switch() {
    let mut scene = Scene::new("guard-bridge").unwrap();
    let inner = behind(&mut scene, Ipv4Addr::new(10, 77, 0, 88));
    ip(&inner.namespace, "address add 10.77.0.88/24 dev cable");
    let worker = &scene.worker;
    for line in [
        "link add bridge type bridge",
        "link set cable master bridge",
        "link set eth0 master bridge",
        &format!("address delete {}/24 dev eth0", worker.v4),
        &format!("address add {}/24 dev bridge", worker.v4),
        "link set bridge up",
    ] {
        ip(&worker.namespace, line);
    }
    // As Docker and Kubernetes want it: without, nftables does not see these frames at all.
    scene.on_worker("sysctl -qw net.bridge.bridge-nf-call-iptables=1");
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    let reaches = |from: &Host, to| scene.reaches(from, to, KUBELET);
    wait::until_true("the bridge", || reaches(&scene.master, inner.v4)).unwrap();
    assert!(reaches(&inner, scene.worker.v4), "the machine its node");
    assert!(
        reaches(&scene.master, scene.worker.v4),
        "the master the node"
    );
    assert!(scene.is_shut(&scene.stranger, inner.v4, KUBELET));
    assert!(scene.is_shut(&scene.stranger, scene.worker.v4, KUBELET));
    scene.finish();
}

#[test]
fn an_address_that_no_file_names_is_told_of_until_the_peers_know_it() {
    let scene = Scene::guarded("guard-address").unwrap();
    let floating: IpAddr = Ipv4Addr::new(10, 77, 0, 50).into();
    scene.on_worker(&format!("ip address add {floating}/24 dev eth0"));
    let warned = || {
        let status = scene.guard.status().unwrap();
        let mut warnings = status.warnings.iter();
        warnings.any(|it| it.contains(&floating.to_string()))
    };
    wait::until_true("a warning", warned).unwrap();
    let page = scene.guard.page("/metrics").unwrap();
    assert!(page.contains("\nnodeguard_warnings 1\n"), "{page}");
    let check = scene.guard.run(&["check"]).unwrap();
    assert!(check.status.success(), "{}", check.stderr);
    assert!(check.stderr.contains("10.77.0.50"), "{}", check.stderr);
    let text = fs::read_to_string(scene.guard.peer_file()).unwrap();
    let more =
        format!("virtual_addresses:\n  - {{name: door, role: worker, addresses: [{floating}]}}\n");
    fs::write(scene.guard.peer_file(), text + &more).unwrap();
    scene.guard.reload(false).unwrap().unwrap();
    wait::until_true("no warning", || !warned()).unwrap();
    let listener = scene
        .worker
        .namespace
        .run(|| TcpListener::bind((floating, KUBELET)));
    std::thread::spawn(move || {
        for stream in listener.unwrap().incoming().flatten() {
            let _ = std::io::copy(&mut &stream, &mut &stream);
        }
    });
    assert!(scene.reaches(&scene.master, floating, KUBELET));
    assert!(scene.is_shut(&scene.stranger, floating, KUBELET));
    scene.finish();
}

#[test]
fn whom_nftables_drops_is_named() {
    let mut scene = Scene::new("guard-names").unwrap();
    scene.guard.files.bpf = "off";
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    let Host { v4, v6, .. } = scene.stranger;
    for (from, to) in [(v4, scene.worker.v4), (v6, scene.worker.v6)] {
        assert!(scene.is_shut(&scene.stranger, to, KUBELET));
        let source = format!("\"source\":\"{from}\"");
        let line = ["\"dropped\"", "\"port\":10250", &source];
        scene.guard.wait_for_log(&line).unwrap();
    }
    scene.finish();
}

#[test]
fn a_policy_of_another_format_leaves_what_was_ever_shut_shut() {
    let mut scene = Scene::new("guard-format").unwrap();
    scene.guard.files.extra_ports = vec![OPEN];
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    scene.guard.terminate().unwrap();
    let state = scene.guard.folder().join("state");
    let mut changed = 0;
    for entry in fs::read_dir(state).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let other = text.replacen("\"format\":4", "\"format\":99", 1);
        let other = other.replacen("\"format\": 4", "\"format\": 99", 1);
        changed += usize::from(other != text);
        fs::write(&path, other).unwrap();
    }
    assert_eq!(changed, 1);
    // The port stands in no file any more, either.
    scene.guard.files.extra_ports.clear();
    scene.guard.write_configuration().unwrap();
    scene.on_worker("nft delete table inet nodeguard");
    nodeguard::bpf::teardown(&scene.guard.pins()).unwrap();
    assert!(scene.reaches(&scene.stranger, scene.worker.v4, OPEN));
    let boot = scene.guard.run(&["boot"]).unwrap();
    assert!(boot.stderr.contains("format 99"), "{}", boot.stderr);
    assert!(scene.is_shut(&scene.stranger, scene.worker.v4, OPEN));
    assert!(scene.is_shut(&scene.stranger, scene.worker.v4, KUBELET));
    scene.finish();
}

/// This kernel has no IPVS. What stands in for it changes the port where IPVS does: behind every earlier look at the packet.
#[test]
fn what_ipvs_redirects_to_an_isolated_port_is_judged_behind_it() {
    let scene = Scene::new("guard-ipvs").unwrap();
    scene.guard.write().unwrap();
    let policy = load(&scene.guard.configuration()).unwrap().policy();
    let worker = &scene.worker.namespace;
    script(
        worker,
        &format!(
            "table inet redirects {{
               counter arrived {{ }}
               chain before {{ type filter hook input priority 98; tcp dport {OPEN} tcp dport set {KUBELET}; }}
               chain behind {{ type filter hook input priority 200; tcp dport {KUBELET} counter name arrived; }}; }}"
        ),
    );
    let arrives = |from: &Host| {
        let count = || scene.on_worker("nft list counter inet redirects arrived");
        let before = count();
        let _ = scene.is_shut(from, scene.worker.v4, OPEN);
        count() != before
    };
    let mut around = Surroundings::default();
    let mut nft = open(worker, Ownership::Never);
    nft.replace(&compile(&policy, &around)).unwrap();
    assert!(arrives(&scene.master), "nothing else stops a node's");
    around.has_ipvs = true;
    nft.replace(&compile(&policy, &around)).unwrap();
    // It may be a pod's that the node has masqueraded.
    assert!(!arrives(&scene.master));
    assert!(!arrives(&scene.stranger));
    scene.finish();
}

#[test]
fn xdp_is_left_out_where_it_does_harm_and_status_says_so() {
    let mut scene = Scene::new("guard-xdp").unwrap();
    scene.guard.files.bpf = "xdp";
    let pod = "link add name pod type veth peer name inner";
    ip(&scene.worker.namespace, pod);
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    let devices = scene.guard.status().unwrap().bpf.devices;
    let device = |name: &str| devices.iter().find(|it| it.name == name).unwrap();
    assert_eq!(device("eth0").attached, "xdp");
    assert_eq!(device("eth0").note, None);
    assert_eq!(device("pod").attached, "tcx");
    assert!(device("pod").note.is_some());
    scene.finish();
}
