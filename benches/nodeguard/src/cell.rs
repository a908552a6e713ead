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
    /// A worker with 10,000 peers and connection tracking.
    #[value(name = "worker-10000")]
    Worker10000,
    /// A master with 8 peers and no connection tracking.
    #[value(name = "master-8")]
    Master8,
}

/// A kind of packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// A stranger's to an isolated port.
    Drop,
    /// A peer's to an isolated port.
    PassPeer,
    /// A stranger's to another port: what everybody pays.
    PassOther,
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
    pub(crate) const ALL: [Self; 3] = [Self::Worker8, Self::Worker10000, Self::Master8];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Worker8 => "worker-8",
            Self::Worker10000 => "worker-10000",
            Self::Master8 => "master-8",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Worker8 => {
                "a worker with 8 peers; connection tracking is on, as kube-proxy requires"
            }
            Self::Worker10000 => "a worker with 10,000 peers; connection tracking is on",
            Self::Master8 => {
                "a master with 8 peers; connection tracking is on only if the firewall uses it"
            }
        }
    }

    /// Other nodes of its cluster.
    pub(crate) fn peers(self) -> u16 {
        match self {
            Self::Worker8 | Self::Master8 => 8,
            Self::Worker10000 => 10_000,
        }
    }

    pub(crate) fn role(self) -> Role {
        match self {
            Self::Worker8 | Self::Worker10000 => Role::Worker,
            Self::Master8 => Role::Master,
        }
    }

    /// The isolated port that packets go to.
    pub(crate) fn isolated_port(self) -> u16 {
        match self {
            Self::Worker8 | Self::Worker10000 => 10_250,
            Self::Master8 => 2_379,
        }
    }
}

/// A port that nobody isolates.
pub(crate) const OTHER_PORT: u16 = 4_000;

impl Scenario {
    pub(crate) const ALL: [Self; 3] = [Self::Drop, Self::PassPeer, Self::PassOther];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Drop => "drop",
            Self::PassPeer => "pass-peer",
            Self::PassOther => "pass-other",
        }
    }

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Drop => "Packet from an untrusted source to an isolated port (dropped)",
            Self::PassPeer => "Packet from a peer to an isolated port",
            Self::PassOther => "Packet to a port that is not isolated",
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
            Scenario::PassOther => OTHER_PORT,
        }
    }
}
