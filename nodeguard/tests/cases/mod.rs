//! Seeded policies and packets for one node, shared by the tests with and without a kernel.

use std::net::IpAddr;

use config::guard::{GuardConfig, IpProtocol, PeerFile, Protocol};
use config::net::IpRange;
use nodeguard::load::Loaded;
use nodeguard::policy::Policy;
use nodeguard::policy::inbound::{DHCP_PORT, DHCPV6_PORT, Link, within};
use nodeguard::verdict::{Packet, Reason, Stage, Verdict, Way, judge};

/// The node's devices: two uplinks, two internal ones and the tunnel.
pub(crate) const DEVICES: [&str; 5] = ["eth0", "cni0x", "cni0", "flannel.1", "gatehouse0"];

/// Its addresses. The first two are in the files.
pub(crate) const ADDRESSES: [(&str, &str); 7] = [
    ("10.0.0.11", "eth0"),
    ("fd00::11", "eth0"),
    ("10.0.0.99", "cni0x"),
    ("fd00::99", "gatehouse0"),
    ("10.244.1.1", "cni0"),
    ("fd44:1::1", "cni0"),
    ("fe80::11", "eth0"),
];

/// Its routes with their gateways, the most specific last.
pub(crate) const ROUTES: [(&str, &str, Option<&str>); 8] = [
    ("0.0.0.0/0", "eth0", None),
    ("::/0", "eth0", None),
    ("10.244.1.0/24", "cni0", None),
    ("fd44:1::/64", "cni0", None),
    ("10.244.2.0/24", "eth0", Some("10.0.0.12")),
    ("fd44:2::/64", "eth0", Some("fd00::12")),
    ("10.244.3.0/24", "flannel.1", None),
    ("fd44:3::/64", "flannel.1", None),
];

/// Where sources and destinations are drawn from.
const HOSTS: [[&str; 2]; 15] = [
    ["10.0.0.1", "fd00::1"],             // a master
    ["10.0.0.11", "fd00::11"],           // this node
    ["10.0.0.12", "fd00::12"],           // a worker
    ["10.0.0.99", "fd00::99"],           // this node, but in no file
    ["10.244.1.0/30", "fd44:1::/126"],   // its bridge and pods
    ["10.244.2.0/24", "fd44:2::/64"],    // pods behind host-gw
    ["10.244.3.0/24", "fd44:3::/64"],    // pods behind VXLAN
    ["10.244.0.0/15", "fd44::/15"],      // the pod range and beyond
    ["10.96.0.0/15", "fd96::/15"],       // the Service range and beyond
    ["192.0.2.1", "2001:db8::1"],        // a router
    ["192.0.2.0/24", "2001:db8:1::/63"], // a range of routers and beyond
    OUTSIDE,
    OUTSIDE,
    OUTSIDE,
    ["198.18.0.0/15", "2001:db8::/32"],
];

/// What generated lists of sources and destinations are parts of.
const OUTSIDE: [&str; 2] = ["198.51.100.0/28", "2001:db8:2::/124"];

const ONLY_DESTINATIONS: [[&str; 2]; 4] = [
    ["127.0.0.1", "fe80::11"],
    ["224.0.0.0/24", "ff02::/120"],
    ["255.255.255.255", "ff02::1"],
    ["169.254.0.0/16", "fe80::/64"],
];

/// A packet and the device that it arrives on.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) packet: Packet,
    pub(crate) device: &'static str,
}

/// SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.next().is_multiple_of(count)
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.next() as usize % items.len()]
    }

    fn address(&mut self, range: &str) -> IpAddr {
        let range: IpRange = range.parse().unwrap();
        let (bits, prefix) = (
            u128::from(self.next()) << 64 | u128::from(self.next()),
            range.prefix().into(),
        );
        match range.base() {
            IpAddr::V4(it) => {
                IpAddr::V4((it.to_bits() | (bits as u32).unbounded_shr(prefix)).into())
            }
            IpAddr::V6(it) => IpAddr::V6((it.to_bits() | bits.unbounded_shr(prefix)).into()),
        }
    }

    /// A YAML list of ranges that may overlap.
    fn ranges(&mut self) -> String {
        let ranges = [(0, 32_u8), (0, 32), (1, 128), (1, 128)].map(|(family, width)| {
            let prefix = width.saturating_sub(self.pick(&[0, 1, 2, 2, 3, 3, 4, 128]));
            IpRange::around(self.address(OUTSIDE[family]), prefix).to_string()
        });
        format!("{ranges:?}")
    }

    /// A `nodeguard.yaml`.
    pub(crate) fn config(&mut self) -> String {
        let role = self.pick(&["master", "worker", "single", "edge"]);
        let mut text = format!(
            "cluster: acme\nnode: this\nrole: {}\naddresses: [10.0.0.11, 'fd00::11']\n\
             extra_ports: [{{name: exporter, port: 9100, protocol: tcp}}]\nreverse_path: {}\n\
             gateway_for: [{}]\npods:\n  ranges: [10.244.0.0/16, 'fd44::/16']\n",
            role,
            !self.one_in(4),
            self.pick(&["", "", "192.0.2.128/25, 10.0.0.12, '2001:db8:1::/64'"]),
        );
        if self.one_in(4) {
            return text;
        }
        for list in ["deny", "allow", "name_servers"] {
            if !self.one_in(3) {
                text += &format!("  {list}: {}\n", self.ranges());
            }
        }
        text += self.pick(&[
            "",
            "tunnel: {device: gatehouse0}\n",
            "tunnel: {device: gatehouse0, required: true}\n",
        ]);
        text += &format!(
            "inbound:\n  mode: {}\n  services: [10.96.0.0/16, 'fd96::/16']\n  ssh: {{from: {}}}\n{}  expose:\n",
            self.pick(&["enforce", "enforce", "audit"]),
            self.ranges(),
            self.pick(&[
                "",
                "  router_ports: []\n",
                "  router_ports: [8443, 31390, 443]\n"
            ]),
        );
        for protocol in ["tcp", "tcp", "udp", "sctp"] {
            let first = self.next() as u16 | 0x8000;
            let last = first.saturating_add(self.next() as u16 >> self.pick(&[1, 4, 15]));
            text += &format!(
                "    - {{ports: [80, {first}-{last}], protocol: {protocol}, from: {}}}\n",
                self.ranges()
            );
        }
        for protocol in ["tcp", "tcp", "udp", "sctp", "icmp", "vrrp", "89"] {
            let ports = if ["tcp", "udp", "sctp"].contains(&protocol) {
                self.pick(&["ports: [53], ", "ports: [53-443], "])
            } else {
                ""
            };
            let to = self.pick(&[
                "",
                "to: [10.0.0.0/24, 'fd00::/64'], ",
                "to: [10.0.0.11, 198.51.100.0/29, 'fd00::11', '2001:db8::/32'], ",
                "to: [198.0.0.0/8, 224.0.0.0/3, '2001:db8:2::8/125', 'ff00::/8'], ",
            ]);
            text += &format!(
                "    - {{{ports}{to}protocol: {protocol}, from: {}}}\n",
                self.ranges()
            );
        }
        if role == "edge" && !self.one_in(4) {
            // Like published lists, it includes the ranges of the node's own networks.
            let denied = [self.address(OUTSIDE[0]), self.address(OUTSIDE[1])];
            text += &format!(
                "    - {{ports: [22, 443], from: [0.0.0.0/0, '::/0']}}
    - {{ports: [53-443], protocol: udp, from: [0.0.0.0/0]}}
  deny: {{ranges: [10.0.0.0/8, 192.0.2.0/24, 'fd00::/8', '2001:db8::/47', '{}', '{}']}}\n",
                IpRange::around(denied[0], 29),
                IpRange::around(denied[1], 125),
            );
        }
        text
    }

    /// Any protocol and port, with more weight on those that the policy names and their neighbours.
    fn service(&mut self, policy: &Policy) -> (IpProtocol, u16) {
        let (any_protocol, any_port) = (self.next() as u8, self.next() as u16);
        let protocol =
            IpProtocol(self.pick(&[6, 6, 6, 6, 17, 17, 17, 132, 1, 2, 58, 89, 112, any_protocol]));
        if protocol.is_icmp() {
            return (
                protocol,
                self.pick(&[any_port % 256, any_port % 5, 128 + any_port % 17]),
            );
        }
        let isolated: Vec<u16> = policy.ports.iter().map(|it| it.port).collect();
        let mut open = vec![22];
        for it in policy
            .inbound
            .iter()
            .flat_map(|it| &it.expose)
            .flat_map(|it| &it.ports)
        {
            open.extend([it.first - 1, it.first, it.last, it.last.wrapping_add(1)]);
        }
        let special: &[u16] = match protocol.transport() {
            Some(Protocol::Udp) => &[53, 68, 546, 8472, 51820],
            _ => &[22, 53, 443, 8443, 31390],
        };
        let any = [any_port];
        let ports = self.pick(&[&any[..], &isolated, &open, special, special]);
        (protocol, self.pick(ports))
    }

    pub(crate) fn case(&mut self, policy: &Policy) -> Case {
        let family = self.pick(&[0, 1]);
        let sources = self.pick(&[&HOSTS[..3], &HOSTS, &HOSTS, &HOSTS]);
        let destinations = self.pick(&[
            &HOSTS[1..2],
            &HOSTS[..4],
            &HOSTS,
            &HOSTS,
            &ONLY_DESTINATIONS,
        ]);
        let [source, destination] = [sources, destinations].map(|ranges| {
            let range = self.pick(ranges)[family];
            self.address(range)
        });
        let (protocol, port) = self.service(policy);
        let is_own = |address: IpAddr| {
            address.is_loopback() || ADDRESSES.iter().any(|(it, _)| it.parse() == Ok(address))
        };
        let leads_back = |it: &&(&str, _, _)| it.0.parse::<IpRange>().unwrap().contains(source);
        let (_, route, gateway) = *ROUTES.iter().rfind(leads_back).unwrap();
        let by_loopback = is_own(source) && is_own(destination) && self.one_in(2);
        let any_device = self.pick(&DEVICES);
        let device = if by_loopback {
            "lo"
        } else {
            self.pick(&[route, any_device])
        };
        let way = Way {
            by_loopback,
            is_here: is_own(destination),
            reverse_path: by_loopback || device == route && !is_own(source),
            is_answer: self.one_in(6),
            is_bridged: false,
            link: match device {
                "cni0" | "flannel.1" => Link::Internal,
                "gatehouse0" if policy.tunnel().is_some() => Link::Tunnel,
                _ => Link::Uplink,
            },
            is_to_group: destination.is_multicast() || destination == IpAddr::from([255; 4]),
            is_from_here: is_own(source),
            is_from_routed_pod: gateway.is_some(),
            is_related: self.one_in(6),
        };
        let packet = Packet {
            source,
            destination,
            protocol,
            port,
            way,
        };
        Case { packet, device }
    }
}

