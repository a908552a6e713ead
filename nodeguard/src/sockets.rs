//! The sockets of this network namespace, from `/proc`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// `TCP_ESTABLISHED`.
const ESTABLISHED: u8 = 1;
/// `TCP_CLOSE`, the state of an unconnected UDP socket.
pub const UNCONNECTED: u8 = 7;
/// `TCP_LISTEN`.
pub const LISTENING: u8 = 10;

/// A socket. IPv4-mapped addresses appear as IPv4.
#[derive(Clone, Copy, Debug)]
pub struct Socket {
    /// This end.
    pub local: SocketAddr,
    /// The other end.
    pub remote: SocketAddr,
    /// The kernel's number for its state.
    pub state: u8,
}

/// Reads a table such as `tcp6` lazily. An unreadable table is empty.
pub fn list(table: &str) -> impl Iterator<Item = Socket> + use<> {
    let file = File::open(Path::new("/proc/thread-self/net").join(table));
    let lines = file
        .into_iter()
        .flat_map(|it| BufReader::new(it).lines().map_while(Result::ok));
    lines.filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        Some(Socket {
            local: address(fields.next()?)?,
            remote: address(fields.next()?)?,
            state: u8::from_str_radix(fields.next()?, 16).ok()?,
        })
    })
}

/// The client and the server of every established TCP connection with another host.
#[must_use]
pub fn connections() -> Vec<(SocketAddr, SocketAddr)> {
    let ends = |(it, is_incoming): (Socket, bool)| match is_incoming {
        true => (it.remote, it.local),
        false => (it.local, it.remote),
    };
    established().map(ends).collect()
}

/// Those [`connections`] whose server is this host.
#[must_use]
pub fn incoming() -> BTreeSet<(SocketAddr, SocketAddr)> {
    established()
        .filter_map(|(it, is_incoming)| is_incoming.then_some((it.remote, it.local)))
        .collect()
}

/// Each with whether its local port has a listener.
fn established() -> impl Iterator<Item = (Socket, bool)> {
    let all = list("tcp").chain(list("tcp6"));
    let all = all.filter(|it| !it.local.ip().is_loopback());
    let (listeners, others): (Vec<_>, Vec<_>) = all.partition(|it| it.state == LISTENING);
    let ports: BTreeSet<u16> = listeners.iter().map(|it| it.local.port()).collect();
    let is_open = |it: &Socket| it.state == ESTABLISHED && it.local.ip() != it.remote.ip();
    others
        .into_iter()
        .filter(is_open)
        .map(move |it| (it, ports.contains(&it.local.port())))
}

/// Parses `0100007F:1F90`.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    // Words of four bytes, each in the machine's order.
    let words = address.as_bytes().chunks(8).map(|word| {
        let word = std::str::from_utf8(word).ok()?;
        Some(u32::from_str_radix(word, 16).ok()?.to_ne_bytes())
    });
    let bytes = words.collect::<Option<Vec<_>>>()?.concat();
    let address: IpAddr = match <[u8; 4]>::try_from(&*bytes) {
        Ok(bytes) => bytes.into(),
        Err(_) => <[u8; 16]>::try_from(&*bytes).ok()?.into(),
    };
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_in_the_machine_s_byte_order() {
        let v4 = u32::from_ne_bytes([127, 0, 0, 1]);
        assert_eq!(
            address(&format!("{v4:08X}:1F90")),
            "127.0.0.1:8080".parse().ok()
        );
        let last = u32::from_ne_bytes([0, 0, 0, 1]);
        assert_eq!(
            address(&format!("{:024X}{last:08X}:0016", 0)),
            "[::1]:22".parse().ok()
        );
        assert_eq!(address("nonsense"), None);
    }
}
