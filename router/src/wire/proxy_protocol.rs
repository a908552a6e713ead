//! The header of the PROXY protocol, versions 1 and 2, by which a TCP load balancer names the client.
//!
//! HAProxy's `doc/proxy-protocol.txt` specifies it. The parser keeps no state: the caller passes all bytes
//! received so far. Once the parser has accepted or rejected them, further bytes never change that result.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// [`parse`] never needs more bytes than this, which is the length of the longest header of version 1.
pub const MAX_NEEDED: usize = 107;

const V1: &[u8] = b"PROXY ";
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The fixed part of version 2 has the signature, version and command, family and transport, and the length of the rest.
const V2_FIXED: usize = 16;
/// These bytes combine version 2 with each of its commands.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;

/// A valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyHeader {
    /// The length of the header. In version 2 it includes extensions, which need not have arrived and are ignored.
    pub bytes: usize,
    /// The addresses are `None` if the balancer names no TCP client, as in a health check.
    pub addresses: Option<ProxiedAddresses>,
}

/// The two ends of the client's connection to the balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxiedAddresses {
    /// The address of the client.
    pub source: SocketAddr,
    /// The address that the client connected to.
    pub destination: SocketAddr,
}

/// Why the beginning of a connection is not a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidProxyHeader {
    /// The input has the signature of neither version.
    Missing,
    /// The input has a signature, but the bytes after it are invalid.
    Malformed,
}

impl InvalidProxyHeader {
    /// Returns the name of this error in logs and metrics.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Missing => "proxy-header-missing",
            Self::Malformed => "proxy-header-malformed",
        }
    }
}

/// Parses the header at the beginning of `input`. `None` means that more bytes are needed.
///
/// # Errors
/// Fails if no further bytes can make the input a valid header.
pub fn parse(input: &[u8]) -> Result<Option<ProxyHeader>, InvalidProxyHeader> {
    if input.starts_with(V1) {
        version_1(&input[..input.len().min(MAX_NEEDED)])
    } else if input.starts_with(V2) {
        version_2(input)
    } else if V1.starts_with(input) || V2.starts_with(input) {
        Ok(None)
    } else {
        Err(InvalidProxyHeader::Missing)
    }
}

fn version_1(input: &[u8]) -> Result<Option<ProxyHeader>, InvalidProxyHeader> {
    let Some(end) = memchr::memchr(b'\n', input) else {
        return if input.len() < MAX_NEEDED {
            Ok(None)
        } else {
            Err(InvalidProxyHeader::Malformed)
        };
    };
    let line = input[V1.len()..end]
        .strip_suffix(b"\r")
        .ok_or(InvalidProxyHeader::Malformed)?;
    let addresses = match line == b"UNKNOWN" || line.starts_with(b"UNKNOWN ") {
        true => None,
        false => Some(text_addresses(line).ok_or(InvalidProxyHeader::Malformed)?),
    };
    Ok(Some(ProxyHeader {
        bytes: end + 1,
        addresses,
    }))
}

fn text_addresses(line: &[u8]) -> Option<ProxiedAddresses> {
    let words: Vec<&str> = std::str::from_utf8(line).ok()?.split(' ').collect();
    let [family, source, destination, source_port, destination_port] = words[..] else {
        return None;
    };
    let address = |ip: &str, port: &str| {
        let ip: IpAddr = match family {
            "TCP4" => ip.parse::<Ipv4Addr>().ok()?.into(),
            "TCP6" => ip.parse::<Ipv6Addr>().ok()?.into(),
            _ => return None,
        };
        let is_plain = port == "0" || !port.starts_with(['0', '+']);
        Some(SocketAddr::new(
            ip.to_canonical(),
            port.parse().ok().filter(|_| is_plain)?,
        ))
    };
    Some(ProxiedAddresses {
        source: address(source, source_port)?,
        destination: address(destination, destination_port)?,
    })
}

fn version_2(input: &[u8]) -> Result<Option<ProxyHeader>, InvalidProxyHeader> {
    let Some(([.., command, family, high, low], rest)) = input.split_first_chunk::<V2_FIXED>()
    else {
        return Ok(None);
    };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    let (needed, addresses) = match (*command, family >> 4, family & 0xf) {
        (PROXY, 1, 1) => (12, binary_addresses::<4>(rest)),
        (PROXY, 2, 1) => (36, binary_addresses::<16>(rest)),
        // The transport is unspecified, UDP or a Unix socket, so there is no TCP client.
        (LOCAL, ..) | (PROXY, 0..=3, 0..=2) => (0, None),
        _ => return Err(InvalidProxyHeader::Malformed),
    };
    if length < needed {
        return Err(InvalidProxyHeader::Malformed);
    }
    Ok((rest.len() >= needed).then_some(ProxyHeader {
        bytes: V2_FIXED + length,
        addresses,
    }))
}

