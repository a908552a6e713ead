//! This node's devices and addresses, as the kernel has them now.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, RawFd};

use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoKind, InfoPortKind, LinkAttribute, LinkInfo, LinkLayerType, LinkMessage,
};
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};

/// Groups of rtnetlink(7) that tell of links, addresses and routes (linux/rtnetlink.h).
const RTNLGRP_LINK: u32 = 1;
const RTNLGRP_IPV4_IFADDR: u32 = 5;
const RTNLGRP_IPV4_ROUTE: u32 = 7;
const RTNLGRP_IPV6_IFADDR: u32 = 9;
const RTNLGRP_IPV6_ROUTE: u32 = 11;

/// The devices of a network namespace and the addresses on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Devices {
    /// Every device but the loopback one, by index.
    pub links: BTreeMap<u32, Device>,
    /// Every address, loopback's among them.
    pub addresses: BTreeSet<IpAddr>,
    /// On which device each of them is.
    pub homes: BTreeMap<IpAddr, u32>,
    /// The devices that have an address. One address may be on several.
    pub addressed: BTreeSet<u32>,
    /// The IPv4 broadcast addresses of their networks.
    pub broadcasts: BTreeSet<IpAddr>,
    /// The parent of each macvlan and ipvlan device.
    pub parents: BTreeMap<u32, u32>,
}

/// A device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Its name, as in `ip link`.
    pub name: String,
    /// Whether BPF can judge what comes in there.
    pub nature: Nature,
    /// Whether a program in its driver would do harm.
    pub make: Make,
    /// Its hardware address, where it has one as Ethernet has them.
    pub card: Option<[u8; 6]>,
}

/// What a device is made of, as far as XDP is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Make {
    /// Nothing that speaks against it.
    Card,
    /// One end of a cable between network namespaces: a pod's, as a rule.
    Veth,
    /// Several cards that act as one.
    Bond,
}

/// What a device is to the BPF plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nature {
    /// Frames on it begin with an Ethernet header and are as they came.
    Ethernet,
    /// A bridge. With `bridge-nf-call-iptables`, which Kubernetes asks for, nftables and
    /// kube-proxy's DNAT come before its own hooks: BPF there would judge a destination that nftables
    /// has already judged, or that was never sent.
    Bridge,
    /// A port of a bridge, where it is the same.
    BridgePort,
    /// Frames on it have no Ethernet header.
    NotEthernet,
}

impl Devices {
    /// Asks the kernel.
    ///
    /// # Errors
    /// If it does not answer, or not in its own words.
    pub fn list() -> io::Result<Self> {
        let mut devices = Self::default();
        dump(
            RouteNetlinkMessage::GetLink(LinkMessage::default()),
            |message| {
                if let RouteNetlinkMessage::NewLink(link) = message {
                    devices.add_link(link);
                }
            },
        )?;
        dump(
            RouteNetlinkMessage::GetAddress(AddressMessage::default()),
            |message| {
                if let RouteNetlinkMessage::NewAddress(message) = message
                    && let Some(address) = address_of(&message)
                {
                    devices.addresses.insert(address);
                    devices.addressed.insert(message.header.index);
                    if let (IpAddr::V4(it), prefix @ ..31) = (address, message.header.prefix_len) {
                        let last = it.to_bits() | u32::MAX >> prefix;
                        devices.broadcasts.insert(IpAddr::V4(last.into()));
                    }
                    devices.homes.insert(address, message.header.index);
                }
            },
        )?;
        Ok(devices)
    }

