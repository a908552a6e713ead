//! Who is compared, and how each is installed.

use anyhow::{Result, bail};
use clap::ValueEnum;
use harness::guard::{Guard, Peer};
use harness::hosts::namespace::Namespace;
use harness::tool::Tool;
use serde::{Deserialize, Serialize};

use crate::cell::{Family, Group, Scenario};
use crate::frames::{NODE4, NODE6, address};
use crate::kernel::{Kind, Link, Program};
use crate::policy::{self, V4, V6, firewall, ipset};
use crate::program;

/// A contender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contender {
    /// Drop every frame in the driver, to measure the benchmark's overhead.
    Bare,
    /// No firewall.
    Nobody,
    /// nodeguard with `bpf: off`.
    Nodeguard,
    /// nodeguard with `bpf: tcx`, the default.
    NodeguardTcx,
    /// nodeguard with `bpf: xdp`.
    NodeguardXdp,
    /// iptables-legacy and ipset in `mangle`.
    IptablesLegacy,
    /// The same, with an early drop in `raw` for the isolated ports.
    IptablesRaw,
    /// iptables-nft and ipset in `mangle`.
    IptablesNft,
    /// An nftables firewall in one `prerouting` chain.
    NftConntrack,
    /// The lower bound for BPF plus nftables: an empty BPF program and one rule in `prerouting`.
    Floor,
}

/// What keeps a contender's rules in place, if anything has to.
#[derive(Debug)]
pub(crate) enum Hold {
    Nothing,
    Link { _link: Link },
    Guard(Box<Guard>),
}

impl Contender {
    pub(crate) const ALL: [Self; 10] = [
        Self::Bare,
        Self::Nobody,
        Self::Nodeguard,
        Self::NodeguardTcx,
        Self::NodeguardXdp,
        Self::IptablesLegacy,
        Self::IptablesRaw,
        Self::IptablesNft,
        Self::NftConntrack,
        Self::Floor,
    ];

    pub(crate) const PEERS: [Self; 4] = [
        Self::IptablesLegacy,
        Self::IptablesRaw,
        Self::IptablesNft,
        Self::NftConntrack,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bare => "benchmark overhead",
            Self::Nobody => "no guard",
            Self::Nodeguard => "nodeguard, nftables only",
            Self::NodeguardTcx => "nodeguard, tcx + nftables (default)",
            Self::NodeguardXdp => "nodeguard, XDP + nftables",
            Self::IptablesLegacy => "iptables-legacy + ipset",
            Self::IptablesRaw => "iptables-legacy + ipset, early drop",
            Self::IptablesNft => "iptables-nft + ipset",
            Self::NftConntrack => "nftables",
            Self::Floor => "lower bound",
        }
    }

    /// Whether a packet of this kind is to come through.
    pub(crate) fn lets_pass(self, scenario: Scenario) -> bool {
        match self {
            Self::Bare => false,
            Self::Nobody | Self::Floor => true,
            _ => scenario.is_allowed(),
        }
    }

    /// Puts it in force in a namespace whose device is number `device`. Programs that keep running
    /// run on core `core`.
    pub(crate) fn install(
        self,
        group: Group,
        namespace: &Namespace,
        device: u32,
        core: &'static str,
    ) -> Result<Hold> {
        match self {
            Self::Nobody => {}
            Self::Bare => {
                let program = Program::load(Kind::Xdp, &program::dropper())?;
                let link = namespace.run(|| program.attach(device))?;
                return Ok(Hold::Link { _link: link });
            }
            Self::Floor => {
                feed(namespace, "nft", &["-f", "-"], policy::FLOOR)?;
                let program = Program::load(Kind::Tcx, &program::passer())?;
                let link = namespace.run(|| program.attach(device))?;
                return Ok(Hold::Link { _link: link });
            }
            Self::Nodeguard | Self::NodeguardTcx | Self::NodeguardXdp => {
                return self.start(group, namespace, core);
            }
            Self::IptablesLegacy | Self::IptablesRaw | Self::IptablesNft => {
                feed(namespace, "ipset", &["restore"], &ipset(group.peers()))?;
                for family in Family::ALL {
                    let (program, rules) = self.iptables(group, family);
                    feed(namespace, &program, &[], &rules)?;
                }
            }
            Self::NftConntrack => {
                feed(
                    namespace,
                    "nft",
                    &["-f", "-"],
                    &firewall(group, group.peers()),
                )?;
            }
        }
        Ok(Hold::Nothing)
    }

    /// The rules as they are given to the program that takes them, long lists shortened.
    pub(crate) fn rules(self, group: Group) -> String {
        let text = match self {
            Self::Bare => "an XDP program that only runs `return XDP_DROP`".to_owned(),
            Self::Nobody => "nothing".to_owned(),
            Self::Nodeguard | Self::NodeguardTcx | Self::NodeguardXdp => format!(
                "role: {}\nbpf: {}\npods: {{ranges: [10.244.0.0/16]}}\n{}and the peers, each with an IPv4 and an IPv6 address",
                group.role(),
                self.mode(),
                policy::inbound(group)
            ),
            Self::IptablesLegacy | Self::IptablesRaw | Self::IptablesNft => {
                let (program, rules) = self.iptables(group, Family::V4);
                format!(
                    "# ipset restore\n{}\n# {program}\n{rules}",
                    ipset(group.peers())
                )
            }
            Self::NftConntrack => firewall(group, group.peers()),
            Self::Floor => format!(
                "a tcx program that only runs `return TCX_NEXT`\n{}",
                policy::FLOOR
            ),
        };
        shortened(&text)
    }

    fn mode(self) -> &'static str {
        match self {
            Self::NodeguardTcx => "tcx",
            Self::NodeguardXdp => "xdp",
            _ => "off",
        }
    }

    fn start(self, group: Group, namespace: &Namespace, core: &'static str) -> Result<Hold> {
        let mut guard = guard(group, namespace, self.mode(), core)?;
        guard.write()?;
        guard.start()?;
        let status = guard.status()?;
        let devices = status.bpf.devices.iter().filter(|it| it.name == "eth0");
        let attached: Vec<&str> = devices.map(|it| it.attached.as_str()).collect();
        if attached != [self.mode()] {
            bail!(
                "BPF is not attached in the requested mode:\n{}",
                status.text()
            );
        }
        // The peers, the node itself and the router.
        let wanted = 2 * (usize::from(group.peers()) + 2);
        if status.policy.as_ref().is_none_or(|it| it.peers != wanted) {
            bail!("the policy is not active:\n{}", status.text());
        }
        Ok(Hold::Guard(Box::new(guard)))
    }

    fn iptables(self, group: Group, family: Family) -> (String, String) {
        let prefix = if family == Family::V6 { "6" } else { "" };
        let variant = if self == Self::IptablesNft {
            "nft"
        } else {
            "legacy"
        };
        let mut rules = policy::iptables(group, family);
        if self == Self::IptablesRaw {
            rules += &policy::early_drop(group, family);
        }
        (format!("ip{prefix}tables-{variant}-restore"), rules)
    }
}

