//! API tokens, with which a pipeline uses this API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Extensible, Role};

/// Starts the secret of every API token.
pub const API_TOKEN_PREFIX: &str = "gatehouse-token_";

/// Asks for an API token.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApiTokenRequest {
    /// Its role in the account. Default: `viewer`.
    pub role: Option<Role>,
    /// The only clusters that it may use, which need not exist. A name that ends with `*` is a prefix. Default: all.
    pub clusters: Option<Vec<String>>,
    /// Its lifetime: `10m` to `365d`. Default: `90d`.
    pub expires: Option<String>,
}

/// An account's API tokens.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiTokens {
    /// They are sorted by name, and include expired ones.
    pub tokens: Vec<ApiToken>,
}

/// An API token, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiToken {
    /// Its name.
    pub name: String,
    /// Its role in the account.
    #[schema(value_type = Role)]
    pub role: Extensible<Role>,
    /// The only clusters that it may use, or null for all.
    pub clusters: Option<Vec<String>>,
    /// The user who created it.
    pub created_by: String,
    /// When it was created.
    pub created: String,
    /// When it expires.
    pub expires: String,
    /// Whether that time has passed.
    pub expired: bool,
    /// When it was last used, to within a minute.
    pub last_used: Option<String>,
    /// The credentials that it has created, each as `CLUSTER/NAME`. They are revoked with it.
    #[serde(default)]
    pub credentials: Vec<String>,
}

/// A new API token. No other response has its secret.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewApiToken {
    /// What a list has.
    #[serde(flatten)]
    pub details: ApiToken,
    /// The bearer token.
    pub token: String,
}
