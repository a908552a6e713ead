//! The deny list of an edge host.

use std::fmt::Write as _;
use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;

use harness::{folder, wait};
use nodeguard::status::Health;

use crate::site::{Site, assert_carries, behind, connect, reaches};

/// The site's own networks, as in a published list of addresses that are not routed on the internet.
const EVERYBODY: &str = "10.0.0.0/8\n127.0.0.0/8\n172.16.0.0/12\nfd00::/8\n";
const NEIGHBOUR: &str = "10.77.0.5\nfd77::5\n";

/// An edge host with the public TCP and UDP ports 53 and 443, and port 9000 for the neighbour alone.
fn edge(bpf: &'static str, list: &str) -> (Site, PathBuf) {
    let mut site = Site::new("edge");
    site.guard.files.bpf = bpf;
    let file = site.guard.configuration().with_file_name("deny.txt");
    folder::write(&file, list).unwrap();
    site.apply(
        "deny: {files: [deny.txt]}, expose: [{ports: [53, 443], from: [0.0.0.0/0, '::/0']}, \
         {ports: [53, 443], protocol: udp, from: [0.0.0.0/0, '::/0']}, {ports: [9000], from: [10.77.0.5]}]",
        "",
    );
    (site, file)
}

fn denied_packets(site: &Site, plane: &str) -> u64 {
    let drops = site.guard.status().unwrap().drops;
    let denied = drops
        .iter()
        .filter(|it| it.reason == "deny-list" && it.plane == plane);
    denied.map(|it| it.packets).sum()
}

#[test]
fn each_plane_drops_connections_and_datagrams_of_listed_sources() {
    for (bpf, plane) in [("tcx", "bpf"), ("xdp", "bpf"), ("off", "nftables")] {
        let (site, _) = edge(bpf, NEIGHBOUR);
        for node in [site.node.v4, site.node.v6] {
            let public = SocketAddr::new(node, 443);
            assert!(reaches(&site.operator.namespace, &public.to_string()));
            assert!(
                !reaches(&site.neighbour.namespace, &public.to_string()),
                "{bpf}"
            );

            let server = site.node.namespace.run(|| UdpSocket::bind(public)).unwrap();
            server.set_read_timeout(Some(wait::PATIENCE)).unwrap();
            let before = denied_packets(&site, plane);
            for (host, payload) in [(&site.neighbour, b"denied"), (&site.operator, b"wanted")] {
                let source = if node.is_ipv4() { host.v4 } else { host.v6 };
                let client = host.namespace.run(|| UdpSocket::bind((source, 0))).unwrap();
                client.send_to(payload, public).unwrap();
            }
            wait::until_true("the drop", || denied_packets(&site, plane) > before).unwrap();
            let mut payload = [0; 6];
            server.recv(&mut payload).unwrap();
            assert_eq!(&payload, b"wanted");
        }
        assert_eq!(
            site.dropped("deny-list"),
            denied_packets(&site, plane),
            "{bpf}"
        );
    }
}

#[test]
fn a_listed_resolver_reaches_the_name_server() {
    for bpf in ["tcx", "off"] {
        let (site, _) = edge(bpf, NEIGHBOUR);
        assert!(site.admits(&site.neighbour, 53) && !site.admits(&site.neighbour, 443));
        let address = SocketAddr::new(site.node.v4, 53);
        let server = site
            .node
            .namespace
            .run(|| UdpSocket::bind(address))
            .unwrap();
        server.set_read_timeout(Some(wait::PATIENCE)).unwrap();
        let resolver = site
            .neighbour
            .namespace
            .run(|| UdpSocket::bind("0.0.0.0:0"));
        resolver.unwrap().send_to(b"query", address).unwrap();
        assert_eq!(server.recv(&mut [0; 9]).unwrap(), 5, "{bpf}");
    }
}

#[test]
fn a_list_with_private_ranges_closes_only_the_public_ports_to_visitors() {
    let (site, _) = edge("tcx", EVERYBODY);
    assert!(!site.admits(&site.neighbour, 443));
    assert!(site.admits(&site.neighbour, 22) && site.admits(&site.neighbour, 9000));
    for host in [&site.peer, &site.router, &site.node] {
        assert!(site.admits(host, 443), "{}", host.v4);
    }
    assert!(reaches(&site.node.namespace, "127.0.0.1:443"));
    assert!(reaches(
        &behind(&site.node, "docker0", "172.17.0"),
        "10.77.0.1:443"
    ));
    let (client, server, _listener) =
        connect(&site.node, &site.neighbour, (site.neighbour.v4, 443));
    assert_carries(&server, &client);
}

#[test]
fn a_changed_file_resets_the_connections_of_newly_listed_sources_and_no_others() {
    let (site, file) = edge("tcx", "# nobody yet\n");
    let dual_stack = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 443));
    let listener = site
        .node
        .namespace
        .run(|| TcpListener::bind(dual_stack))
        .unwrap();
    let open = |host: &harness::hosts::namespace::Host, node: IpAddr| {
        let client = host
            .namespace
            .run(|| TcpStream::connect((node, 443)))
            .unwrap();
        (client, listener.accept().unwrap().0)
    };
    let denied = [site.node.v4, site.node.v6].map(|node| open(&site.neighbour, node));
    let (visitor, visitors_server) = open(&site.operator, site.node.v4);
    let (ssh, ssh_server, _listener) = connect(&site.neighbour, &site.node, (site.node.v4, 22));

    folder::write(&file, NEIGHBOUR).unwrap();
    for (mut client, _server) in denied {
        client.set_read_timeout(Some(wait::PATIENCE)).unwrap();
        assert_eq!(
            client.read(&mut [0]).unwrap_err().kind(),
            ErrorKind::ConnectionReset
        );
    }
    assert_carries(&visitor, &visitors_server);
    assert_carries(&ssh, &ssh_server);
    open(&site.operator, site.node.v6);

    folder::write(&file, "").unwrap();
    wait::until_true("the source is admitted again", || {
        site.admits(&site.neighbour, 443)
    })
    .unwrap();
}

#[test]
fn a_long_list_outlasts_an_invalid_file_and_a_restart() {
    let mut list = NEIGHBOUR.to_owned();
    for number in 0..5_000_u32 {
        // Half of them touch their neighbour.
        let base = 0x2000_0000 + 512 * (number / 2) + 128 * (number % 2);
        writeln!(list, "{}/25", Ipv4Addr::from(base)).unwrap();
        writeln!(list, "2001:db8:{number:x}::/48").unwrap();
    }
    let (mut site, file) = edge("tcx", &list);
    folder::write(&file, "192.0.2.1\n<html>\n").unwrap();
    let reasons = site.guard.reload(false).unwrap().unwrap_err();
    assert!(
        format!("{reasons:?}").contains("deny.txt:2:1"),
        "{reasons:?}"
    );
    site.guard.kill();
    site.guard.start().unwrap();
    assert!(!site.admits(&site.neighbour, 443) && site.admits(&site.operator, 443));
    assert!(denied_packets(&site, "bpf") > 0);

    folder::write(&file, list.replace(NEIGHBOUR, "10.77.0.4\n")).unwrap();
    site.guard.reload(false).unwrap().unwrap();
    assert!(site.admits(&site.neighbour, 443) && !site.admits(&site.operator, 443));
    let status = site.guard.status().unwrap();
    assert_eq!(status.health, Health::Ok, "{status:?}");
    assert_eq!(status.inbound.unwrap().denied_ranges, 10_001);
    assert!(status.daemon.unwrap().repairs.is_empty());
}
