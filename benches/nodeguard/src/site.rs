//! Where it happens: a sender, and a node for each contender of each group, each on a wire of its
//! own, all in network namespaces that have no name and nothing to do with the machine's network.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use harness::hosts::namespace::Namespace;
use harness::tool::Tool;
use nix::net::if_::if_nametoindex;
use socket2::{Domain, SockFilter, Socket, Type};

use crate::cell::{Cell, Family, Group, Scenario};
use crate::contender::{Contender, Hold, KUBE_PROXY, feed};
use crate::frames::{
    GATEWAY4, GATEWAY6, NODE_MAC, NODE4, NODE6, SENDER_MAC, SENDER_PORT, address, sources,
};
use crate::kernel;
use crate::sender::Sender;
use crate::window::{BATCH, BURST};

/// All of it.
#[derive(Debug)]
pub(crate) struct Site {
    /// Where the frames come from.
    pub(crate) sender: Namespace,
    pub(crate) nodes: Vec<Node>,
    /// Whether frames are made by programs.
    pub(crate) live: bool,
}

/// A contender's node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) group: Group,
    pub(crate) contender: Contender,
    pub(crate) namespace: Namespace,
    /// What sends the frames of each cell.
    pub(crate) senders: Vec<(Cell, Sender)>,
    pub(crate) hold: Hold,
    _sinks: Vec<Socket>,
}

/// What a node has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// Frames that came out of the wire.
    pub(crate) arrived: u64,
    /// Packets that came as far as a socket.
    pub(crate) passed: u64,
    /// Packets whose UDP checksum was wrong.
    pub(crate) damaged: u64,
}

impl Site {
    /// Builds everything. Programs that keep running run on core `core`.
    pub(crate) fn new(
        groups: &[Group],
        contenders: &[Contender],
        core: &'static str,
    ) -> Result<Self> {
        let sender = Namespace::new()?;
        sender.run(|| {
            // Its ends of the wires need no addresses, and are to say nothing of their own.
            sysctl("ipv6/conf/all/disable_ipv6", 1)?;
            sysctl("ipv6/conf/default/disable_ipv6", 1)
        })?;
        let live = sender.run(kernel::takes_live_frames)?;
        let mut site = Self {
            sender,
            nodes: Vec::new(),
            live,
        };
        for &group in groups {
            for &contender in contenders {
                let node = site
                    .node(group, contender, core)
                    .with_context(|| format!("{}, {}", group.name(), contender.name()))?;
                site.nodes.push(node);
            }
        }
        Ok(site)
    }

    /// The node of a contender.
    pub(crate) fn find(&self, group: Group, contender: Contender) -> Option<&Node> {
        let mut nodes = self.nodes.iter();
        nodes.find(|it| it.group == group && it.contender == contender)
    }

    fn node(&self, group: Group, contender: Contender, core: &'static str) -> Result<Node> {
        let namespace = Namespace::new()?;
        let wire = format!("wire{}", self.nodes.len());
        self.connect(&namespace, &wire)?;
        if group.role().is_worker() {
            feed(&namespace, "nft", &["-f", "-"], KUBE_PROXY)?;
        }
        let device = namespace.run(|| if_nametoindex("eth0"))?;
        let hold = match contender {
            // Nobody takes what is sent to it.
            Contender::Bare if !self.live => Hold::Nothing,
            _ => contender.install(group, &namespace, device, core)?,
        };
        let mut senders = Vec::new();
        self.sender.run(|| {
            let wire = if_nametoindex(wire.as_str())?;
            for cell in Cell::all(&[group]) {
                senders.push((cell, Sender::new(&cell, contender, wire, self.live)?));
            }
            anyhow::Ok(())
        })?;
        let mut sinks = Vec::new();
        // `drop` shares its port with `pass-peer`.
        for (cell, sender) in senders.iter().filter(|it| it.0.scenario != Scenario::Drop) {
            let socket = namespace.run(|| sink(cell))?;
            if cell.scenario.is_allowed() {
                self.establish(cell, sender, &socket)?;
            }
            sinks.push(socket);
        }
        Ok(Node {
            group,
            contender,
            namespace,
            senders,
            hold,
            _sinks: sinks,
        })
    }

    /// Makes the cell's flows established for connection tracking. The sources must send first, or
    /// every firewall would admit their packets as replies.
    fn establish(&self, cell: &Cell, sender: &Sender, socket: &Socket) -> Result<()> {
        if cell.scenario != Scenario::PassReply {
            // Sources are drawn at random: this many draws miss one in nine million.
            let count = (16 * u32::from(sources(cell))).next_multiple_of(BURST);
            self.sender.run(|| sender.send(count, BATCH))?;
        }
        for number in 1..=sources(cell) {
            let to = SocketAddr::new(address(cell.scenario, cell.family, number), SENDER_PORT);
            socket
                .send_to(b"hello", &to.into())
                .with_context(|| format!("send to {to}"))?;
        }
        Ok(())
    }

