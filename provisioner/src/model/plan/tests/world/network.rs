//! The simulated hosts' addresses, and flannel's leases.
//!
//! A host's pods are reachable while it has the address to which its subnet is leased, and flanneld runs with that address. Moving
//! the lease therefore interrupts them, and a flanneld that starts at another address than its lease's would take a new subnet.

use std::net::IpAddr;

use serde_json::json;

use super::{World, ensure};
use crate::model::render::flannel;

#[derive(Clone)]
pub(super) struct HostNetwork {
    /// The address in the cluster file.
    address: IpAddr,
    /// The address before the host moved. It equals `address` if the host has never moved.
    original: IpAddr,
    has_original: bool,
    lease: Option<SubnetLease>,
}

#[derive(Clone)]
struct SubnetLease {
    address: IpAddr,
    mac: String,
}

impl HostNetwork {
    pub(super) fn new(address: IpAddr) -> Self {
        Self {
            address,
            original: address,
            has_original: true,
            lease: None,
        }
    }

    /// The addresses that the host has now.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses = Vec::from_iter(self.has_original.then_some(self.original));
        addresses.push(self.address);
        addresses.dedup();
        addresses
    }
}

impl World {
    /// Gives a host its second address, and returns that for the cluster file.
    pub(crate) fn give_new_address(&mut self, host: &str, keeps_old: bool) -> IpAddr {
        let address = IpAddr::from([10, 0, 8, host[1..].parse().unwrap()]);
        if let Some(network) = self.networks.get_mut(host) {
            network.address = address;
            network.has_original &= keeps_old;
        }
        address
    }

    /// Takes the old addresses from the hosts that have moved. Returns whether there were any.
    pub(crate) fn remove_old_addresses(&mut self) -> bool {
        let had_any = self
            .networks
            .values()
            .any(|network| network.addresses().len() > 1);
        for network in self.networks.values_mut() {
            network.has_original = false;
        }
        had_any
    }

    pub(super) fn address(&self, host: &str) -> IpAddr {
        self.networks[host].address
    }

    pub(super) fn peer_url(&self, host: &str) -> String {
        format!("https://{}:2380", self.address(host))
    }

    /// Whether a guard with this peer list admits a host. One that leaves may never have been recorded with its new address.
    pub(super) fn is_admitted(&self, host: &str, peers: &str) -> bool {
        let is_listed = |address: IpAddr| {
            ['"', '\n']
                .iter()
                .any(|end| peers.contains(&format!("{address}{end}")))
        };
        let network = &self.networks[host];
        is_listed(network.address) || !self.file.contains(host) && is_listed(network.original)
    }

    /// Whether the subnet of every host in the file is leased to its address, and flanneld has started there.
    pub(crate) fn is_pod_network_current(&self) -> bool {
        self.file.iter().all(|host| {
            let HostNetwork { address, lease, .. } = &self.networks[host];
            lease.as_ref().is_some_and(|lease| {
                lease.address == *address && lease.mac == flannel::mac_address(*address)
            })
        })
    }

    /// Prints the leases as etcd lists them.
    pub(super) fn list_leases(&self) -> String {
        let entry = |(host, network): (&String, &HostNetwork)| {
            let lease = network.lease.as_ref()?;
            let value = json!({"PublicIP": lease.address, "BackendData": {"VtepMAC": lease.mac}});
            Some(format!(
                "{}10.244.{}.0-24\n{value}\n",
                flannel::SUBNETS,
                &host[1..]
            ))
        };
        self.networks.iter().filter_map(entry).collect()
    }

    pub(super) fn move_subnet(&mut self, host: &str, old: IpAddr) -> Result<(), String> {
        // Without the old address, the pods are unreachable already.
        if self.networks[host].addresses().contains(&old) {
            self.interrupt_pods(host)?;
        }
        let network = self.networks.get_mut(host).unwrap();
        let lease = network.lease.as_mut().filter(|lease| lease.address == old);
        lease.ok_or("no subnet is leased to that address")?.address = network.address;
        Ok(())
    }

    pub(super) fn start_flannel(&mut self, host: &str) -> Result<(), String> {
        let address = self.address(host);
        let lease = &mut self.networks.get_mut(host).unwrap().lease;
        ensure(
            lease.as_ref().is_none_or(|lease| lease.address == address),
            "its pods lose their subnet",
        )?;
        let mac = flannel::mac_address(address);
        *lease = Some(SubnetLease { address, mac });
        Ok(())
    }

    /// Forgets the lease of a host that was reset, which has no pods that need it.
    pub(super) fn release_subnet(&mut self, host: &str) {
        self.networks.get_mut(host).unwrap().lease = None;
    }
}
