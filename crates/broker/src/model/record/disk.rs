//! A node's data disk, which outlives the node's hosts.

use serde::{Deserialize, Serialize};

use super::{DiskLoss, Host};

/// A data disk. It is recorded before the provider is asked for it, and belongs to one node until it is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The provider's response.
    pub device: Option<Device>,
    /// What it holds.
    pub stage: DiskStage,
    /// The size that its file system has.
    pub bytes: u64,
    /// The size that the provider was asked for. This counts against the tenant's quota.
    pub ordered_bytes: u64,
    /// Who has reported that the node's host is gone, with whatever was not on this disk. The report is void once the host responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_loss: Option<DiskLoss>,
    /// Whether the broker has had the node's host destroyed, so that only a successor can bring the node back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_host_destroyed: bool,
    /// The host that is to take the disk over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<Successor>,
    /// The machines that have had the disk. They are destroyed, but keep their addresses until no node guard admits those.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<String>,
}

/// What the provider says about a disk that it has attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The provider's name for the disk.
    pub id: String,
    /// The serial number by which a host finds it.
    pub serial: String,
}

/// How far a disk has come. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskStage {
    /// No data has been written to it. Only now may it be formatted.
    Blank,
    /// It has a file system. The node's data is on it, or still on the host.
    Formatted,
    /// The node's data is on it.
    InService,
}

/// A new host for a node. It is recorded before it is acquired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// Its name in the provider's key.
    pub machine: String,
    /// The provider's response.
    pub host: Option<Host>,
}

/// A disk whose node has left through the gate, and which is yet to be deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentDisk {
    /// The node's name.
    pub node: String,
    /// The provider's name for the disk. Without one, a call that creates it may still be running.
    pub id: Option<String>,
    /// The `location` of the node's last host.
    pub location: Option<String>,
}

/// What the broker knows of a cluster's data disks besides those of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disks {
    /// Those that are yet to be deleted.
    pub spent: Vec<SpentDisk>,
    /// The provider's names of those that it has listed for the cluster, and that the record does not have. They are never deleted.
    pub unowned: Vec<String>,
}

impl Disk {
    /// What a new disk has. That is enough for a master, and lets a worker's first claims start without waiting.
    pub(crate) const INITIAL_BYTES: u64 = 20 << 30;

    pub(crate) fn new() -> Self {
        Self {
            device: None,
            stage: DiskStage::Blank,
            bytes: Self::INITIAL_BYTES,
            ordered_bytes: Self::INITIAL_BYTES,
            host_loss: None,
            is_host_destroyed: false,
            successor: None,
            predecessors: Vec::new(),
        }
    }

    /// The same without a handover, for a record that may be out of date when it is read.
    pub(crate) fn at_rest(self) -> Self {
        Self {
            device: self.device,
            stage: self.stage,
            bytes: self.bytes,
            ordered_bytes: self.ordered_bytes,
            ..Self::new()
        }
    }

    /// The machines that it needs besides its node's own.
    pub(crate) fn other_machines(&self) -> impl Iterator<Item = &String> {
        let successor = self.successor.iter().map(|it| &it.machine);
        successor.chain(&self.predecessors)
    }
}

impl Disks {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
