//! A guarded node among other hosts, and connections between them.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};

use harness::guard::knock::{self, Response};
use harness::guard::{Guard, Peer};
use harness::hosts::namespace::{Host, Namespace, Network};
use harness::tool::Tool;
use harness::{folder, wait};
use socket2::Type;

/// A guarded node (10.77.0.1), another node (.2), a router (.3), an operator (.4) and a neighbour (.5).
pub(crate) struct Site {
    pub(crate) guard: Guard,
    pub(crate) node: Host,
    pub(crate) peer: Host,
    pub(crate) router: Host,
    pub(crate) operator: Host,
    pub(crate) neighbour: Host,
}

impl Site {
    /// The guard runs without default deny.
    pub(crate) fn new(role: &'static str) -> Self {
        let mut network = Network::new().unwrap();
        let [node, peer, router, operator, neighbour] =
            ["node", "peer", "router", "operator", "neighbour"].map(|it| network.host(it).unwrap());
        let mut guard = Guard::inside(&node.namespace, Peer::of(&node, role), "inbound").unwrap();
        guard.files.peers.push(Peer::of(&peer, "single"));
        guard.files.routers = vec![("edge", format!("{}, '{}'", router.v4, router.v6))];
        guard.write().unwrap();
        guard.start().unwrap();
        Self {
            guard,
            node,
            peer,
            router,
            operator,
            neighbour,
        }
    }

    /// Applies these fields of `inbound`, followed by top-level lines.
    pub(crate) fn apply(&mut self, inbound: &str, more: &str) {
        self.guard.files.more = format!("inbound: {{services: [10.96.0.0/16], {inbound}}}\n{more}");
        self.guard.write().unwrap();
        self.guard.reload(false).unwrap().unwrap();
    }

    pub(crate) fn edit(&self, old: &str, new: &str) {
        let file = self.guard.configuration();
        folder::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
        self.guard.reload(false).unwrap().unwrap();
    }

    pub(crate) fn admits(&self, from: &Host, port: u16) -> bool {
        reaches(&from.namespace, &format!("{}:{port}", self.node.v4))
    }

    pub(crate) fn dropped(&self, reason: &str) -> u64 {
        let drops = self.guard.status().unwrap().drops;
        drops
            .iter()
            .filter(|it| it.reason == reason)
            .map(|it| it.packets)
            .sum()
    }
}

/// Runs `ip` commands that are separated by `;`.
pub(crate) fn ip(namespace: &Namespace, commands: &str) {
    let tool = Tool::new("ip")
        .args(["-batch", "-"])
        .input(commands.replace(';', "\n") + "\n");
    tool.namespace(Some(namespace)).succeed().unwrap();
}

/// Whether a SYN gets any response.
pub(crate) fn reaches(from: &Namespace, to: &str) -> bool {
    knock::send(from, to.parse().unwrap(), Type::STREAM) != Response::Silence
}

/// A namespace at `NETWORK.2`, behind a new device of the host at `NETWORK.1`.
pub(crate) fn behind(host: &Host, device: &str, network: &str) -> Namespace {
    let inner = Namespace::new().unwrap();
    let far = inner.path();
    ip(
        &host.namespace,
        &format!(
            "link add {device} up type veth peer eth0 netns {far}; address add {network}.1/24 dev {device}"
        ),
    );
    ip(
        &inner,
        &format!(
            "link set eth0 up; address add {network}.2/24 dev eth0; route add default via {network}.1"
        ),
    );
    host.namespace
        .run(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .unwrap();
    host.namespace.wait_for_links().unwrap();
    inner.wait_for_links().unwrap();
    inner
}

/// The client's end, the server's end and the listener.
pub(crate) fn connect(
    client: &Host,
    server: &Host,
    to: (IpAddr, u16),
) -> (TcpStream, TcpStream, TcpListener) {
    let listener = server.namespace.run(|| TcpListener::bind(to)).unwrap();
    let stream = client
        .namespace
        .run(|| TcpStream::connect_timeout(&to.into(), wait::PATIENCE));
    (stream.unwrap(), listener.accept().unwrap().0, listener)
}

#[track_caller]
pub(crate) fn assert_carries(mut from: &TcpStream, mut to: &TcpStream) {
    from.write_all(b"x").unwrap();
    to.set_read_timeout(Some(wait::PATIENCE)).unwrap();
    to.read_exact(&mut [0]).unwrap();
}

#[test]
fn a_new_link_carries_its_first_packet() {
    let mut network = Network::new().unwrap();
    let host = network.host("host").unwrap();
    for number in 0..30 {
        let inner = behind(&host, &format!("link{number}"), &format!("172.20.{number}"));
        assert!(reaches(&inner, "10.77.0.1:22"), "direct link {number}");
        let other = network.host("other").unwrap();
        assert!(reaches(&other.namespace, "10.77.0.1:22"), "port {number}");
    }
}