/// The peer file of a node with this role.
pub(crate) fn peers(role: &str) -> String {
    format!(
        "cluster: acme
nodes:
  - {{name: m1, role: master, addresses: [10.0.0.1, 'fd00::1']}}
  - {{name: this, role: {role}, addresses: [10.0.0.11, 'fd00::11']}}
  - {{name: w2, role: worker, addresses: [10.0.0.12, 'fd00::12']}}
routers:
  - {{name: edge, addresses: [192.0.2.1, 192.0.2.128/25, '2001:db8::1', '2001:db8:1::/64']}}
"
    )
}

/// The policy of a `nodeguard.yaml`.
pub(crate) fn policy(config: &str) -> Policy {
    let config = GuardConfig::parse(config, "nodeguard.yaml".as_ref()).unwrap();
    let peers = PeerFile::parse(&peers(config.role.as_str()), "peers.yaml".as_ref()).unwrap();
    let denied = config.inbound.iter().flat_map(|it| it.deny.ranges.clone());
    Loaded {
        deny_list: Vec::from_iter(denied).into(),
        config,
        peers: vec![("peers.yaml".into(), peers)],
        ignored: Vec::new(),
    }
    .policy()
}

/// Whether the packet must be dropped even without nftables.
pub(crate) fn bpf_must_drop(policy: &Policy, packet: &Packet) -> bool {
    let way = packet.way;
    let Verdict::Drop(reason) = judge(policy, packet, Stage::Arrival) else {
        return false;
    };
    let basic = Policy {
        inbound: None,
        ..policy.clone()
    };
    // It does not compare the destinations of `expose`.
    let mut entries = policy.inbound.iter().flat_map(|it| &it.expose);
    let is_open_elsewhere = packet.protocol.transport().is_some_and(|protocol| {
        entries.any(|it| !it.to.is_empty() && it.covers(protocol, packet.port))
    });
    let may_be_reply = way.is_answer && policy.tracks_connections();
    let is_isolated = !may_be_reply
        && matches!(
            judge(&basic, packet, Stage::Arrival),
            Verdict::Drop(Reason::Stranger | Reason::Pod | Reason::Loopback)
        );
    let opens = !way.is_answer
        && match packet.protocol.transport() {
            Some(Protocol::Tcp | Protocol::Sctp) => true,
            // Datagrams to these ports pass without a look at their destination.
            Some(Protocol::Udp) => {
                let mut entries = policy.inbound.iter().flat_map(|it| &it.expose);
                let is_listed = entries.any(|it| {
                    it.covers(Protocol::Udp, packet.port) && within(&it.from, packet.source)
                });
                !is_listed && ![DHCP_PORT, DHCPV6_PORT].contains(&packet.port)
            }
            None => false,
        };
    let is_outsider =
        policy.node_at(packet.source).is_none() && !within(&policy.pods, packet.source);
    if reason == Reason::DenyList {
        return is_outsider && way.link == Link::Uplink;
    }
    let is_denied = reason == Reason::ClusterRange
        || way.is_here
            && !is_open_elsewhere
            && matches!(reason, Reason::Unlisted | Reason::Stranger);
    is_isolated && !way.is_to_group || opens && is_outsider && is_denied && way.link == Link::Uplink
}