/// A guard of this group with files that are not written yet.
pub(crate) fn guard(
    group: Group,
    namespace: &Namespace,
    mode: &'static str,
    core: &'static str,
) -> Result<Guard> {
    let node = Peer {
        name: "node".to_owned(),
        role: group.role().as_str(),
        addresses: vec![NODE4.into(), NODE6.into()],
    };
    let mut guard = Guard::inside(namespace, node, "bench")?;
    guard.wrapper = vec!["taskset", "--cpu-list", core];
    guard.files.bpf = mode;
    guard.files.more = policy::inbound(group);
    guard.files.routers = vec![("edge", format!("{:?}, {:?}", V4.router, V6.router))];
    guard.files.peers.extend(peers(1, group.peers()));
    Ok(guard)
}

/// Other nodes, from the one of that number on; the first is a master.
pub(crate) fn peers(first: u16, count: u16) -> impl Iterator<Item = Peer> {
    (first..first + count).map(move |number| Peer {
        name: format!("n{number}"),
        role: if number == first { "master" } else { "worker" },
        addresses: Family::ALL
            .map(|family| address(Scenario::PassPeer, family, number))
            .to_vec(),
    })
}

/// The rules of kube-proxy's kind that make a worker track connections, for `nft -f`.
pub(crate) const KUBE_PROXY: &str = "table inet kube-proxy {
  chain prerouting {
    type nat hook prerouting priority dstnat; policy accept;
    fib daddr type local tcp dport 30555 dnat ip to 10.244.0.5:80
  }
  chain postrouting {
    type nat hook postrouting priority srcnat; policy accept;
    ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade
  }
}
";

/// Hands text to a program inside.
pub(crate) fn feed(
    namespace: &Namespace,
    program: &str,
    arguments: &[&str],
    text: &str,
) -> Result<()> {
    let tool = Tool::new(program)
        .args(arguments)
        .namespace(Some(namespace));
    tool.input(text).succeed().map(drop)
}

/// Long lists cut short.
fn shortened(text: &str) -> String {
    let mut out = String::new();
    let mut adds = 0;
    for line in text.trim_end().lines() {
        adds = if line.starts_with("add ") {
            adds + 1
        } else {
            0
        };
        match adds {
            0..=2 if line.len() <= 160 => out.push_str(line),
            0..=2 => {
                let cut = line.floor_char_boundary(120);
                out.push_str(&line[..cut]);
                out.push_str(" ...");
            }
            3 => out.push_str("..."),
            _ => continue,
        }
        out.push('\n');
    }
    out
}
