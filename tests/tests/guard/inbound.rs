//! Default deny with real connections: state, NAT, audit mode, the tunnel and the metrics page.

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, UdpSocket};

use harness::clients::http1::Connection;
use harness::guard::knock::{self, Response};
use harness::guard::nftables::{nft, script};
use harness::hosts::namespace::{Host, Namespace};
use harness::tool::Tool;
use harness::wait;
use socket2::Type;

use crate::site::{Site, assert_carries, behind, connect, ip, reaches};

#[test]
fn only_listed_sources_reach_a_node() {
    let mut site = Site::new("single");
    site.apply(
        "router_ports: [8443, 31390], ssh: {from: [10.77.0.4, 'fd77::4']}, \
         expose: [{ports: [30000-30100], from: [10.77.0.5, 'fd77::5']}]",
        "",
    );
    let ports = [22, 80, 8443, 10250, 30100, 30101, 31380, 31390];
    std::thread::scope(|scope| {
        for (host, open) in [
            (&site.peer, &ports[..]),
            (&site.router, &[8443, 31390]),
            (&site.operator, &[22]),
            (&site.neighbour, &[30100]),
        ] {
            for address in [site.node.v4, site.node.v6] {
                for port in ports {
                    let to = SocketAddr::new(address, port).to_string();
                    scope.spawn(move || {
                        assert_eq!(
                            reaches(&host.namespace, &to),
                            open.contains(&port),
                            "{} to {to}",
                            host.name
                        )
                    });
                }
            }
        }
    });
    // A reset and an ICMP error come back from an untrusted host.
    for address in [site.neighbour.v4, site.neighbour.v6] {
        for kind in [Type::STREAM, Type::DGRAM] {
            assert_eq!(
                knock::send(&site.node.namespace, (address, 9).into(), kind),
                Response::Refused
            );
        }
    }
    site.guard.wait_for_log(&["dropped", "unlisted"]).unwrap();
    for (line, says) in [
        ("10.77.0.4 10.77.0.1 22", "`ssh` opens"),
        (
            "10.77.0.5 10.96.0.10 53 --protocol udp",
            "Service addresses are closed",
        ),
        (
            "10.77.0.5 10.77.0.1 8 --protocol icmp",
            "no rule in `inbound`",
        ),
        ("10.77.0.5 10.77.0.1 0 --protocol 47 --reply", "pass: reply"),
        (
            "fe80::5 ff02::1 134 --protocol icmpv6",
            "pass: neighbour discovery",
        ),
        ("10.77.0.5 10.77.0.255 68 --protocol udp", "or DHCP"),
        (
            "10.244.1.2 169.254.7.7 80",
            "drop: the destination is link-local",
        ),
        (
            "10.244.1.2 10.77.0.1 80 --device eth0",
            "no rule in `inbound`",
        ),
    ] {
        let arguments: Vec<&str> = ["explain"].into_iter().chain(line.split(' ')).collect();
        let text = site.guard.run(&arguments).unwrap().stdout;
        assert!(text.contains(says), "{line}: {text}");
    }
}

#[test]
fn verify_finds_an_unlisted_port_that_is_open() {
    let mut site = Site::new("single");
    site.guard.files.peers.pop();
    site.apply("", "");
    let enforcing = site.guard.folder().join("copy.yaml");
    fs::copy(site.guard.configuration(), &enforcing).unwrap();
    for (mode, code) in [("enforce", 0), ("audit", 1)] {
        site.apply(&format!("mode: {mode}"), "");
        let tool = Tool::new(site.guard.program.to_str().unwrap())
            .args(["verify", "--config"])
            .args([&enforcing]);
        let output = tool.namespace(Some(&site.router.namespace)).run().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", output.stdout);
    }
}

/// The node has a pod at 10.244.1.2. The peer has one at 10.244.2.2, routed as by host-gw.
fn with_pods(site: &Site) -> [Namespace; 2] {
    let pods = [
        behind(&site.node, "cni0", "10.244.1"),
        behind(&site.peer, "cni0", "10.244.2"),
    ];
    ip(
        &site.node.namespace,
        "route add 10.244.2.0/24 via 10.77.0.2",
    );
    ip(
        &site.peer.namespace,
        "route add 10.244.1.0/24 via 10.77.0.1",
    );
    script(
        &site.node.namespace,
        "table ip services {
            chain before { type nat hook prerouting priority -100;
                ip daddr 10.96.0.1 dnat to 10.244.1.2
                tcp dport { 30080, 30081, 31390 } dnat to 10.244.2.2:80
                tcp dport 30099 dnat to 10.77.0.5:80
            }
            chain after { type nat hook postrouting priority 100;
                ct status dnat masquerade
                ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade
            }
        }",
    );
    pods
}

