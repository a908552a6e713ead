//! A third-party component of a cluster.

use serde::{Deserialize, Serialize};

/// One component of the cluster's release, as of the last health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Component {
    /// Its version, as the bundle has it.
    pub version: String,
    /// Why it should be replaced: it is out of support, or has a known fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advisory: Option<String>,
}