    fn add_link(&mut self, link: LinkMessage) {
        if link.header.link_layer_type == LinkLayerType::Loopback {
            return;
        }
        let mut device = Device {
            name: format!("device {}", link.header.index),
            nature: Nature::Ethernet,
            make: Make::Card,
            card: None,
        };
        let is_parent_elsewhere = link
            .attributes
            .iter()
            .any(|it| matches!(it, LinkAttribute::LinkNetNsId(_)));
        let (mut parent, mut shares_segment) = (None, false);
        for attribute in link.attributes {
            match attribute {
                LinkAttribute::Link(index) if !is_parent_elsewhere => parent = Some(index),
                LinkAttribute::IfName(name) => device.name = name,
                LinkAttribute::Address(address) => device.card = address.try_into().ok(),
                LinkAttribute::LinkInfo(infos) => infos.iter().for_each(|info| match info {
                    LinkInfo::Kind(InfoKind::Bridge) => device.nature = Nature::Bridge,
                    LinkInfo::PortKind(InfoPortKind::Bridge) => device.nature = Nature::BridgePort,
                    LinkInfo::Kind(InfoKind::MacVlan | InfoKind::IpVlan) => shares_segment = true,
                    LinkInfo::Kind(InfoKind::Veth) => device.make = Make::Veth,
                    LinkInfo::Kind(InfoKind::Bond) => device.make = Make::Bond,
                    LinkInfo::Kind(InfoKind::Other(kind)) if kind == "team" => {
                        device.make = Make::Bond;
                    }
                    _ => {}
                }),
                _ => {}
            }
        }
        if link.header.link_layer_type != LinkLayerType::Ether {
            device.nature = Nature::NotEthernet;
        }
        if shares_segment && let Some(parent) = parent {
            self.parents.insert(link.header.index, parent);
        }
        self.links.insert(link.header.index, device);
    }
}

/// The address on this side: of a point-to-point link `Address` is the other side's.
fn address_of(message: &AddressMessage) -> Option<IpAddr> {
    let local = message.attributes.iter().find_map(|it| match it {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    local.or_else(|| {
        message.attributes.iter().find_map(|it| match it {
            AddressAttribute::Address(address) => Some(*address),
            _ => None,
        })
    })
}

/// Asks for everything of a kind.
pub(crate) fn dump(
    question: RouteNetlinkMessage,
    mut take: impl FnMut(RouteNetlinkMessage),
) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let mut message = NetlinkMessage::new(
        NetlinkHeader::default(),
        NetlinkPayload::InnerMessage(question),
    );
    message.header.flags = NLM_F_DUMP | NLM_F_REQUEST;
    message.header.sequence_number = 1;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
            let length = (message.header.length as usize).next_multiple_of(4);
            match message.payload {
                NetlinkPayload::Done(_) => return Ok(()),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(message) => take(message),
                _ => {}
            }
            rest = rest.get(length.max(16)..).unwrap_or_default();
        }
    }
}

/// Tells that devices, addresses or routes may have changed.
#[derive(Debug)]
pub struct Monitor(Socket);

impl Monitor {
    /// Listens to the kernel's own announcements.
    ///
    /// # Errors
    /// If there are no sockets left.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        for group in [
            RTNLGRP_LINK,
            RTNLGRP_IPV4_IFADDR,
            RTNLGRP_IPV4_ROUTE,
            RTNLGRP_IPV6_IFADDR,
            RTNLGRP_IPV6_ROUTE,
        ] {
            socket.add_membership(group)?;
        }
        socket.set_non_blocking(true)?;
        Ok(Self(socket))
    }

    /// Takes what has been announced; whether there was anything. What it was does not matter:
    /// [`Devices::list`] says how things are, also after announcements were lost.
    pub fn drain(&self) -> bool {
        let mut came = false;
        let mut buffer = Vec::with_capacity(64 * 1024);
        loop {
            buffer.clear();
            match self.0.recv(&mut buffer, 0) {
                Ok(_) => came = true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return came,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The socket's buffer ran over (ENOBUFS): something was lost, so something came.
                Err(_) => return true,
            }
        }
    }
}

impl AsRawFd for Monitor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_of_this_machine() {
        let devices = Devices::list().unwrap();
        assert!(devices.addresses.contains(&"127.0.0.1".parse().unwrap()));
        assert!(devices.links.values().all(|device| device.name != "lo"));
    }
}
