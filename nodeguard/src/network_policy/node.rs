//! What the node knows that the API does not: its newest pods' addresses, and the masters'.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::SystemTime;

use config::pod_network::mac_address;
use serde_json::Value;

use super::snapshot::Sandbox;
use crate::load::load;

/// Where libcni records a pod's network before its containers start, under containerd and under Docker.
const RESULTS: [&str; 2] = ["/var/lib/cni/results", "/var/lib/cni/cache/results"];

/// Changes when a sandbox is created or deleted.
pub(super) fn sandboxes_modified() -> [Option<SystemTime>; 2] {
    RESULTS.map(|it| fs::metadata(it).ok()?.modified().ok())
}

pub(super) fn sandboxes() -> BTreeMap<Ipv4Addr, Sandbox> {
    let mut files = Vec::from_iter(RESULTS.iter().flat_map(fs::read_dir).flatten().flatten());
    // A power cut can leave an older record of the same address.
    files.sort_by_cached_key(|it| it.metadata().and_then(|it| it.modified()).ok());
    let mut sandboxes = BTreeMap::new();
    sandboxes.extend(
        files
            .iter()
            .filter_map(|it| sandbox(&fs::read(it.path()).ok()?)),
    );
    sandboxes
}

fn sandbox(json: &[u8]) -> Option<(Ipv4Addr, Sandbox)> {
    let record: Value = serde_json::from_slice(json).ok()?;
    let argument = |name: &str| {
        record["cniArgs"]
            .as_array()?
            .iter()
            .find(|it| it[0] == name)?[1]
            .as_str()
    };
    let address: Ipv4Addr = record["result"]["ips"][0]["address"]
        .as_str()?
        .split('/')
        .next()?
        .parse()
        .ok()?;
    let pod = format!(
        "{}/{}",
        argument("K8S_POD_NAMESPACE")?,
        argument("K8S_POD_NAME")?
    );
    (!address.is_loopback()).then(|| {
        (
            address,
            Sandbox {
                pod,
                uid: argument("K8S_POD_UID").map(str::to_owned),
            },
        )
    })
}

/// The masters in the guard's files, and the addresses of their VXLAN devices. `None` if the files are invalid.
pub(super) fn masters(config: &Path) -> Option<BTreeSet<Ipv4Addr>> {
    let nodes = load(config).ok()?.policy().nodes.into_values();
    let hosts = Vec::from_iter(
        nodes
            .filter(|it| !it.role.is_worker())
            .flat_map(|it| it.addresses),
    );
    Some(with_vxlan_addresses(
        &hosts,
        &fs::read_to_string("/proc/net/arp").ok()?,
    ))
}

/// flannel adds a permanent neighbour entry (flags 0x6) for each host. A pod can only cause dynamic ones.
fn with_vxlan_addresses(hosts: &[IpAddr], arp: &str) -> BTreeSet<Ipv4Addr> {
    let vxlan = arp
        .lines()
        .filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [address, _, "0x6", mac, ..] if hosts.iter().any(|it| mac_address(*it) == mac) => {
                address.parse().ok()
            }
            _ => None,
        });
    let own = hosts.iter().filter_map(|it| match it {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    });
    own.chain(vxlan).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_worker_nor_a_pod_with_a_masters_mac_address_counts() {
        let arp = "10.244.1.0 0x1 0x6 02:67:0a:00:00:01 * flannel.1\n\
                   10.244.2.0 0x1 0x6 02:67:0a:00:00:02 * flannel.1\n\
                   10.244.3.7 0x1 0x2 02:67:0a:00:00:01 * cni0\n";
        assert_eq!(
            with_vxlan_addresses(&[[10, 0, 0, 1].into()], arp),
            [[10, 0, 0, 1].into(), [10, 244, 1, 0].into()].into()
        );
    }
}
