//! BPF drops unlisted UDP, and passes every datagram of a tracked flow.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use harness::guard::nftables::script;
use harness::hosts::namespace::Namespace;
use harness::wait;

use crate::site::{Site, behind, reaches};

const UNLISTED_PORT: u16 = 40_000;
const EXPOSED_PORT: u16 = 4_000;

fn bind(namespace: &Namespace, address: impl Into<SocketAddr>) -> UdpSocket {
    let address = address.into();
    let socket = namespace.run(|| UdpSocket::bind(address)).unwrap();
    socket.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    socket
}

/// Sends a datagram, and returns the source address that the receiver sees.
#[track_caller]
fn deliver(from: &UdpSocket, to: SocketAddr, receiver: &UdpSocket) -> SocketAddr {
    from.send_to(b"wanted", to).unwrap();
    let mut buffer = [0; 16];
    let (length, source) = receiver.recv_from(&mut buffer).unwrap();
    assert_eq!(&buffer[..length], b"wanted");
    source
}

/// The unlisted packets that BPF and nftables have dropped.
fn unlisted_drops(site: &Site) -> [u64; 2] {
    let drops = site.guard.status().unwrap().drops;
    ["bpf", "nftables"].map(|plane| {
        let unlisted = drops.iter().filter(|it| it.reason == "unlisted");
        let of_plane = unlisted.filter(|it| it.plane == plane);
        of_plane.map(|it| it.packets).sum()
    })
}

/// Checks both directions of one address family, between the node and an untrusted neighbour.
fn assert_only_flows_pass(site: &Site, node: IpAddr, neighbour: IpAddr) {
    let client = bind(&site.node.namespace, (node, UNLISTED_PORT));
    let exposed = bind(&site.node.namespace, (node, EXPOSED_PORT));
    let server = bind(&site.neighbour.namespace, (neighbour, 53));
    let other_port = bind(&site.neighbour.namespace, (neighbour, 54));
    deliver(&server, (node, EXPOSED_PORT).into(), &exposed);

    let [by_bpf, by_nftables] = unlisted_drops(site);
    server.send_to(b"early", (node, UNLISTED_PORT)).unwrap();
    wait::until_true("the drop", || unlisted_drops(site) != [by_bpf, by_nftables]).unwrap();
    let source = deliver(&client, (neighbour, 53).into(), &server);
    other_port.send_to(b"other", source).unwrap();
    deliver(&server, source, &client);
    assert_eq!(unlisted_drops(site), [by_bpf + 2, by_nftables]);
}

#[test]
fn bpf_drops_unlisted_datagrams_and_passes_replies() {
    for (role, mode) in [("edge", "tcx"), ("master", "tcx"), ("worker", "xdp")] {
        let mut site = Site::new(role);
        site.guard.files.bpf = mode;
        site.apply(&exposed_port(), "");
        assert_only_flows_pass(&site, site.node.v4, site.neighbour.v4);
        assert_only_flows_pass(&site, site.node.v6, site.neighbour.v6);
    }
}

#[test]
fn bpf_passes_replies_to_a_masqueraded_pod_also_across_a_restart() {
    let mut site = Site::new("worker");
    let pod = behind(&site.node, "cni0", "10.244.1");
    script(
        &site.node.namespace,
        "table ip pods { chain out { type nat hook postrouting priority 100; ip saddr 10.244.0.0/16 masquerade random; }; }",
    );
    site.apply("", "");
    assert!(reaches(&pod, "10.77.0.5:80"));
    let client = bind(&pod, ([10, 244, 1, 2], 0));
    let server = bind(&site.neighbour.namespace, (site.neighbour.v4, 53));
    let source = deliver(&client, server.local_addr().unwrap(), &server);
    assert_eq!(source.ip(), site.node.v4);
    deliver(&server, source, &client);

    site.guard.kill();
    deliver(&server, source, &client);
    site.guard.start().unwrap();
    deliver(&server, source, &client);
    let other_port = bind(&site.neighbour.namespace, (site.neighbour.v4, 54));
    other_port.send_to(b"other", (site.node.v4, 9)).unwrap();
    wait::until_true("the drop", || unlisted_drops(&site) == [1, 0]).unwrap();
}

fn exposed_port() -> String {
    format!("expose: [{{ports: [{EXPOSED_PORT}], protocol: udp, from: [10.77.0.5, 'fd77::5']}}]")
}