    fn connect(&self, node: &Namespace, wire: &str) -> Result<()> {
        node.run(|| {
            sysctl("ipv6/conf/default/accept_ra", 0)?;
            sysctl("ipv6/conf/default/accept_dad", 0)?;
            // A run takes minutes, and nobody is to be forgotten in it.
            for name in [
                "nf_conntrack_udp_timeout",
                "nf_conntrack_udp_timeout_stream",
            ] {
                sysctl(&format!("netfilter/{name}"), 7_200)?;
            }
            anyhow::Ok(())
        })?;
        let (near, far, inside) = (mac(SENDER_MAC), mac(NODE_MAC), node.path());
        lines(
            "ip",
            &self.sender,
            &format!(
                "link add name {wire} address {near} type veth peer name eth0 address {far} netns {inside}
link set {wire} up
"
            ),
        )?;
        lines(
            "ip",
            node,
            &format!(
                "address add {NODE4}/24 dev eth0
address add {NODE6}/64 dev eth0 nodad
link set eth0 up
neighbour replace {GATEWAY4} lladdr {near} dev eth0 nud permanent
neighbour replace {GATEWAY6} lladdr {near} dev eth0 nud permanent
route add 0.0.0.0/0 via {GATEWAY4}
route add ::/0 via {GATEWAY6} dev eth0
"
            ),
        )?;
        // Otherwise the wire takes no frames without a program behind it.
        let on = Tool::new("ethtool").args(["-K", "eth0", "gro", "on"]);
        on.namespace(Some(node)).succeed().map(drop)
    }
}

impl Node {
    pub(crate) fn seen(&self) -> Result<Seen> {
        self.namespace.run(|| {
            let read =
                |name: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{name}"));
            let (v4, v6, devices) = (read("snmp")?, read("snmp6")?, read("dev")?);
            Ok(Seen {
                arrived: arrived(&devices).context("eth0 has no counter")?,
                passed: udp4(&v4, "InErrors")? + udp6(&v6, "Udp6InErrors")?,
                damaged: udp4(&v4, "InCsumErrors")? + udp6(&v6, "Udp6InCsumErrors")?,
            })
        })
    }
}

/// A socket that discards the cell's packets, which the kernel counts.
fn sink(cell: &Cell) -> Result<Socket> {
    let (domain, own): (_, IpAddr) = match cell.family {
        Family::V4 => (Domain::IPV4, NODE4.into()),
        Family::V6 => (Domain::IPV6, NODE6.into()),
    };
    let socket = Socket::new(domain, Type::DGRAM, None)?;
    socket.bind(&SocketAddr::new(own, cell.port()).into())?;
    // BPF_RET | BPF_K, 0: of no packet are any bytes kept.
    socket.attach_filter(&[SockFilter::new(6, 0, 0, 0)])?;
    Ok(socket)
}

/// Frames received by `eth0`, from `/proc/net/dev`.
fn arrived(devices: &str) -> Option<u64> {
    let line = devices
        .lines()
        .find_map(|it| it.trim().strip_prefix("eth0:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// A field of the `Udp:` lines of `/proc/net/snmp`.
fn udp4(text: &str, name: &str) -> Result<u64> {
    let mut lines = text.lines().filter(|line| line.starts_with("Udp:"));
    let names = lines.next().unwrap_or_default().split(' ');
    let values = lines.next().unwrap_or_default().split(' ');
    let mut found = names.zip(values).filter(|(it, _)| *it == name);
    let (_, value) = found
        .next()
        .with_context(|| format!("no UDP counter {name}"))?;
    Ok(value.parse()?)
}

/// A line of `/proc/net/snmp6`.
fn udp6(text: &str, name: &str) -> Result<u64> {
    let mut lines = text.lines().map(|line| line.split_whitespace());
    let value = lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next())?);
    Ok(value
        .with_context(|| format!("no UDP counter {name}"))?
        .parse()?)
}

fn mac(bytes: [u8; 6]) -> String {
    bytes.map(|byte| format!("{byte:02x}")).join(":")
}

/// Sets a network parameter of the namespace of this thread.
pub(crate) fn sysctl(name: &str, value: u32) -> Result<()> {
    let path = format!("/proc/sys/net/{name}");
    std::fs::write(&path, value.to_string()).with_context(|| format!("write {path}"))
}

pub(crate) fn lines(program: &str, namespace: &Namespace, text: &str) -> Result<()> {
    let tool = Tool::new(program).args(["-batch", "-"]);
    let done = tool.namespace(Some(namespace)).input(text).succeed();
    done.map(drop).with_context(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_by_name() {
        let snmp = "Ip: A\nIp: 1\nUdp: InDatagrams NoPorts InErrors\nUdp: 5 6 7\n";
        assert_eq!(udp4(snmp, "InErrors").unwrap(), 7);
        assert!(udp4(snmp, "Nothing").is_err());
        assert_eq!(
            udp6("Udp6NoPorts   \t3\nUdp6InErrors\t9\n", "Udp6InErrors").unwrap(),
            9
        );
        let devices = "Inter-| Receive\n  eth0:  600  10 0 0\n    lo: 1 2\n";
        assert_eq!(arrived(devices), Some(10));
    }
}
