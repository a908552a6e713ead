//! The unit that maintains a host's WireGuard device, and the files through which the provisioner talks to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::unit::{self, CommandLine};
use super::{Context, empty, item, live, unit_file};
use crate::component::{Component, Probe, Trace};
use crate::isolation::Stage;
use crate::sha256;

pub(crate) const NAME: &str = "wireguard";
pub(crate) const UNIT: &str = "gatehouse-wireguard.service";
pub(crate) const DEVICE: &str = "gatehouse0";
/// Not the usual 51820, which the operator's own VPN may use.
pub(crate) const PORT: u16 = 51872;
/// The routing table with the routes to the other nodes.
pub(crate) const TABLE: u32 = 7180;
/// IPv4, UDP and WireGuard headers.
pub(crate) const OVERHEAD_BYTES: u32 = 20 + 8 + 32;
/// The implementation for kernels without one.
pub(crate) const USERSPACE: &str = "wireguard-go";

/// Holds [`Settings`].
pub(crate) const SETTINGS: &str = "/etc/gatehouse/wireguard.json";
/// Holds [`Keys`].
pub(crate) const KEYS: &str = "/etc/gatehouse/wireguard-keys.json";
/// Holds a [`Report`] while the unit runs.
pub(crate) const REPORT: &str = "/run/gatehouse-wireguard/status.json";
/// The directory of the private key, which only the unit reads.
pub(crate) const STATE: &str = "/var/lib/gatehouse-wireguard";

/// What a host's tunnel should be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub stage: Stage,
    /// The host's address, and its old one during a move.
    pub addresses: Vec<IpAddr>,
    /// The same for every other node, by name.
    pub peers: BTreeMap<String, Vec<IpAddr>>,
}

/// The nodes' public keys, by name. They are not in [`Settings`], because a new host has none when its plan is made.
pub(crate) type Keys = BTreeMap<String, PublicKey>;

/// What a host's tunnel is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The SHA-256 of the active settings.
    pub settings: String,
    pub stage: Stage,
    pub public_key: PublicKey,
    /// The peers with a recent handshake.
    pub connected: BTreeSet<String>,
    /// Whether another routing rule takes precedence over the tunnel's.
    pub is_bypassed: bool,
}

/// A Curve25519 public key, written as `wg` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct PublicKey(pub [u8; 32]);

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

/// `None` while WireGuard is off.
pub(crate) fn component(context: &Context<'_>) -> Option<Component> {
    let stage = Some(context.stage()).filter(|it| *it != Stage::Off)?;
    let mut peers = BTreeMap::<_, Vec<_>>::new();
    for peer in context.peers {
        peers
            .entry(peer.name.clone())
            .or_default()
            .push(peer.address);
    }
    let addresses = peers.remove(&context.host.name).unwrap_or_default();
    let settings = format!(
        "{:#}\n",
        serde_json::json!(Settings {
            stage,
            addresses,
            peers
        })
    );
    let is_active = ["grep", "--quiet", &sha256::of(&settings), REPORT].map(str::to_owned);
    let own = [
        "Type=notify",
        super::OUTLIVES_PODS,
        "CapabilityBoundingSet=CAP_NET_ADMIN",
        // For /dev/net/tun and rp_filter.
        "PrivateDevices=no",
        "DeviceAllow=/dev/net/tun rw",
        "ProtectKernelTunables=no",
        "StateDirectory=gatehouse-wireguard",
        "StateDirectoryMode=0700",
        "RuntimeDirectory=gatehouse-wireguard",
        // wireguard-go's socket, where `wg` looks for it. Other tunnels may share the directory.
        "ExecStartPre=+/bin/mkdir -p /run/wireguard",
        "ReadWritePaths=-/run/wireguard",
    ];
    let command = CommandLine::new(context.stack, "provisioner").word(NAME);
    let service = unit::service(
        "WireGuard between the cluster's nodes",
        "",
        &command,
        &[unit::CONFINED, &own],
    );
    Some(Component {
        files: vec![
            item("provisioner"),
            live(SETTINGS, settings),
            unit_file(UNIT, service),
        ],
        unit: Some(UNIT),
        ready: Some(Probe::Command(is_active.into())),
        leaves: vec![Trace::Undo(teardown()), Trace::Folder(STATE.to_owned())],
        ..empty(NAME)
    })
}

/// Removes what outlives the unit, as far as it exists.
pub(crate) fn teardown() -> Vec<String> {
    let script = format!(
        "ip rule delete table {TABLE}; ip route flush table {TABLE}; ip link delete {DEVICE}; \
         rm -f /run/wireguard/{DEVICE}.sock; rmdir /run/wireguard; :"
    );
    vec!["sh".to_owned(), "-c".to_owned(), script]
}
