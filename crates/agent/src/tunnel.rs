//! A host's WireGuard device, and the files through which the provisioner talks to its daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::isolation::Stage;

/// The device's name.
pub const DEVICE: &str = "gatehouse0";
/// Not the usual 51820, which the operator's own VPN may use.
pub const PORT: u16 = 51872;
/// The routing table with the routes to the other nodes.
pub const TABLE: u32 = 7180;
/// IPv4, UDP and WireGuard headers.
pub const OVERHEAD_BYTES: u32 = 20 + 8 + 32;
/// The implementation for kernels without one.
pub const USERSPACE: &str = "wireguard-go";

/// Holds [`Settings`].
pub const SETTINGS: &str = "/etc/gatehouse/wireguard.json";
/// Holds [`Keys`].
pub const KEYS: &str = "/etc/gatehouse/wireguard-keys.json";
/// Holds a [`Report`] while the unit runs.
pub const REPORT: &str = "/run/gatehouse-wireguard/status.json";
/// The directory of the private key, which only the unit reads.
pub const STATE: &str = "/var/lib/gatehouse-wireguard";

/// What a host's tunnel should be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Which packets the host sends and accepts.
    pub stage: Stage,
    /// The host's address, and its old one during a move.
    pub addresses: Vec<IpAddr>,
    /// The same for every other node, by name.
    pub peers: BTreeMap<String, Vec<IpAddr>>,
}

/// The nodes' public keys, by name. They are not in [`Settings`], because a new host has none when its plan is made.
pub type Keys = BTreeMap<String, PublicKey>;

/// What a host's tunnel is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The SHA-256 of the active settings.
    pub settings: String,
    /// Which packets the host sends and accepts.
    pub stage: Stage,
    /// The host's own key.
    pub public_key: PublicKey,
    /// The peers with a recent handshake.
    pub connected: BTreeSet<String>,
    /// Whether another routing rule takes precedence over the tunnel's.
    pub is_bypassed: bool,
}

/// A Curve25519 public key, written as `wg` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublicKey(pub [u8; 32]);

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        STANDARD.encode(key.0)
    }
}

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD.decode(text).ok().and_then(|it| it.try_into().ok());
        bytes.map(Self).ok_or("a public key is 32 bytes in base64")
    }
}
