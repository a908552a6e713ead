//! What a health check records about the tenant's applications and the nodes' load.

use serde::{Deserialize, Serialize};
pub use tenant_api::Applications;
use tenant_api::ResourceUsage;

/// A node's load, with the counters from which the next check computes its CPU use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// What the tenant sees.
    pub resources: ResourceUsage,
    /// The time that its CPUs have been busy since it booted.
    pub busy_ticks: u64,
    /// The time that they have been busy or idle.
    pub total_ticks: u64,
}
