//! The requests and responses of the broker's API for tenants, which `gatehouse` and the console use.
//!
//! Times are RFC 3339, in UTC. Types that hold a secret have no `Debug`.

#![forbid(unsafe_code)]

mod access_log;
mod api_tokens;
mod applications;
mod clusters;
mod credentials;
mod extensible;
mod login;
mod restore_points;
mod traffic;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::access_log::*;
pub use self::api_tokens::*;
pub use self::applications::*;
pub use self::clusters::*;
pub use self::credentials::*;
pub use self::extensible::Extensible;
pub use self::login::*;
pub use self::restore_points::*;
pub use self::traffic::*;

/// The parameters of an order, as the plan's schema describes them.
pub type Parameters = serde_json::Map<String, serde_json::Value>;

/// The body of every error.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// What is wrong, and what to do.
    pub description: String,
}