fn binary_addresses<const N: usize>(block: &[u8]) -> Option<ProxiedAddresses>
where
    IpAddr: From<[u8; N]>,
{
    let (source, block) = block.split_first_chunk::<N>()?;
    let (destination, block) = block.split_first_chunk::<N>()?;
    let [a, b, c, d] = *block.first_chunk()?;
    let address =
        |ip, port| SocketAddr::new(IpAddr::from(ip).to_canonical(), u16::from_be_bytes(port));
    Some(ProxiedAddresses {
        source: address(*source, [a, b]),
        destination: address(*destination, [c, d]),
    })
}

/// Encodes a header of version 2. Without addresses it has the command LOCAL, which marks a health check.
pub fn write(addresses: Option<ProxiedAddresses>) -> Vec<u8> {
    let Some(ProxiedAddresses {
        source,
        destination,
    }) = addresses
    else {
        return [V2, &[LOCAL, 0, 0, 0]].concat();
    };
    let v6 = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let (family, ips) = match (source.ip().to_canonical(), destination.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (0x11, [from.octets(), to.octets()].concat()),
        (from, to) => (0x21, [v6(from), v6(to)].concat()),
    };
    let ports = [source, destination].map(|address| address.port().to_be_bytes());
    let length = ips.len() as u8 + 4;
    [V2, &[PROXY, family, 0, length], &ips, ports.as_flattened()].concat()
}

/// Asserts that the parser's result does not depend on how they arrive, comes within
/// [`MAX_NEEDED`] bytes, and needs no byte that follows the header.
#[doc(hidden)]
pub fn fuzz(input: &[u8]) {
    let whole = parse(input);
    for end in 0..=input.len().min(2 * MAX_NEEDED) {
        match parse(&input[..end]) {
            Ok(None) => {
                assert!(
                    end < MAX_NEEDED && !matches!(whole, Ok(Some(header)) if header.bytes <= end)
                )
            }
            verdict => assert_eq!(verdict, whole, "the first {end} bytes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Both versions of the header for a connection.
    fn encoded(ips: [IpAddr; 2], ports: [u16; 2], extensions: &[u8]) -> [Vec<u8>; 2] {
        let (name, family) = if ips[0].is_ipv4() {
            ("TCP4", 0x11)
        } else {
            ("TCP6", 0x21)
        };
        let text = format!(
            "PROXY {name} {} {} {} {}\r\n",
            ips[0], ips[1], ports[0], ports[1]
        );
        let octets = ips.map(|ip| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        });
        let block = [
            &octets.concat(),
            &ports.map(u16::to_be_bytes).concat(),
            extensions,
        ]
        .concat();
        let length = u16::try_from(block.len()).unwrap().to_be_bytes();
        [
            text.into_bytes(),
            [V2, &[0x21, family], &length, &block].concat(),
        ]
    }

    fn ips() -> impl Strategy<Value = [IpAddr; 2]> {
        prop_oneof![
            any::<[Ipv4Addr; 2]>().prop_map(|ips| ips.map(IpAddr::from)),
            any::<[Ipv6Addr; 2]>().prop_map(|ips| ips.map(IpAddr::from)),
        ]
    }

    #[test]
    fn a_written_header_is_read_back() {
        let pair = |source: &str, destination: &str| {
            let [source, destination] = [source, destination].map(|it| it.parse().unwrap());
            Some(ProxiedAddresses {
                source,
                destination,
            })
        };
        for (addresses, bytes) in [
            (pair("192.0.2.1:50000", "10.0.0.1:443"), 28),
            (pair("[2001:db8::1]:1", "[fd00::1]:443"), 52),
            (pair("192.0.2.1:50000", "[fd00::1]:443"), 52),
            (None, 16),
        ] {
            let written = write(addresses);
            assert_eq!(written.len(), bytes);
            assert_eq!(parse(&written), Ok(Some(ProxyHeader { bytes, addresses })));
        }
    }

    proptest! {
        #[test]
        fn a_header_reads_as_it_was_written(ips in ips(), ports: [u16; 2], more in vec(any::<u8>(), 0..200)) {
            let [source, destination] = [0, 1].map(|at| SocketAddr::new(ips[at].to_canonical(), ports[at]));
            for header in encoded(ips, ports, &more) {
                let input = [&header[..], &more].concat();
                let addresses = Some(ProxiedAddresses { source, destination });
                prop_assert_eq!(parse(&input), Ok(Some(ProxyHeader { bytes: header.len(), addresses })));
                fuzz(&input);
            }
        }

        #[test]
        fn a_damaged_header_has_one_verdict(ips in ips(), ports: [u16; 2], at: prop::sample::Index, byte: u8) {
            for mut header in encoded(ips, ports, b"") {
                *at.get_mut(&mut header) = byte;
                header.resize(200, b'1');
                fuzz(&header);
            }
        }
    }
}
