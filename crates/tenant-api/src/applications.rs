//! What a tenant runs in a cluster, as of the last health check.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A cluster's applications. There are at most 100 URLs, and 20 entries in each other list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Applications {
    /// The URLs of its Ingresses and HTTPRoutes.
    pub urls: Vec<String>,
    /// The public ports of its LoadBalancer Services.
    pub ports: Vec<PublicPort>,
    /// The workloads that have too few ready pods.
    pub unready: Vec<UnreadyWorkload>,
    /// Its volumes, the fullest first.
    pub volumes: Vec<VolumeUsage>,
    /// Whether a list was longer.
    pub truncated: bool,
    /// When this was read, in RFC 3339, if later health checks could not read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
}

/// A public TCP port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublicPort {
    /// The Service, as `NAMESPACE/NAME`.
    pub service: String,
    /// Where clients connect, as `HOST:PORT`.
    pub address: String,
}

/// A workload that has too few ready pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreadyWorkload {
    /// `Deployment`, `StatefulSet`, `DaemonSet`, or `Pod` for a pod that belongs to none of those.
    pub kind: String,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// How many of its pods are ready.
    pub ready: u64,
    /// How many should be.
    pub wanted: u64,
    /// The name of one of its pods that is not ready.
    pub pod: Option<String>,
    /// Why that pod does not run, such as `CrashLoopBackOff`.
    pub reason: Option<String>,
    /// Its latest warnings, the newest first.
    pub events: Vec<String>,
    /// The kubectl command that shows most about the cause.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub command: String,
}

/// How full a volume is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeUsage {
    /// Its claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// The space in use.
    pub used_bytes: u64,
    /// Its size.
    pub capacity_bytes: u64,
    /// How full its file system is, from 0 to 100. That needs a part of the size for itself, and is full before all of it is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space_percent: Option<u8>,
    /// How many of the files that it can hold exist, from 0 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inodes_percent: Option<u8>,
}

/// The load of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ResourceUsage {
    /// The number of its CPUs.
    pub cpus: u32,
    /// How busy they were between the last two health checks, from 0 to 100.
    pub cpu_percent: u8,
    /// The size of its memory.
    pub memory_bytes: u64,
    /// The memory that is not available to new processes.
    pub memory_used_bytes: u64,
    /// The size of the disk that has its images and volumes.
    pub disk_bytes: u64,
    /// The space on that disk that is not available.
    pub disk_used_bytes: u64,
}

impl VolumeUsage {
    /// The share of the volume that is in use, from 0 to 100.
    #[must_use]
    pub fn percent(&self) -> u64 {
        let of_size = self.used_bytes.saturating_mul(100) / self.capacity_bytes.max(1);
        self.space_percent.map_or(of_size, u64::from).min(100)
    }
}