#[test]
fn a_neighbour_s_route_reaches_no_pod_and_no_service() {
    let mut site = Site::new("worker");
    let [local, remote] = with_pods(&site);
    let neighbour = site.neighbour.namespace.clone();
    ip(&neighbour, "route add default via 10.77.0.1");
    let targets = ["10.244.1.2:80", "10.244.1.1:22", "10.96.0.1:80"];
    assert_eq!(targets.map(|it| reaches(&neighbour, it)), [true; 3]);
    for (mode, bpf) in [("audit", "tcx"), ("enforce", "off")] {
        let before = site.dropped("cluster-range");
        site.guard.files.bpf = bpf;
        site.apply(
            &format!("mode: {mode}, expose: [{{ports: [30080], from: [10.77.0.5]}}]"),
            "",
        );
        assert_eq!(
            targets.map(|it| reaches(&neighbour, it)),
            [false; 3],
            "{mode}"
        );
        wait::until_true("host-gw", || reaches(&remote, "10.244.1.2:80")).unwrap();
        assert!(reaches(&local, "10.244.2.2:80") && reaches(&local, "10.77.0.5:80"));
        assert!(site.admits(&site.router, 31390) && site.admits(&site.neighbour, 30080));
        assert_eq!(site.admits(&site.neighbour, 30081), mode == "audit");
        assert!(site.dropped("cluster-range") >= before + 3);
    }
}

#[test]
fn no_dnat_takes_over_a_port_of_the_host() {
    for variant in ["legacy", "nft"] {
        let mut site = Site::new("single");
        let node = site.node.clone();
        // Every port leads to a pod that does not respond.
        ip(
            &node.namespace,
            "link add cni0 up arp off type veth; link set veth0 up; route add 10.244.1.0/24 dev cni0; route add fd44::/64 dev cni0",
        );
        script(
            &node.namespace,
            "table inet pod { chain c { type filter hook prerouting priority 0; ct status dnat drop; }; }",
        );
        for (program, pod) in [("iptables", "10.244.1.2"), ("ip6tables", "fd44::2")] {
            let rules = [
                "PREROUTING -i eth0 -p tcp",
                "PREROUTING -i eth0 -p udp",
                "OUTPUT -p tcp",
            ];
            let rules = rules
                .map(|it| format!("-A {it} -j DNAT --to-destination {pod}\n"))
                .concat();
            let tool = Tool::new(&format!("{program}-{variant}-restore"))
                .input(format!("*nat\n{rules}COMMIT\n"));
            tool.namespace(Some(&node.namespace)).succeed().unwrap();
        }
        assert!(!site.admits(&site.operator, 22), "without `inbound`");
        site.apply(
            "ssh: {ports: [22, 2222]}, expose: [{ports: [80, 9181], from: [10.77.0.4]}]",
            "tunnel: {device: gatehouse0}",
        );
        site.edit(
            "\"127.0.0.1:9901\"",
            "10.77.0.1:9190\nmetrics_allow: [10.77.0.4]",
        );
        assert!(site.admits(&site.operator, 22), "{variant}");
        assert!(
            reaches(&node.namespace, "10.77.0.2:22") && !reaches(&node.namespace, "10.77.0.4:22")
        );
        for (kind, ports, is_of_host) in [
            (Type::STREAM, &[22, 2222, 8443, 9181, 9190, 10250][..], true),
            (Type::DGRAM, &[68, 546, 8472, 51820], true),
            (Type::STREAM, &[80, 31390], false),
            (Type::DGRAM, &[22], false),
        ] {
            for to in ports
                .iter()
                .flat_map(|port| [node.v4, node.v6].map(|it| SocketAddr::new(it, *port)))
            {
                let response = knock::send(&site.peer.namespace, to, kind);
                assert_eq!(
                    response != Response::Silence,
                    is_of_host,
                    "{variant} {kind:?} {to}"
                );
            }
        }
    }
}

