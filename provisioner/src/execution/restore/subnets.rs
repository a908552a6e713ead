//! Gives the hosts back the pod subnets that they use, before a new master can lease one of them.
//!
//! Restored data lacks the leases of hosts that joined later, and may give their subnets or their addresses to former hosts.
//! flanneld would then choose another subnet at its next start, which restarts all pods of its host.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result};
use config::cluster::{ClusterSpec, NetworkBackend};
use serde_json::json;

use crate::host::site::Site;
use crate::model::render::flannel::{self, SUBNET, SUBNETS, mac_address};
use crate::model::state::etcd::{Lease, leases};

/// The lifetime that flanneld gives a lease (`subnetTTL`). It renews its own before that ends.
const LEASE_SECONDS: &str = "86400";

/// A change of flannel's leases. A subnet is named by its first address.
#[derive(Debug, PartialEq, Eq)]
enum LeaseChange {
    Delete(String),
    Put(String, IpAddr),
}

/// Makes etcd's leases match the subnets of the hosts that respond.
pub(crate) fn reclaim(site: &Site<'_>) -> Result<()> {
    let hosts = Vec::from_iter(site.spec.hosts().map(|(_, host)| host));
    let names = Vec::from_iter(hosts.iter().map(|host| host.name.clone()));
    // A new host has no such file, and one that is down does not respond.
    let files = site.on_all(&names, |host| site.run(host, &["cat", SUBNET], "").ok());
    let in_use = hosts
        .iter()
        .zip(files)
        .filter_map(|(host, file)| Some((subnet(site.spec, &file?)?, host.address)));
    let etcd = site.etcd(site.masters().next().context("there is no master")?);
    let listed = leases(&etcd.run(&["get", "--prefix", SUBNETS])?);
    let key = |subnet: &str| format!("{SUBNETS}{subnet}-24");
    for change in changes(&Vec::from_iter(in_use), &listed) {
        match change {
            LeaseChange::Delete(subnet) => etcd.run(&["del", &key(&subnet)])?,
            LeaseChange::Put(subnet, address) => {
                // "lease 694d7b1c granted with TTL(86400s)"
                let granted = etcd.run(&["lease", "grant", LEASE_SECONDS])?;
                let id = granted.split(' ').nth(1).context("etcd granted no lease")?;
                let value = lease_value(site.spec, address);
                etcd.run(&["put", &format!("--lease={id}"), &key(&subnet), &value])?
            }
        };
    }
    Ok(())
}

/// The subnet in flannel's file, which a tenant can edit on its workers.
fn subnet(spec: &ClusterSpec, file: &str) -> Option<String> {
    let mut lines = file.lines();
    let value = lines.find_map(|line| line.strip_prefix("FLANNEL_SUBNET="))?;
    let [a, b, c, _] = value
        .strip_suffix("/24")?
        .parse::<Ipv4Addr>()
        .ok()?
        .octets();
    let first = Ipv4Addr::new(a, b, c, 0);
    let is_leasable = flannel::leases(spec).keys.contains(&format!("{first}-24"));
    is_leasable.then(|| first.to_string())
}

/// Of two hosts that report one subnet, the first keeps it. Masters come first.
fn changes(in_use: &[(String, IpAddr)], listed: &[Lease]) -> Vec<LeaseChange> {
    let (mut deletions, mut puts) = (Vec::new(), Vec::new());
    for (index, (subnet, address)) in in_use.iter().enumerate() {
        if in_use[..index].iter().any(|(other, _)| other == subnet) {
            continue;
        }
        let (right, wrong): (Vec<&Lease>, Vec<&Lease>) = listed
            .iter()
            .filter(|lease| lease.address == *address)
            .partition(|lease| lease.gateway == *subnet);
        deletions.extend(
            wrong
                .iter()
                .map(|it| LeaseChange::Delete(it.gateway.clone())),
        );
        if right.is_empty() {
            puts.push(LeaseChange::Put(subnet.clone(), *address));
        }
    }
    deletions.extend(puts);
    deletions
}

fn lease_value(spec: &ClusterSpec, address: IpAddr) -> String {
    let value = match spec.networks.backend {
        NetworkBackend::Vxlan => {
            let data = json!({"VNI": 1, "VtepMAC": mac_address(address)});
            json!({"PublicIP": address, "BackendType": "vxlan", "BackendData": data})
        }
        NetworkBackend::HostGw => json!({"PublicIP": address, "BackendType": "host-gw"}),
    };
    value.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::tests::spec;

    fn address(host: u8) -> IpAddr {
        [10, 0, 7, host].into()
    }

    fn gateway(number: u8) -> String {
        format!("10.244.{number}.0")
    }

    #[test]
    fn a_host_gets_its_subnet_back_from_a_former_host_and_loses_its_stale_lease() {
        let spec = spec(&[1], &[11]);
        let listed = [(1, 1), (2, 9), (3, 12)].map(|(number, host)| {
            let value = lease_value(&spec, address(host));
            format!("{SUBNETS}{}-24\n{value}\n", gateway(number))
        });
        // The last host reports the first one's subnet.
        let in_use = [(1, 1), (3, 11), (2, 12), (1, 13)]
            .map(|(number, host)| (gateway(number), address(host)));
        assert_eq!(
            changes(&in_use, &leases(&listed.concat())),
            [
                LeaseChange::Delete(gateway(3)),
                LeaseChange::Put(gateway(3), address(11)),
                LeaseChange::Put(gateway(2), address(12)),
            ]
        );
    }

    #[test]
    fn only_a_subnet_of_the_pod_network_is_leased() {
        let spec = spec(&[1], &[11]);
        let read = |value: &str| subnet(&spec, &format!("A=b\nFLANNEL_SUBNET={value}\n"));
        assert_eq!(read("10.244.7.1/24"), Some(gateway(7)));
        for value in ["10.0.7.1/24", "10.244.0.1/16", "--prefix", ""] {
            assert_eq!(read(value), None, "{value}");
        }
    }
}
