//! Access to a cluster's Kubernetes API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A user's short-lived access.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// The URL of the API.
    pub server: String,
    /// The CA of its certificate, as in a kubeconfig. Without it, the system's CAs apply.
    pub certificate_authority_data: Option<String>,
    /// The bearer token.
    pub token: String,
    /// When it expires.
    pub expires: String,
    /// The same in seconds from now, for a client whose clock is wrong.
    pub expires_in: u64,
}

/// Asks for a credential.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CredentialRequest {
    /// `cluster-admin` (the default), `edit` or `view`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// Limits the role to this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its lifetime: `10m` to `365d`. Default: the catalog's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
}

/// A cluster's credentials.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Credentials {
    /// By name.
    pub credentials: Vec<Credential>,
}

/// A kubeconfig with a fixed lifetime, for automation: a binding of the Open Service Broker API.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Credential {
    /// Its name: the binding's ID.
    pub name: String,
    /// Its RBAC role.
    pub role: String,
    /// The only namespace in which it has that role.
    pub namespace: Option<String>,
    /// `issuing`, `valid`, `expired`, `revoking` or `failed`.
    pub state: String,
    /// The user who created it, unless a platform did.
    pub created_by: Option<String>,
    /// The other users who have downloaded it.
    pub downloaded_by: Vec<String>,
    /// When it expires.
    pub expires: Option<String>,
}

/// A credential with its secret.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Kubeconfig {
    /// What a list has.
    #[serde(flatten)]
    pub credential: Credential,
    /// A complete kubeconfig file.
    pub kubeconfig: String,
}
