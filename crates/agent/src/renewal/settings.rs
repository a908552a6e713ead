//! What the provisioner tells a host about the certificates to renew.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::component::{Certificate, Probe};
use crate::host::Tree;

/// The file with a host's [`Settings`], as JSON.
pub const SETTINGS: &str = "/etc/gatehouse/renewal.json";

/// A host's part in the renewal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The address of a worker's server. A master has none.
    pub listen: Option<SocketAddr>,
    /// The stem of the certificate with which this host authenticates to the other side.
    pub identity: String,
    /// The host's components that have certificates, in the order in which they restart.
    pub consumers: Vec<Consumer>,
    /// Only a master has it.
    pub cluster: Option<Cluster>,
}

/// A component that has certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The component's name.
    pub name: String,
    /// Its certificates, which belong to root.
    pub certificates: Vec<Certificate>,
    /// The commands that run after they have changed.
    pub commands: Vec<Vec<String>>,
    /// The unit that must restart to load them.
    pub unit: Option<String>,
    /// The readiness check of that unit.
    pub ready: Option<Probe>,
}

/// What a master knows about the rest of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The readiness checks of the other masters' API servers.
    pub other_masters: Vec<Probe>,
    /// The only hosts that get certificates.
    pub workers: Vec<Worker>,
    /// The command line of etcdctl, as etcd's administrator.
    pub etcdctl: Vec<String>,
    /// The command line of kubectl, as the cluster's administrator.
    pub kubectl: Vec<String>,
    /// The settings of `linkerd install`, if the cluster has Linkerd.
    pub linkerd: Option<Vec<String>>,
}

/// A worker, as a master knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    /// Its node's name.
    pub name: String,
    /// The address of its server.
    pub server: SocketAddr,
    /// The only certificates that it gets.
    pub certificates: Vec<Certificate>,
}

impl Settings {
    pub(super) fn read(tree: &Tree) -> Result<Self> {
        let read = || anyhow::Ok(serde_json::from_slice(&fs::read(tree.at(SETTINGS)?)?)?);
        read().with_context(|| format!("cannot read {SETTINGS}"))
    }
}
