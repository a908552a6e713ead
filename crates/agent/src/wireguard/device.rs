//! What both implementations of WireGuard are given and asked.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use anyhow::Result;

use crate::tunnel::{Keys, PORT, PublicKey, Settings};

/// Marks the tunnel's own packets, which must not be routed into it. kube-proxy and portmap use higher bits.
pub(super) const FWMARK: u32 = 0x20;
/// Idle peers keep a session, so a missing handshake always means a fault.
pub(super) const KEEPALIVE_SECONDS: u16 = 25;

/// The time of the last handshake with each peer; 1970 if there was none.
pub(super) type Handshakes = BTreeMap<PublicKey, SystemTime>;

pub(super) trait Device {
    fn handshakes(&self) -> Result<Handshakes>;
    /// Peers that stay keep their sessions.
    fn configure(&self, configuration: &Configuration<'_>) -> Result<()>;
}

pub(super) struct Configuration<'a> {
    pub private_key: &'a [u8; 32],
    pub peers: Vec<Peer<'a>>,
    pub removed: Vec<PublicKey>,
}

pub(super) struct Peer<'a> {
    pub key: PublicKey,
    pub endpoint: SocketAddr,
    pub addresses: &'a [IpAddr],
}

impl<'a> Configuration<'a> {
    pub(super) fn new(
        private_key: &'a [u8; 32],
        settings: &'a Settings,
        keys: &Keys,
        present: &Handshakes,
    ) -> Self {
        let peers = settings.peers.iter().filter_map(|(name, addresses)| {
            let endpoint = SocketAddr::new(*addresses.first()?, PORT);
            Some(Peer {
                key: *keys.get(name)?,
                endpoint,
                addresses,
            })
        });
        let peers: Vec<Peer<'_>> = peers.collect();
        let removed = present
            .keys()
            .filter(|key| peers.iter().all(|it| it.key != **key));
        Self {
            private_key,
            removed: removed.copied().collect(),
            peers,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::isolation::Stage;

    #[test]
    fn replaced_keys_and_those_of_former_nodes_are_removed() {
        let [old, new, gone] = [1, 2, 3].map(|it| PublicKey([it; 32]));
        let peer = |name: &str, last| (name.to_owned(), vec![IpAddr::from([10, 0, 0, last])]);
        let settings = Settings {
            stage: Stage::Require,
            addresses: Vec::new(),
            peers: [peer("w1", 1), peer("keyless", 2)].into(),
        };
        let keys = [("w1".to_owned(), new), ("gone".to_owned(), gone)].into();
        let present = [old, gone].map(|it| (it, SystemTime::UNIX_EPOCH)).into();
        let configuration = Configuration::new(&[0; 32], &settings, &keys, &present);
        assert_eq!(configuration.removed, [old, gone]);
        assert!(configuration.peers.iter().map(|it| it.key).eq([new]));
    }
}
