//! A service binding.

use serde::{Deserialize, Serialize};

use super::Operation;
use crate::model::clock::Millis;
use crate::model::parameters::Access;

/// An expiring kubeconfig for one cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The cluster's name.
    pub cluster: String,
    /// The platform's ID for it.
    pub id: String,
    /// The cluster's tenant.
    pub tenant: String,
    /// Its name in `provisioner credentials list`.
    pub credential: String,
    /// What it may do.
    pub access: Access,
    /// The bind, or the unbind that followed it.
    pub operation: Operation,
    /// The credentials as JSON, encrypted with the broker's key.
    pub encrypted: Option<String>,
    /// When they expire.
    pub expires: Option<Millis>,
    /// The user who asked for it through the tenant API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The other users who have downloaded it through the tenant API, the most recent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub downloaded_by: Vec<String>,
}

impl Binding {
    /// How the names of all bindings' credentials start.
    pub const CREDENTIAL_PREFIX: &str = "binding-";
}
