//! Traffic that bypasses connection tracking, and a table that is full.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use harness::guard::nftables::script;
use harness::hosts::namespace::Host;
use harness::tool::Tool;
use harness::wait;
use nodeguard::conntrack_usage::ConntrackUsage;
use nodeguard::nft::conntrack::track;
use nodeguard::status::Health;

use crate::conntrack::{assert_cut_off, conntrack};
use crate::site::{Site, assert_carries, behind, connect, ip, reaches};

const PUBLIC: &str = "expose: [{ports: [443], from: [0.0.0.0/0, '::/0']}, {ports: [8080], from: [10.77.0.4], track: true}]";

fn edge() -> Site {
    let mut site = Site::new("edge");
    site.apply(PUBLIC, "");
    site
}

/// One short connection, which the client closes first.
fn visit(client: &Host, server: &Host, to: (IpAddr, u16)) {
    let (near, mut far, _listener) = connect(client, server, to);
    assert_carries(&far, &near);
    assert_carries(&near, &far);
    drop(near);
    assert_eq!(far.read(&mut [0]).unwrap(), 0);
}

#[test]
fn an_edge_host_tracks_neither_visitors_nor_its_own_connections() {
    let mut site = edge();
    // A new address must work without the daemon.
    site.guard.kill();
    let (node, other) = (&site.node, &site.neighbour);
    ip(&node.namespace, "address add 10.77.0.50/24 dev eth0");
    for address in [node.v4, node.v6, [10, 77, 0, 50].into()] {
        visit(other, node, (address, 443));
        visit(other, node, (address, 22));
    }
    visit(&site.peer, node, (node.v4, 2379));
    visit(node, node, (Ipv4Addr::LOCALHOST.into(), 8445));
    for address in [other.v4, other.v6] {
        visit(node, other, (address, 31390));
        assert!(
            reaches(&node.namespace, &SocketAddr::new(address, 81).to_string()),
            "a reset"
        );
    }
    assert_eq!(conntrack(&site, "-L -p tcp"), "");
    site.guard.start().unwrap();
    assert_eq!(site.dropped("unlisted"), 0);
    assert!(
        site.guard
            .status()
            .unwrap()
            .daemon
            .unwrap()
            .repairs
            .is_empty()
    );
}

#[test]
fn exposing_ephemeral_ports_leaves_the_hosts_own_connections_working() {
    let mut site = edge();
    site.apply("expose: [{ports: [32768-65535], from: [10.77.0.4]}]", "");
    assert!(reaches(&site.node.namespace, "10.77.0.5:81"));
    assert!(site.admits(&site.operator, 40000) && !site.admits(&site.neighbour, 40000));
}

#[test]
fn being_untracked_admits_nothing() {
    let mut site = edge();
    site.guard.files.bpf = "off";
    let (client, server, _listener) = connect(&site.neighbour, &site.node, (site.node.v4, 22));
    site.apply("ssh: {from: [10.77.0.4]}", "");
    assert_cut_off(&client, &server);
    let node = &site.node.namespace;
    let _at_ephemeral_port = node.run(|| TcpListener::bind("10.77.0.1:40000")).unwrap();
    script(
        node,
        "table ip other { chain c { type filter hook prerouting priority -300; notrack; }; }",
    );
    for port in [22, 443, 2379, 40000] {
        assert!(!site.admits(&site.neighbour, port), "{port}");
    }
    assert!(site.admits(&site.operator, 22));
}

#[test]
fn containers_on_an_edge_host_keep_their_nat() {
    let site = edge();
    let container = behind(&site.node, "docker0", "172.17.0");
    script(&site.node.namespace, "table ip docker {
            chain published { type nat hook prerouting priority -100; tcp dport 8080 dnat to 172.17.0.2; }
            chain outgoing { type nat hook postrouting priority 100; ip saddr 172.17.0.2 ip protocol tcp masquerade to :40000; }
        }");
    for (port, listener) in [(80, "0.0.0.0:40001"), (81, "0.0.0.0:40000")] {
        let _unrelated = site
            .node
            .namespace
            .run(|| TcpListener::bind(listener))
            .unwrap();
        let _server = site
            .neighbour
            .namespace
            .run(|| TcpListener::bind(("0.0.0.0", port)))
            .unwrap();
        assert!(reaches(&container, &format!("10.77.0.5:{port}")));
    }
    let _published = container.run(|| TcpListener::bind("0.0.0.0:8080")).unwrap();
    site.operator
        .namespace
        .run(|| TcpStream::connect("10.77.0.1:8080"))
        .unwrap();
}

#[test]
fn an_untracked_download_finds_the_path_mtu() {
    let site = edge();
    let visitor = behind(&site.neighbour, "narrow", "172.20.0");
    ip(
        &site.neighbour.namespace,
        "route add 172.20.0.2 dev narrow mtu lock 1200",
    );
    ip(
        &site.node.namespace,
        "route add 172.20.0.0/24 via 10.77.0.5",
    );
    let listener = site
        .node
        .namespace
        .run(|| TcpListener::bind("0.0.0.0:443"))
        .unwrap();
    let mut client = visitor.run(|| TcpStream::connect("10.77.0.1:443")).unwrap();
    listener.accept().unwrap().0.write_all(&[0; 8000]).unwrap();
    client.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    client.read_exact(&mut [0; 8000]).unwrap();
}

