//! How a host is set up apart from the cluster: what preflight needs to tell whether the two can live together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config::net::IpRange;
use serde::{Deserialize, Serialize};

/// What is asked about a host's setup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetupQuery {
    /// Directories and files, written as in [`Trace::Folder`](crate::component::Trace::Folder).
    pub paths: BTreeSet<String>,
    /// Programs that the host has to provide.
    pub programs: BTreeSet<String>,
    /// Sysctls that its configuration files must not change.
    pub sysctls: Vec<String>,
}

/// The answer. The default is a host on which nothing is in the way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// Every path that was asked about.
    pub places: BTreeMap<String, Place>,
    /// Programs that were asked about and are not installed.
    pub missing_programs: BTreeSet<String>,
    /// Whether the system's CA certificates are missing.
    pub lacks_ca_certificates: bool,
    /// Drop-ins that replace a unit's `ExecStart=`, by unit.
    pub overrides: BTreeMap<String, String>,
    /// Names of the network configurations in `/etc/cni/net.d`.
    pub cni_configs: BTreeSet<String>,
    /// Network devices, except those that the receipt lists.
    pub devices: BTreeSet<String>,
    /// IPv4 routes of all tables, with one for each of the host's addresses. `None`: unknown.
    pub routes: Option<Vec<Route>>,
    /// The host's name server, if it is on the loopback and no upstream server is known.
    pub loopback_resolver: Option<IpAddr>,
    /// The upstream name servers that pods get.
    pub name_servers: Vec<IpAddr>,
    /// The ports of its SSH server, sorted.
    pub ssh_ports: Vec<u16>,
    /// The address that this SSH connection comes from, if it is known.
    pub ssh_client: Option<IpAddr>,
    /// Whether its SSH server has its own `AuthenticationMethods`.
    pub has_own_ssh_methods: bool,
    /// Whether a password is enough for its SSH server.
    pub accepts_ssh_passwords: bool,
    /// Whether it has WireGuard in the kernel, or wireguard-go.
    pub has_wireguard: bool,
    /// The proxy that systemd gives to every unit.
    pub proxy: Option<Proxy>,
    /// The kernel's `MemAvailable`.
    pub available_memory_bytes: u64,
    /// Its distribution, services and settings.
    pub system: super::System,
}

/// A path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// Where it leads, if it is a symbolic link.
    pub link: Option<String>,
    /// Somebody else's file there, which a reset would remove. `None` once the receipt lists the path.
    pub foreign: Option<String>,
    /// The owner's user ID, if it is a directory that other users cannot enter.
    pub private_to: Option<u32>,
    /// Identifies the file system that it is on, or would be created on.
    pub file_system: u64,
    /// Free bytes there.
    pub free_bytes: u64,
}

/// An IPv4 route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Its destination.
    pub to: IpRange,
    /// Its gateway.
    pub via: Option<IpAddr>,
    /// Its device.
    pub device: Option<String>,
    /// Whether it is in the main table and has no type, protocol, metric or other attribute.
    pub is_plain: bool,
}

impl Route {
    /// Whether flannel's host-gw backend could have made it (`pkg/backend/hostgw/hostgw.go`).
    #[must_use]
    pub fn looks_like_host_gw(&self, pods: &IpRange) -> bool {
        self.is_plain
            && self.via.is_some()
            && self.to.prefix() == 24
            && pods.contains(self.to.base())
    }
}

/// A proxy. Its URL is left out: it may hold a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// The variable that names it: `HTTPS_PROXY`.
    pub variable: String,
    /// The entries of `NO_PROXY`.
    pub bypass: Vec<String>,
}
