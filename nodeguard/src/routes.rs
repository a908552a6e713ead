//! By which devices this node answers whom: its main routing table.
//!
//! nftables can ask the kernel for the way back to a source, and gets one answer where there may be several: two next
//! hops, or two cards in one network. Here all of them are known.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use config::net::IpRange;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::devices::dump;
use crate::policy::Policy;

/// Number of the main table.
const MAIN: u32 = RouteHeader::RT_TABLE_MAIN as u32;

/// A node that knows the way to half the Internet does without: reading its table again with each change would cost more
/// than it saves.
const MOST: usize = 20_000;

/// The routes of a node, as far as they say by which devices an address is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    devices: BTreeMap<IpRange, BTreeSet<u32>>,
    /// Lengths of prefixes that there are, of both families.
    lengths: BTreeSet<u8>,
    /// Routes that have a gateway.
    gateways: BTreeSet<(IpRange, IpAddr)>,
}

impl Routes {
    /// Asks the kernel. A table that is too long to follow counts as empty.
    ///
    /// # Errors
    /// If it does not answer, or not in its own words.
    pub fn list() -> io::Result<Self> {
        let mut routes = Self::default();
        let mut count = 0;
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut question = RouteMessage::default();
            question.header.address_family = family;
            dump(RouteNetlinkMessage::GetRoute(question), |message| {
                if let RouteNetlinkMessage::NewRoute(route) = message {
                    count += 1;
                    if count <= MOST {
                        routes.take(&route);
                    }
                }
            })?;
        }
        Ok(if count > MOST {
            Self::default()
        } else {
            routes
        })
    }

    fn take(&mut self, route: &RouteMessage) {
        let header = &route.header;
        let is_main = u32::from(header.table) == MAIN
            || route.attributes.contains(&RouteAttribute::Table(MAIN));
        if !is_main || header.kind != RouteType::Unicast {
            return;
        }
        let mut base: IpAddr = match header.address_family {
            AddressFamily::Inet => Ipv4Addr::UNSPECIFIED.into(),
            _ => Ipv6Addr::UNSPECIFIED.into(),
        };
        let mut devices = Vec::new();
        let mut gateway = None;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(it)) => base = (*it).into(),
                RouteAttribute::Destination(RouteAddress::Inet6(it)) => base = (*it).into(),
                RouteAttribute::Gateway(RouteAddress::Inet(it)) => gateway = Some((*it).into()),
                RouteAttribute::Gateway(RouteAddress::Inet6(it)) => gateway = Some((*it).into()),
                RouteAttribute::Oif(device) => devices.push(*device),
                RouteAttribute::MultiPath(hops) => {
                    devices.extend(hops.iter().map(|hop| hop.interface_index));
                }
                _ => {}
            }
        }
        let range = IpRange::around(base, header.destination_prefix_length);
        self.add(range, devices);
        if let Some(gateway) = gateway {
            self.add_gateway(range, gateway);
        }
    }

    /// Adds the gateway of a route.
    pub fn add_gateway(&mut self, range: IpRange, gateway: IpAddr) {
        self.gateways.insert((range, gateway));
    }

    /// The pod subnets whose gateway is a node of the cluster, as with flannel's host-gw backend.
    #[must_use]
    pub fn pod_subnets(&self, policy: &Policy) -> Vec<IpRange> {
        let nodes: BTreeSet<IpAddr> = policy.node_addresses().collect();
        let is_of_pods = |it: &IpRange| {
            policy
                .pods
                .iter()
                .any(|pods| pods.prefix() <= it.prefix() && pods.overlaps(it))
        };
        let by_nodes = self
            .gateways
            .iter()
            .filter(|(_, gateway)| nodes.contains(gateway));
        by_nodes
            .map(|(range, _)| *range)
            .filter(is_of_pods)
            .collect()
    }

    /// Adds a route.
    pub fn add(&mut self, range: IpRange, devices: impl IntoIterator<Item = u32>) {
        self.lengths.insert(range.prefix());
        self.devices.entry(range).or_default().extend(devices);
    }

    /// Lets `alias` count for every route of `device`.
    pub fn add_alias(&mut self, device: u32, alias: u32) {
        for devices in self.devices.values_mut().filter(|it| it.contains(&device)) {
            devices.insert(alias);
        }
    }

    /// Every device by which an answer to this address may leave.
    pub fn ways_to(&self, address: IpAddr) -> impl Iterator<Item = u32> + '_ {
        let found = self.longest(address, u8::MAX);
        found.into_iter().flatten().copied()
    }

    /// The same for all of a range, if there are several and they are the same ones for each address in it.
    #[must_use]
    pub fn many_ways_to(&self, range: &IpRange) -> Option<&BTreeSet<u32>> {
        let mut from_here = self.devices.range(*range..);
        let is_cut = from_here.any(|(inner, _)| inner != range && range.contains(inner.base()));
        let ways = self.longest(range.base(), range.prefix())?;
        (!is_cut && ways.len() > 1).then_some(ways)
    }

    fn longest(&self, address: IpAddr, most: u8) -> Option<&BTreeSet<u32>> {
        let lengths = self.lengths.range(..=most).rev();
        lengths
            .filter(|length| address.is_ipv6() || **length <= 32)
            .find_map(|length| self.devices.get(&IpRange::around(address, *length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(all: &[(&str, &[u32])]) -> Routes {
        let mut routes = Routes::default();
        for (range, devices) in all {
            routes.add(IpRange::parse(range).unwrap(), devices.iter().copied());
        }
        routes
    }

    #[test]
    fn the_longest_prefix_decides_and_all_its_devices_count() {
        let routes = routes(&[
            ("0.0.0.0/0", &[2]),
            ("10.0.7.0/24", &[2]),
            // A second card in the same network.
            ("10.0.7.0/24", &[3]),
            ("10.0.7.9", &[4]),
            ("::/0", &[2, 3]),
            ("fd00::/64", &[5]),
        ]);
        let ways =
            |address: &str| -> Vec<u32> { routes.ways_to(address.parse().unwrap()).collect() };
        assert_eq!(ways("192.0.2.1"), [2]);
        assert_eq!(ways("10.0.7.11"), [2, 3]);
        assert_eq!(ways("10.0.7.9"), [4]);
        assert_eq!(ways("2001:db8::1"), [2, 3]);
        assert_eq!(ways("fd00::1"), [5]);
    }

    #[test]
    fn a_range_has_many_ways_only_if_each_of_its_addresses_has_them() {
        let routes = routes(&[
            ("0.0.0.0/0", &[2, 3]),
            ("10.0.7.0/24", &[2]),
            ("::/0", &[2]),
        ]);
        let many = |range: &str| {
            routes
                .many_ways_to(&IpRange::parse(range).unwrap())
                .is_some()
        };
        assert!(many("192.0.2.0/24") && many("192.0.2.1"));
        assert!(!many("10.0.0.0/8"), "a part of it has one");
        assert!(!many("10.0.7.0/24") && !many("10.0.7.0/28") && !many("fd00::/64"));
    }

    #[test]
    fn the_kernel_tells_of_this_machine() {
        let routes = Routes::list().unwrap();
        assert!(routes.devices.values().all(|devices| !devices.contains(&0)));
    }
}
