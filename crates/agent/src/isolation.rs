//! How far a cluster is isolated. Masters record it, so a cluster keeps what `cluster.yaml` does not set.

use config::guard::InboundMode;
use serde::{Deserialize, Serialize};

/// The settings that all hosts of a cluster get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    /// What the node guards do with unlisted traffic.
    pub firewall: InboundMode,
    /// Whether WireGuard is on, or being switched on.
    pub wireguard: bool,
    /// How far that has got.
    pub stage: Stage,
}

/// The stages of switching WireGuard on; switching it off reverses them. Hosts in adjacent stages reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// There is no tunnel.
    Off,
    /// The host sends plain packets, and accepts both kinds.
    Accept,
    /// It sends encrypted packets, and accepts both kinds.
    Send,
    /// It accepts only encrypted packets from other nodes.
    Require,
}

impl Isolation {
    /// Settings that are not changing.
    #[must_use]
    pub fn settled(firewall: InboundMode, wireguard: bool) -> Self {
        let stage = if wireguard {
            Stage::Require
        } else {
            Stage::Off
        };
        Self {
            firewall,
            wireguard,
            stage,
        }
    }

    /// The same, one stage closer to the goal.
    #[must_use]
    pub fn advanced(self) -> Self {
        let stage = match (self.stage, self.wireguard) {
            (Stage::Off | Stage::Accept, false) => Stage::Off,
            (Stage::Off, true) | (Stage::Send, false) => Stage::Accept,
            (Stage::Accept, true) | (Stage::Require, false) => Stage::Send,
            (Stage::Send | Stage::Require, true) => Stage::Require,
        };
        Self { stage, ..self }
    }

    /// Whether more stages follow.
    #[must_use]
    pub fn is_switching(self) -> bool {
        self.advanced() != self
    }
}
