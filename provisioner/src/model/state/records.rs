//! The masters' list of the cluster's hosts, and how it differs from `cluster.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use agent::isolation::Isolation;
use agent::layout;
use config::cluster::{ClusterSpec, Host, Ssh};
use config::plans::Size;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use crate::model::render::Peer;

/// The name of the query that reads the list.
pub(crate) const QUERY: &str = "hosts";

/// A host as it is noted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Its name.
    pub name: String,
    /// What it is for.
    pub role: Role,
    /// The address that nodes use.
    pub address: IpAddr,
    /// Name or address for SSH, if it is another.
    pub ssh_address: Option<String>,
    /// Port for SSH.
    pub ssh_port: Option<u16>,
    /// User for SSH.
    pub ssh_user: Option<String>,
    /// The key's path on the operator's machine.
    pub ssh_key: Option<PathBuf>,
    /// Host to jump over.
    pub ssh_bastion: Option<String>,
}

/// The file in which a master keeps them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Records {
    /// The hosts.
    pub hosts: Vec<Record>,
    /// Fields of `cluster.yaml` that a running cluster keeps, as they were. Older lists lack them.
    #[serde(default)]
    pub kept: BTreeMap<String, String>,
    /// What the hosts have, or are getting. Older lists lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// Whether NetworkPolicies are enforced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub network_policy: bool,
    /// The zones that were leased for `domains`. Others are the operator's, and are never released.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub domains: BTreeSet<String>,
}

impl Record {
    /// The hosts of a `cluster.yaml`.
    #[must_use]
    pub(crate) fn all(spec: &ClusterSpec) -> Vec<Self> {
        spec.hosts()
            .map(|(role, host)| Self::of(role, host))
            .collect()
    }

    /// Whether both mean the same machine in the same role, however it is reached.
    #[must_use]
    pub(crate) fn is_same_host(&self, other: &Self) -> bool {
        (&self.name, self.role, self.address) == (&other.name, other.role, other.address)
    }

    fn of(role: Role, host: &Host) -> Self {
        Self {
            name: host.name.clone(),
            role,
            address: host.address,
            ssh_address: host.ssh.address.clone(),
            ssh_port: host.ssh.port,
            ssh_user: host.ssh.user.clone(),
            ssh_key: host.ssh.key.clone(),
            ssh_bastion: host.ssh.bastion.clone(),
        }
    }

    /// As guards know it.
    #[must_use]
    pub(crate) fn peer(&self) -> Peer {
        Peer {
            name: self.name.clone(),
            role: self.role,
            address: self.address,
        }
    }

    /// As `cluster.yaml` would have it.
    #[must_use]
    pub(crate) fn host(&self) -> Host {
        Host {
            name: self.name.clone(),
            address: self.address,
            size: Size::Small,
            ssh: Ssh {
                address: self.ssh_address.clone(),
                port: self.ssh_port,
                user: self.ssh_user.clone(),
                key: self.ssh_key.clone(),
                bastion: self.ssh_bastion.clone(),
            },
        }
    }
}

/// Where a master keeps the list.
#[must_use]
pub(crate) fn path() -> String {
    format!("{}/hosts.json", layout::STATE)
}

/// Hosts that masters remember and the file does not name.
#[must_use]
pub(crate) fn leaving(spec: &ClusterSpec, lists: &[Records]) -> Vec<Record> {
    // A host under another name or address is still there: `moved` has it refused.
    let stays = |record: &Record| {
        spec.hosts()
            .any(|(_, host)| host.name == record.name || host.address == record.address)
    };
    let mut leaving: Vec<Record> = remembered(lists).filter(|it| !stays(it)).collect();
    leaving.sort();
    leaving.dedup_by(|a, b| a.name == b.name && a.address == b.address);
    leaving
}

/// Hosts of the file that have got another address, as masters remember them.
#[must_use]
pub(crate) fn moving(spec: &ClusterSpec, lists: &[Records]) -> Vec<Record> {
    let mut moving: Vec<Record> = unlike(spec, lists)
        .filter(|(_, record)| has_moved(spec, record))
        .map(|(_, record)| record)
        .collect();
    moving.sort();
    moving.dedup_by(|a, b| (&a.name, a.address) == (&b.name, b.address));
    moving
}

/// Hosts of the file that masters remember under another name or role, or whose address was another one's, with what they
/// remember.
#[must_use]
pub(crate) fn confused(spec: &ClusterSpec, lists: &[Records]) -> Vec<(String, Record)> {
    let mut confused: Vec<(String, Record)> = unlike(spec, lists)
        .filter(|(_, record)| !has_moved(spec, record))
        .collect();
    confused.sort();
    confused.dedup();
    confused
}

/// Whether nothing but its address has changed, and nobody else has got that.
fn has_moved(spec: &ClusterSpec, record: &Record) -> bool {
    let mut named = spec.hosts().filter(|(_, host)| host.name == record.name);
    named.any(|(role, _)| role == record.role)
        && !spec.hosts().any(|(_, host)| host.address == record.address)
}

/// Hosts of the file that are not quite what masters remember, with that.
fn unlike(spec: &ClusterSpec, lists: &[Records]) -> impl Iterator<Item = (String, Record)> {
    remembered(lists).filter_map(|record| {
        let same = |(role, host): &(Role, &Host)| {
            (*role, &host.name, host.address) == (record.role, &record.name, record.address)
        };
        let like =
            |(_, host): &(Role, &Host)| host.name == record.name || host.address == record.address;
        if spec.hosts().any(|it| same(&it)) {
            return None;
        }
        let (_, host) = spec.hosts().find(like)?;
        Some((host.name.clone(), record))
    })
}

/// What masters remember; each host as often as there are masters.
pub(crate) fn remembered(lists: &[Records]) -> impl Iterator<Item = Record> {
    lists.iter().flat_map(|list| list.hosts.iter().cloned())
}
