//! Who listens on a port.

use std::collections::BTreeMap;
use std::fs;

use config::ports::FLANNEL_VXLAN;

use crate::facts::KERNEL;

/// The programs that listen on these ports. Everything here is TCP but flannel's port.
pub(super) fn listeners(wanted: &[u16]) -> BTreeMap<u16, String> {
    if wanted.is_empty() {
        return BTreeMap::new();
    }
    let read = |name: &str| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let mut sockets = Vec::new();
    for table in ["tcp", "tcp6"] {
        sockets.extend(entries(&read(table), "0A"));
    }
    for table in ["udp", "udp6"] {
        sockets.extend(entries(&read(table), "07").filter(|it| it.0 == FLANNEL_VXLAN));
    }
    sockets.retain(|(port, _)| wanted.contains(port));
    if sockets.is_empty() {
        return BTreeMap::new();
    }
    let programs = programs();
    let named = sockets.into_iter().map(|(port, inode)| {
        let program = programs.get(&inode).cloned();
        (port, program.unwrap_or_else(|| KERNEL.to_owned()))
    });
    named.collect()
}

/// Port and inode of the sockets that are in this state.
fn entries(table: &str, state: &str) -> impl Iterator<Item = (u16, u64)> {
    table.lines().skip(1).filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (_, port) = fields.get(1)?.rsplit_once(':')?;
        let port = u16::from_str_radix(port, 16).ok()?;
        let inode = fields.get(9)?.parse().ok()?;
        (*fields.get(3)? == state).then_some((port, inode))
    })
}

/// Which process has which socket, by the sockets' inodes.
fn programs() -> BTreeMap<u64, String> {
    let mut programs = BTreeMap::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in processes {
        let Some(pid) = process
            .file_name()
            .to_str()
            .and_then(|it| it.parse::<u32>().ok())
        else {
            continue;
        };
        let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        let open = fs::read_dir(process.path().join("fd"));
        for file in open.into_iter().flatten().flatten() {
            let Ok(target) = fs::read_link(file.path()) else {
                continue;
            };
            let target = target.to_string_lossy();
            let inode = target
                .strip_prefix("socket:[")
                .and_then(|it| it.strip_suffix(']')?.parse().ok());
            if let Some(inode) = inode {
                programs.insert(inode, format!("{} (pid {pid})", name.trim()));
            }
        }
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, UdpSocket};

    #[test]
    fn a_listener_is_named_and_a_client_is_none() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let client = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let other = client.local_addr().unwrap().port();
        let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
        let udp = datagrams.local_addr().unwrap().port();
        let found = listeners(&[port, other, udp]);
        let wanted = format!("(pid {})", std::process::id());
        assert!(found[&port].ends_with(&wanted), "{found:?}");
        assert!(!found.contains_key(&other), "{found:?}");
        if udp != port {
            assert!(!found.contains_key(&udp), "{found:?}");
        }
    }
}
