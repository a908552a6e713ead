//! The owners of tenants, as the API has them.
//!
//! The routers' shares and an owner's limits apply to all tenants of one owner together. A broker makes each of its clusters a tenant,
//! and the customer who ordered it the owner.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The owner that an operator sets for a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnerSpec {
    /// The owner's name: printable ASCII characters without spaces.
    #[schema(
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        example = "acme-corp"
    )]
    pub owner: String,
}

/// A tenant that has an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantOwner {
    /// The tenant.
    pub tenant: String,
    /// Its owner.
    pub owner: String,
}

/// A page of the tenants that have an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OwnersPage {
    /// Sorted by tenant.
    pub owners: Vec<TenantOwner>,
    /// The value of `after` for the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}
