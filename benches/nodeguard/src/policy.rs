//! One default-deny policy, written for nodeguard, iptables and nftables.
//!
//! The alternatives accept established flows in their first rule, which is their fastest form.

use std::fmt::Write;

use crate::cell::{EXPOSED_PORT, Family, Group, Scenario};
use crate::frames::address;

/// The listed sources of one address family.
pub(crate) struct Sources {
    /// The name of the set of peers.
    set: &'static str,
    pub(crate) router: &'static str,
    ssh: &'static str,
    exposed: &'static str,
}

pub(crate) const V4: Sources = Sources {
    set: "peers4",
    router: "10.69.0.1",
    ssh: "10.70.0.0/24",
    exposed: "10.68.0.0/16",
};
pub(crate) const V6: Sources = Sources {
    set: "peers6",
    router: "fd69::1",
    ssh: "fd70::/64",
    exposed: "fd68::/64",
};

/// The table of the lower bound, for `nft -f`.
pub(crate) const FLOOR: &str = "table inet floor {
  chain prerouting {
    type filter hook prerouting priority mangle; policy accept;
    ct state established,related accept
  }
}
";

/// The `inbound` section of `nodeguard.yaml`.
pub(crate) fn inbound(group: Group) -> String {
    let routed = router_port(group);
    let (ssh, exposed) = ([V4.ssh, V6.ssh], [V4.exposed, V6.exposed]);
    format!(
        "inbound:
  services: [10.96.0.0/16]
  router_ports: [{routed}]
  ssh: {{from: {ssh:?}}}
  expose: [{{ports: [{EXPOSED_PORT}], protocol: udp, from: {exposed:?}}}]
"
    )
}

/// For `iptables-restore`. `mangle` runs after connection tracking and before DNAT.
pub(crate) fn iptables(group: Group, family: Family) -> String {
    let Sources {
        set,
        router,
        ssh,
        exposed,
    } = of_family(family);
    let routed = router_port(group);
    let network = match family {
        Family::V4 => "-A PREROUTING -p udp --sport 67 --dport 68 -j ACCEPT",
        Family::V6 => {
            "-A PREROUTING -p udp --sport 547 --dport 546 -j ACCEPT
-A PREROUTING -p icmpv6 --icmpv6-type router-advertisement -j ACCEPT
-A PREROUTING -p icmpv6 --icmpv6-type neighbour-solicitation -j ACCEPT
-A PREROUTING -p icmpv6 --icmpv6-type neighbour-advertisement -j ACCEPT"
        }
    };
    let accept_local = "-m addrtype --dst-type LOCAL -j ACCEPT";
    format!(
        "*mangle
:PREROUTING DROP
-A PREROUTING -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
-A PREROUTING ! -i eth0 -j ACCEPT
-A PREROUTING -m set --match-set {set} src -j ACCEPT
-A PREROUTING -s {router} -p tcp --dport {routed} {accept_local}
-A PREROUTING -s {ssh} -p tcp --dport 22 {accept_local}
-A PREROUTING -s {exposed} -p udp --dport {EXPOSED_PORT} {accept_local}
{network}
COMMIT
"
    )
}

/// For `iptables-restore`: drops packets to isolated ports before connection tracking.
pub(crate) fn early_drop(group: Group, family: Family) -> String {
    let Sources { set, router, .. } = of_family(family);
    let ports = match group.role().is_worker() {
        true => "10250,10256,31380,31390",
        false => "2379,2380,8443,10251,10252,10257,10259",
    };
    let rules = ["tcp", "udp", "sctp"].map(|protocol| {
        format!(
            "-A PREROUTING -i eth0 ! -s {router} -p {protocol} -m multiport --dports {ports} \
             -m set ! --match-set {set} src -j DROP\n"
        )
    });
    format!("*raw\n:PREROUTING ACCEPT\n{}COMMIT\n", rules.concat())
}

/// For `nft -f`.
pub(crate) fn firewall(group: Group, peers: u16) -> String {
    let routed = router_port(group);
    let [peers4, peers6] = Family::ALL.map(|family| list(family, 1, peers));
    let [rules4, rules6] = [("ip", Family::V4), ("ip6", Family::V6)].map(|(ip, family)| {
        let Sources {
            set,
            router,
            ssh,
            exposed,
        } = of_family(family);
        format!(
            "{ip} saddr @{set} accept
    {ip} saddr {router} tcp dport {routed} fib daddr type local accept
    {ip} saddr {ssh} tcp dport 22 fib daddr type local accept
    {ip} saddr {exposed} udp dport {EXPOSED_PORT} fib daddr type local accept"
        )
    });
    format!(
        "table inet firewall {{
  set peers4 {{ type ipv4_addr; elements = {{ {peers4} }}; }}
  set peers6 {{ type ipv6_addr; elements = {{ {peers6} }}; }}
  chain prerouting {{
    type filter hook prerouting priority mangle; policy drop;
    ct state established,related accept
    iif != eth0 accept
    {rules4}
    {rules6}
    udp sport . udp dport {{ 67 . 68, 547 . 546 }} accept
    icmpv6 type {{ nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert }} accept
  }}
}}
"
    )
}

/// Addresses of one family, comma separated.
pub(crate) fn list(family: Family, first: u16, count: u16) -> String {
    let all: Vec<String> = (first..first + count)
        .map(|number| address(Scenario::PassPeer, family, number).to_string())
        .collect();
    all.join(", ")
}

/// Both sets with all peers, for `ipset restore`.
pub(crate) fn ipset(peers: u16) -> String {
    ipset_sets("") + &ipset_lines("", 1, peers)
}

/// Lines that make both sets.
pub(crate) fn ipset_sets(suffix: &str) -> String {
    let mut text = String::new();
    for (number, family) in [("4", "inet"), ("6", "inet6")] {
        let _ = writeln!(
            text,
            "create peers{number}{suffix} hash:ip family {family} maxelem 65536"
        );
    }
    text
}

/// Lines that add peers to both sets.
pub(crate) fn ipset_lines(suffix: &str, first: u16, count: u16) -> String {
    let mut text = String::new();
    for (number, family) in [("4", Family::V4), ("6", Family::V6)] {
        for peer in first..first + count {
            let peer = address(Scenario::PassPeer, family, peer);
            let _ = writeln!(text, "add peers{number}{suffix} {peer}");
        }
    }
    text
}

fn of_family(family: Family) -> Sources {
    match family {
        Family::V4 => V4,
        Family::V6 => V6,
    }
}

fn router_port(group: Group) -> u16 {
    match group.role().is_worker() {
        true => 31_390,
        false => 8_443,
    }
}
