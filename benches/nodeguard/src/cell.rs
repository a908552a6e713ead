//! What is measured: which packet, on which node.

use clap::ValueEnum;
use config::roles::Role;
use serde::{Deserialize, Serialize};

/// A kind of node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Group {
    /// A worker with 8 peers and connection tracking.
    #[value(name = "worker-8")]
    Worker8,
    /// A master with 8 peers and no NAT rules.
    #[value(name = "master-8")]
    Master8,
}

/// A kind of packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// A stranger's to an isolated port.
    Drop,
    /// From an untrusted source to a port that the policy does not list.
    DropUnlisted,
    /// A peer's to an isolated port.
    PassPeer,
    /// From a listed source to an exposed port.
    PassExposed,
    /// A reply to the node's own request.
    PassReply,
}

/// A family of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Family {
    V4,
    V6,
}

/// One comparison of all contenders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) group: Group,
    pub(crate) scenario: Scenario,
    pub(crate) family: Family,
}

impl Group {
    pub(crate) const ALL: [Self; 2] = [Self::Worker8, Self::Master8];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Worker8 => "worker-8",
            Self::Master8 => "master-8",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Worker8 => {
                "a worker with 8 peers; connection tracking is on, as kube-proxy requires"
            }
            Self::Master8 => {
                "a master with 8 peers; it has no NAT rules, so only the firewall needs connection tracking"
            }
        }
    }

    /// Other nodes of its cluster.
    pub(crate) fn peers(self) -> u16 {
        match self {
            Self::Worker8 | Self::Master8 => 8,
        }
    }

    pub(crate) fn role(self) -> Role {
        match self {
            Self::Worker8 => Role::Worker,
            Self::Master8 => Role::Master,
        }
    }

    /// The isolated port that packets go to.
    pub(crate) fn isolated_port(self) -> u16 {
        match self {
            Self::Worker8 => 10_250,
            Self::Master8 => 2_379,
        }
    }
}

/// The port that the policy exposes.
pub(crate) const EXPOSED_PORT: u16 = 4_000;
const UNLISTED_PORT: u16 = 5_000;
/// The source port of the node's own requests.
const CLIENT_PORT: u16 = 50_000;

impl Scenario {
    pub(crate) const ALL: [Self; 5] = [
        Self::Drop,
        Self::DropUnlisted,
        Self::PassPeer,
        Self::PassExposed,
        Self::PassReply,
    ];

    pub(crate) fn is_allowed(self) -> bool {
        !matches!(self, Self::Drop | Self::DropUnlisted)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Drop => "drop",
            Self::DropUnlisted => "drop-unlisted",
            Self::PassPeer => "pass-peer",
            Self::PassExposed => "pass-exposed",
            Self::PassReply => "pass-reply",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Drop => "Packet from an untrusted source to an isolated port (dropped)",
            Self::DropUnlisted => "Packet from an untrusted source to an unlisted port (dropped)",
            Self::PassPeer => "Packet from a peer to an isolated port",
            Self::PassExposed => "Packet from a listed source to an exposed port",
            Self::PassReply => "Reply to a request of the node",
        }
    }
}

impl Family {
    pub(crate) const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }
}

impl Cell {
    /// Every one of these groups.
    pub(crate) fn all(groups: &[Group]) -> Vec<Self> {
        let mut cells = Vec::new();
        for &group in groups {
            for scenario in Scenario::ALL {
                for family in Family::ALL {
                    cells.push(Self {
                        group,
                        scenario,
                        family,
                    });
                }
            }
        }
        cells
    }

    /// Where its packets go.
    pub(crate) fn port(&self) -> u16 {
        match self.scenario {
            Scenario::Drop | Scenario::PassPeer => self.group.isolated_port(),
            Scenario::DropUnlisted => UNLISTED_PORT,
            Scenario::PassExposed => EXPOSED_PORT,
            Scenario::PassReply => CLIENT_PORT,
        }
    }
}