#[test]
fn an_open_connection_returns_to_the_cache_after_a_change() {
    let mut site = Site::new("worker");
    site.apply("", "");
    let node = site.node.clone();
    let (client, server, _listener) = connect(&site.peer, &node, (node.v4, 80));
    for port in [22, 23] {
        site.apply(&format!("ssh: {{ports: [{port}]}}"), "");
        let rules = nft(
            &node.namespace,
            &["list", "chain", "inet", "nodeguard", "prerouting"],
        )
        .stdout;
        let label = rules
            .split("ct label")
            .nth(1)
            .and_then(|it| it.split("iif").next())
            .unwrap()
            .trim_start_matches([' ', '=']);
        let table = format!("witness{port}");
        script(
            &node.namespace,
            &format!(
                "table inet {table} {{ chain c {{ type filter hook input priority 0; ct label == {label} counter; }}; }}"
            ),
        );
        wait::until_true("the current label", || {
            assert_carries(&client, &server);
            !nft(&node.namespace, &["list", "table", "inet", &table])
                .stdout
                .contains("packets 0")
        })
        .unwrap();
    }
}

#[test]
fn pods_reach_no_closed_destination_directly_or_through_a_service() {
    let mut site = Site::new("worker");
    let [pod, _remote] = with_pods(&site);
    site.apply("mode: audit", "");
    let attempts = || {
        [
            reaches(&pod, "10.77.0.5:80"),
            reaches(&pod, "10.77.0.1:30099"),
            site.admits(&site.peer, 30099),
        ]
    };
    assert_eq!(attempts(), [true; 3]);
    site.edit(
        "pods: {",
        "pods: {deny: [10.0.0.0/8], allow: [10.77.0.4], name_servers: [10.77.0.5], ",
    );
    assert_eq!(attempts(), [false; 3]);
    assert!(site.dropped("pod-egress") >= 3);
    for open in [
        "10.77.0.2:80",
        "10.244.2.2:80",
        "10.77.0.4:80",
        "10.77.0.5:53",
    ] {
        assert!(reaches(&pod, open), "{open}");
    }
    assert!(
        site.admits(&site.router, 31390),
        "replies to a closed range"
    );
    assert!(reaches(&site.node.namespace, "10.77.0.5:80"));
}

#[test]
fn devices_that_appear_after_boot_are_judged_without_a_daemon() {
    let mut site = Site::new("worker");
    site.apply("", "");
    site.guard.teardown().unwrap();
    assert!(site.guard.run(&["boot"]).unwrap().status.success());
    for (device, number) in ["eth1", "cni0", "veth12ab", "flannel.1", "docker0"]
        .into_iter()
        .zip(0..)
    {
        let inner = behind(&site.node, device, &format!("172.20.{number}"));
        assert!(reaches(&inner, "10.77.0.1:22"));
        assert_eq!(
            reaches(&inner, "10.77.0.1:80"),
            device != "eth1",
            "{device}"
        );
    }
    assert!(site.admits(&site.peer, 10250) && site.admits(&site.router, 31390));
}

#[test]
fn connections_survive_the_switch_and_a_removed_peer_is_cut_at_its_next_packet() {
    let mut site = Site::new("master");
    let (node, operator) = (&site.node, &site.operator);
    let ssh = connect(operator, node, (node.v4, 22));
    let outgoing = [operator.v4, operator.v6].map(|it| connect(node, operator, (it, 9443)));
    let of_peer = [(2379, "stranger"), (80, "unlisted")]
        .map(|(port, reason)| (connect(&site.peer, node, (node.v4, port)), reason));
    site.apply("", "");
    // The servers speak first, which would make connection tracking take them for the clients.
    for (client, server, _) in [
        &ssh,
        &outgoing[0],
        &outgoing[1],
        &of_peer[0].0,
        &of_peer[1].0,
    ] {
        assert_carries(server, client);
        assert_carries(client, server);
    }
    site.guard.files.peers.pop();
    site.apply("", "");
    for ((mut client, server, _), reason) in of_peer {
        let before = site.dropped(reason);
        client.write_all(b"x").unwrap();
        wait::until_true("a drop", || site.dropped(reason) > before).unwrap();
        server.set_nonblocking(true).unwrap();
        assert!(server.peek(&mut [0]).is_err(), "{reason}");
    }
}

fn send_datagrams(from: &Host, to: &Host, ports: impl IntoIterator<Item = u16>) {
    // Resolves the address first, so that no datagram waits in a short queue.
    assert!(reaches(&from.namespace, &format!("{}:22", to.v4)));
    let socket = from.namespace.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    for port in ports {
        socket.send_to(b"x", (to.v4, port)).unwrap();
    }
}

