//! The kernel's WireGuard, over generic netlink, so that hosts need no `wg`.

use std::fmt::Debug;

use anyhow::{Context as _, Result};
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
    ParseableParametrized,
};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as Allowed,
    WireguardAttribute as Attribute, WireguardCmd, WireguardMessage, WireguardPeer,
    WireguardPeerAttribute as Field, WireguardPeerFlags,
};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;

use super::device::{Configuration, Device, FWMARK, Handshakes, KEEPALIVE_SECONDS};
use crate::host::run::ip;
use crate::tunnel::{DEVICE, PORT, PublicKey};

/// The device carries the host's address too, and flannel takes the first device with that address for the uplink. This index
/// comes last, also in kernels that list devices by its lowest byte.
const INDEX: u32 = 0xf_ffff;

pub(super) struct Kernel {
    family: u16,
}

impl Kernel {
    pub(super) fn open() -> Result<Self> {
        if ip(&format!("link show dev {DEVICE}")).is_err() {
            ip(&format!("link add {DEVICE} index {INDEX} type wireguard"))?;
        }
        let nlas = vec![GenlCtrlAttrs::FamilyName("wireguard".to_owned())];
        let replies = request(
            0,
            NLM_F_ACK,
            GenlCtrl {
                cmd: GenlCtrlCmd::GetFamily,
                nlas,
            },
        )?;
        let family = replies
            .into_iter()
            .flat_map(|it| it.nlas)
            .find_map(|it| match it {
                GenlCtrlAttrs::FamilyId(id) => Some(id),
                _ => None,
            });
        let device = Self {
            family: family.context("netlink has no such family")?,
        };
        // The device may be wireguard-go's.
        device.handshakes()?;
        Ok(device)
    }

    fn call(
        &self,
        cmd: WireguardCmd,
        flags: u16,
        mut attributes: Vec<Attribute>,
    ) -> Result<Vec<WireguardMessage>> {
        attributes.insert(0, Attribute::IfName(DEVICE.to_owned()));
        request(self.family, flags, WireguardMessage { cmd, attributes })
    }
}

impl Device for Kernel {
    fn handshakes(&self) -> Result<Handshakes> {
        let mut handshakes = Handshakes::new();
        let replies = self.call(WireguardCmd::GetDevice, NLM_F_DUMP, Vec::new())?;
        for attribute in replies.into_iter().flat_map(|it| it.attributes) {
            let Attribute::Peers(peers) = attribute else {
                continue;
            };
            for peer in peers {
                let (mut key, mut time) = (None, None);
                for field in peer.0 {
                    match field {
                        Field::PublicKey(it) => key = Some(PublicKey(it)),
                        Field::LastHandshake(it) => {
                            time = Some(daemon::timestamp::from_unix_seconds(it.seconds))
                        }
                        _ => {}
                    }
                }
                handshakes.extend(key.zip(time));
            }
        }
        Ok(handshakes)
    }

    fn configure(&self, configuration: &Configuration<'_>) -> Result<()> {
        let removed = configuration.removed.iter().map(|key| {
            vec![
                Field::PublicKey(key.0),
                Field::Flags(WireguardPeerFlags::RemoveMe),
            ]
        });
        let peers = configuration.peers.iter().map(|peer| {
            let allowed = peer.addresses.iter().map(|it| {
                WireguardAllowedIp(vec![
                    Allowed::Family(WireguardAddressFamily::Ipv4),
                    Allowed::IpAddr(*it),
                    Allowed::Cidr(32),
                ])
            });
            vec![
                Field::PublicKey(peer.key.0),
                Field::Flags(WireguardPeerFlags::ReplaceAllowedIps),
                Field::Endpoint(peer.endpoint),
                Field::PersistentKeepalive(KEEPALIVE_SECONDS),
                Field::AllowedIps(allowed.collect()),
            ]
        });
        let attributes = vec![
            Attribute::PrivateKey(*configuration.private_key),
            Attribute::ListenPort(PORT),
            Attribute::Fwmark(FWMARK),
            Attribute::Peers(removed.chain(peers).map(WireguardPeer).collect()),
        ];
        self.call(WireguardCmd::SetDevice, NLM_F_ACK, attributes)
            .map(drop)
    }
}

/// Returns the replies up to the acknowledgement or the end of the dump.
fn request<F>(family: u16, flags: u16, payload: F) -> Result<Vec<F>>
where
    F: GenlFamily + Emitable + ParseableParametrized<[u8], GenlHeader> + Debug,
{
    let mut message = GenlMessage::from_payload(payload);
    message.set_resolved_family_id(family);
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_GENERIC)?;
    socket.send(&bytes, 0)?;
    let mut replies = Vec::new();
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            // The parser's error may quote the message, which holds the private key.
            let reply = NetlinkMessage::<GenlMessage<F>>::deserialize(rest)
                .ok()
                .context("cannot parse the kernel's reply")?;
            rest = rest
                .get((reply.header.length as usize).next_multiple_of(4)..)
                .unwrap_or_default();
            match reply.payload {
                NetlinkPayload::InnerMessage(it) => replies.push(it.payload),
                NetlinkPayload::Error(error) if error.code.is_some() => {
                    return Err(error.to_io().into());
                }
                _ => return Ok(replies),
            }
        }
    }
}
