//! An API token of an account.

use serde::{Deserialize, Serialize};
use tenant_api::Role;

use crate::model::clock::Millis;

/// A named bearer token for a pipeline. Its key in the store has the account's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApiToken {
    pub(crate) name: String,
    /// The SHA-256 of its secret, in base64url. The secret has 200 random bits, so a fast hash suffices.
    pub(crate) digest: String,
    pub(crate) role: Role,
    /// The names of the only clusters that it may use; one that ends with `*` is a prefix.
    pub(crate) clusters: Option<Vec<String>>,
    pub(crate) created_by: String,
    pub(crate) created: Millis,
    pub(crate) expires: Millis,
    pub(crate) last_used: Option<Millis>,
}
