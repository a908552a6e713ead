//! What the provisioner and the node guard must agree on about the pod network.

use std::net::IpAddr;

use crate::net::IpRange;

/// The pod CIDR of a cluster whose file names none.
pub const DEFAULT_RANGE: &str = "10.244.0.0/16";

/// The bridge of a worker's pods.
pub const BRIDGE: &str = "cni0";

/// The MAC address of a host's VXLAN device.
///
/// flannel would pick a random one at each boot. Its peers miss such a change if etcd was compacted while they were
/// disconnected, because they then compare leases by subnet only. Leases belong to addresses, so this follows the address.
#[must_use]
pub fn mac_address(address: IpAddr) -> String {
    let [a, b, c, d] = match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => std::array::from_fn(|index| address.octets()[12 + index]),
    };
    // Unicast, locally administered.
    format!("02:67:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// How many hosts get a subnet of this pod CIDR. Each has a /24, and flannel leaves out the first.
#[must_use]
pub fn max_hosts(pods: &IpRange) -> usize {
    if pods.base().is_ipv6() {
        return usize::MAX;
    }
    (1 << 24_u8.saturating_sub(pods.prefix())) - 1
}