#[test]
fn an_untracked_connection_learns_that_its_ttl_has_expired() {
    let site = edge();
    let _beyond = behind(&site.neighbour, "far", "172.20.0");
    ip(
        &site.node.namespace,
        "route add 172.20.0.0/24 via 10.77.0.5",
    );
    let connected = site.node.namespace.run(|| {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
        socket.set_ttl_v4(1)?;
        socket.connect_timeout(
            &SocketAddr::from(([172, 20, 0, 2], 443)).into(),
            wait::PATIENCE,
        )
    });
    assert_eq!(
        connected.unwrap_err().kind(),
        std::io::ErrorKind::HostUnreachable
    );
}

#[test]
fn connections_survive_a_change_between_master_and_edge() {
    let mut site = Site::new("master");
    site.apply(PUBLIC, "");
    let incoming = connect(&site.neighbour, &site.node, (site.node.v4, 443));
    let outgoing = connect(&site.node, &site.neighbour, (site.neighbour.v4, 31390));
    for (role, entries) in [("edge", 0), ("master", 2)] {
        (site.guard.files.role, site.guard.files.peers[0].role) = (role, role);
        site.apply(PUBLIC, "");
        for (client, server, _) in [&incoming, &outgoing] {
            assert_carries(server, client);
            assert_carries(client, server);
        }
        wait::until_true(role, || {
            conntrack(&site, "-L -p tcp").lines().count() == entries
        })
        .unwrap();
    }
}

#[test]
fn everything_is_tracked_behind_another_default_deny_firewall() {
    let mut site = edge();
    let table = |rest| {
        format!(
            "nft 'table inet other {{ chain c {{ type filter hook input priority 0; ct state established accept; {rest}; }}; }}'"
        )
    };
    let iptables = |rest| {
        format!("iptables-nft -A INPUT -m state --state ESTABLISHED -j ACCEPT; iptables-nft {rest}")
    };
    for (command, denies) in [
        (table("policy drop"), true),
        (table("counter drop"), true),
        (table("reject"), true),
        (iptables("-A INPUT -j REJECT"), true),
        (iptables("-A INPUT -s 192.0.2.1 -j DROP"), false),
        (table("accept"), false),
    ] {
        let shell = Tool::new("sh").args(["-ec", &format!("nft flush ruleset; {command}")]);
        shell
            .namespace(Some(&site.node.namespace))
            .succeed()
            .unwrap();
        site.guard.kill();
        site.guard.start().unwrap();
        let status = site.guard.status().unwrap().text();
        assert_eq!(status.contains("another firewall"), denies, "{command}");
        visit(&site.node, &site.neighbour, (site.neighbour.v4, 31390));
    }
}

#[test]
fn tunnels_between_nodes_are_not_tracked() {
    let mut site = Site::new("worker");
    site.apply("", "tunnel: {device: gatehouse0}");
    for (host, own, other) in [(&site.node, 1, 2), (&site.peer, 2, 1)] {
        ip(
            &host.namespace,
            &format!(
                "link add flannel.1 up type vxlan id 1 remote 10.77.0.{other} dstport 8472; address add 10.244.0.{own}/24 dev flannel.1"
            ),
        );
    }
    visit(&site.peer, &site.node, ([10, 244, 0, 1].into(), 80));
    let exchange = |other: &Host, port: u16| {
        let near = site
            .node
            .namespace
            .run(|| UdpSocket::bind("0.0.0.0:51820"))
            .unwrap();
        let far = other
            .namespace
            .run(|| UdpSocket::bind(("0.0.0.0", port)))
            .unwrap();
        near.send_to(b"x", (other.v4, port)).unwrap();
        far.send_to(b"x", "10.77.0.1:51820").unwrap();
        near.set_read_timeout(Some(wait::PATIENCE)).unwrap();
        near.recv(&mut [0]).unwrap();
    };
    exchange(&site.peer, 51820);
    assert_eq!(conntrack(&site, "-L -p udp"), "");
    exchange(&site.neighbour, 51820);
    exchange(&site.peer, 53);
    let flows = conntrack(&site, "-L -p udp");
    assert!(
        flows.lines().count() == 2 && !flows.contains("UNREPLIED"),
        "{flows}"
    );
}

#[test]
fn a_full_table_is_reported_and_leaves_ssh_and_public_ports_open() {
    let mut site = edge();
    let node = site.node.clone();
    let limit = u32::try_from(node.namespace.run(ConntrackUsage::read).limit).unwrap();
    let flow = |number| {
        (
            (Ipv4Addr::from_bits(0x6440_0000 + number), 1).into(),
            ([192, 0, 2, 1], 1).into(),
        )
    };
    node.namespace
        .run(|| track(&Vec::from_iter((0..=limit).map(flow))))
        .unwrap_err();
    site.guard.wait_for_log(&["almost full"]).unwrap();
    let status = site.guard.status().unwrap();
    assert_eq!(status.health, Health::Degraded);
    assert!(status.text().contains("% full"), "{}", status.text());
    let metrics = site.guard.page("/metrics").unwrap();
    assert!(metrics.contains(&format!("nodeguard_conntrack_entries_limit {limit}")));
    assert!(!site.admits(&site.operator, 8080), "a tracked port");
    visit(&site.neighbour, &node, (node.v4, 22));
    visit(&site.neighbour, &node, (node.v4, 443));
    visit(&node, &site.neighbour, (site.neighbour.v4, 31390));

    (site.guard.files.role, site.guard.files.peers[0].role) = ("worker", "worker");
    site.guard.write().unwrap();
    wait::until_true("a worker's rules", || !site.admits(&site.neighbour, 443)).unwrap();
    assert!(site.admits(&site.neighbour, 22));
    site.guard.kill();
}