#[test]
fn a_flood_adds_nothing_to_connection_tracking() {
    let mut site = Site::new("master");
    site.apply("", "");
    send_datagrams(&site.neighbour, &site.node, 40_000..45_000);
    wait::until_true("the drops", || site.dropped("unlisted") >= 5000).unwrap();
    let count = site
        .node
        .namespace
        .run(|| fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count"));
    assert!(count.unwrap().trim().parse::<u32>().unwrap() < 10);
}

#[test]
fn audit_mode_reports_by_source_and_port_and_keeps_isolated_ports_closed() {
    let mut site = Site::new("worker");
    site.apply("mode: audit", "");
    assert!(!site.admits(&site.neighbour, 10250) && !site.admits(&site.router, 10250));
    send_datagrams(&site.operator, &site.node, [161; 3]);
    assert!(site.admits(&site.neighbour, 9100));
    let status = site.guard.run(&["status", "--json"]).unwrap().stdout;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let expected = serde_json::json!({"mode": "audit", "confirmation": "confirmed", "audited_packets": 4, "denied_ranges": 0, "audited": [
        {"source": "10.77.0.4", "protocol": "udp", "port": 161, "packets": 3},
        {"source": "10.77.0.5", "protocol": "tcp", "port": 9100, "packets": 1},
    ]});
    assert_eq!(status["inbound"], expected);
    assert!(
        site.guard
            .page("/metrics")
            .unwrap()
            .contains("nodeguard_audited_packets_total 4\n")
    );

    site.apply(
        "mode: audit, expose: [{ports: [161], protocol: udp, from: [10.77.0.4]}]",
        "",
    );
    let audited = || site.guard.status().unwrap().inbound.unwrap().audited;
    assert_eq!(audited().len(), 1);
    send_datagrams(&site.neighbour, &site.node, 40_000..45_000);
    assert!(
        site.admits(&site.operator, 80),
        "a full report drops nothing"
    );
    assert!((3..20).contains(&audited().len()));
}

/// VXLAN stands in for WireGuard: the guard sees only a device's name and a UDP port.
#[test]
fn a_required_tunnel_closes_the_uplink_to_nodes() {
    let mut site = Site::new("master");
    let (node, peer) = (site.node.clone(), site.peer.clone());
    let create = |host: &Host, other: &Host| {
        let (own, far) = (host.v4, other.v4);
        ip(
            &host.namespace,
            &format!(
                "link add gatehouse0 address 02:00:00:00:00:{} up type vxlan id 7 remote {far} dstport 51820; \
             address add {own} dev gatehouse0; route add {far} dev gatehouse0 table 7",
                &host.mac[15..]
            ),
        );
    };
    let route =
        |host: &Host, verb| ip(&host.namespace, &format!("rule {verb} ipproto tcp table 7"));
    let open = |site: &Site| [2379, 80, 22].map(|port| site.admits(&peer, port));
    site.apply("", "tunnel: {device: gatehouse0}");
    assert_eq!(open(&site), [true; 3], "before the device exists");
    create(&node, &peer);
    create(&peer, &node);
    for (host, verb) in [(&peer, "add"), (&node, "add"), (&peer, "delete")] {
        route(host, verb);
        assert_eq!(open(&site), [true; 3], "{verb} on {}", host.name);
    }
    site.apply(
        "mode: audit",
        "tunnel: {device: gatehouse0, required: true}",
    );
    assert_eq!(open(&site), [false, false, true]);
    assert!(!reaches(&node.namespace, "10.77.0.2:80"), "a plain reply");
    assert!(site.dropped("plaintext") >= 3);
    route(&peer, "add");
    assert_eq!(open(&site), [true; 3]);
    site.guard.kill();
    ip(&node.namespace, "link delete gatehouse0");
    create(&node, &peer);
    assert_eq!(open(&site), [true; 3], "a new device, without the daemon");
}

#[test]
fn metrics_are_served_to_listed_sources_only() {
    let mut site = Site::new("worker");
    for mode in ["enforce", "audit"] {
        site.apply(&format!("mode: {mode}"), "");
        site.edit(
            "\"127.0.0.1:9901\"",
            "10.77.0.1:9190\nmetrics_allow: [10.77.0.4]",
        );
        let scrapes = |host: &Host| {
            let request = "GET /metrics HTTP/1.1\r\nHost: 10.77.0.1\r\n\r\n";
            let page = (site.node.v4, 9190).into();
            let response = host
                .namespace
                .run(|| Connection::plain(page)?.exchange(request));
            response.is_ok_and(|it| it.status == 200)
        };
        wait::until_true("the page", || scrapes(&site.operator)).unwrap();
        assert!(!scrapes(&site.peer));
        assert_eq!(site.admits(&site.neighbour, 9190), mode == "audit");
    }
}

#[test]
fn contradictory_settings_are_rejected() {
    let mut site = Site::new("worker");
    let inbound = |fields: &str| format!("inbound: {{services: [], {fields}}}\n");
    let expose = |fields: &str| inbound(&format!("expose: [{{from: [10.0.0.1], {fields}}}]"));
    for (more, says) in [
        (
            expose("ports: [30000-32767]"),
            "port 31380 (ingress-http) is isolated",
        ),
        (expose("ports: [8472], protocol: udp"), "port 8472"),
        (expose("protocol: udp"), "missing field `ports`"),
        (expose("ports: [80], protocol: vrrp"), "vrrp has no ports"),
        (expose("protocol: 60"), "extension header"),
        (expose("protocol: ping"), "not a protocol"),
        (expose("protocol: esp, track: false"), "can be untracked"),
        (
            expose("ports: [80], to: [10.244.0.9]"),
            "overlaps 10.244.0.0/16",
        ),
        (expose("ports: [80], to: ['fd00::1']"), "IP version"),
        (expose("ports: [90-80]"), "not a port or port range"),
        (inbound("expose: [{ports: [80]}]"), "missing field `from`"),
        (inbound("ssh: {ports: [10250]}"), "port 10250"),
        (inbound("internal_devices: ['*']"), "not a device name"),
        (
            inbound("") + "tunnel: {device: veth0}",
            "matches `inbound.internal_devices`",
        ),
        (
            inbound("") + "tunnel: {device: wg0, port: 8472}",
            "port 8472",
        ),
        (
            "inbound: {services: [10.0.0.0/8]}".into(),
            "contains this node's address",
        ),
        ("tunnel: {device: wg0}".into(), "requires `inbound`"),
        (
            "metrics_allow: [10.0.0.9]".into(),
            "cannot reach the metrics page",
        ),
    ] {
        site.guard.files.more = more;
        site.guard.write().unwrap();
        let reasons = site.guard.reload(true).unwrap().unwrap_err().join("\n");
        assert!(reasons.contains(says), "{says}: {reasons}");
    }
}

#[test]
fn an_address_that_only_dnat_knows_can_be_exposed() {
    let mut site = Site::new("worker");
    let _pod = behind(&site.node, "cni0", "10.244.1");
    script(
        &site.node.namespace,
        "table ip lb { chain c { type nat hook prerouting priority -100; ip daddr 203.0.113.0/24 dnat to 10.244.1.2; }; }",
    );
    for host in [&site.operator, &site.neighbour] {
        ip(&host.namespace, "route add 203.0.113.0/24 via 10.77.0.1");
    }
    site.apply(
        "expose: [{ports: [80], from: [10.77.0.4], to: [203.0.113.8]}]",
        "",
    );
    assert!(reaches(&site.operator.namespace, "203.0.113.8:80"));
    assert!(!reaches(&site.operator.namespace, "203.0.113.9:80"));
    assert!(!reaches(&site.neighbour.namespace, "203.0.113.8:80"));
    assert!(!site.admits(&site.operator, 80));
}

#[test]
fn peers_reach_a_macvlan_of_a_bridge() {
    let mut site = Site::new("worker");
    site.apply("", "");
    let node = &site.node.namespace;
    ip(
        node,
        "link add br0 up type bridge; link set eth0 master br0; address flush dev eth0; \
         link add mv0 link br0 up type macvlan mode bridge; address add 10.77.0.1/24 dev mv0",
    );
    node.run(|| std::fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "1"))
        .unwrap();
    wait::until_true("the peer and the router", || {
        site.admits(&site.peer, 10250) && site.admits(&site.router, 31390)
    })
    .unwrap();
    assert!(!site.admits(&site.neighbour, 10250));
}

#[test]
fn a_master_gets_replies_on_an_isolated_port() {
    let mut site = Site::new("master");
    site.apply("", "");
    let node = &site.node.namespace;
    node.run(|| std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "10257 10257"))
        .unwrap();
    assert!(reaches(node, "10.77.0.5:80"));
    assert!(!site.admits(&site.neighbour, 10257));
}
