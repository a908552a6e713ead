//! The unit of per-client limits.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Where a connection comes from, as far as limits care: an IPv4 address, or the 64 bits of an IPv6
/// address that its owner does not choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Source(IpAddr);

impl Source {
    /// The source of a peer.
    #[must_use]
    pub fn of(peer: SocketAddr) -> Self {
        Self(match peer.ip().to_canonical() {
            IpAddr::V6(address) => {
                let network = address.to_bits() >> 64 << 64;
                Ipv6Addr::from_bits(network).into()
            }
            address @ IpAddr::V4(_) => address,
        })
    }
}
