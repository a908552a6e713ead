//! What calls take behind the question mark.
//!
//! Parameters that the API does not know are refused, as fields are.

use serde::Deserialize;
use utoipa::IntoParams;

/// What every list takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Filter by tenant. If omitted, operators see all tenants.
    pub tenant: Option<String>,
    /// Maximum number of items per page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<u32>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// Whose a route is to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantQuery {
    /// Tenant that owns the route. Required for operators; defaults to the caller for tenants.
    #[param(example = "acme")]
    pub tenant: Option<String>,
}

/// What changes of zones take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EvictQuery {
    /// Delete the routes that no zone allows after this change. If there are any and this is not
    /// set, the change is rejected.
    #[param(default = false)]
    pub evict: Option<bool>,
}

/// What an announcement takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct DryRunQuery {
    /// Validate the announcement and return the same errors, but change nothing.
    #[param(default = false)]
    pub dry_run: Option<bool>,
}

/// What the revocation of a token takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WithdrawQuery {
    /// Also remove all routes that were announced or added with the token, immediately.
    #[param(default = false)]
    pub withdraw: Option<bool>,
}

/// Whose a route has to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct HolderQuery {
    /// Match only if this tenant owns the route. A tenant's credential only ever sees its own
    /// routes.
    #[param(example = "acme")]
    pub tenant: Option<String>,
}

/// What a watch takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// Filter by tenant. If omitted, operators see all tenants.
    pub tenant: Option<String>,
    /// Send only changes after this revision; if omitted, all routes are sent first. Equivalent to
    /// `Last-Event-ID`.
    #[param(minimum = 0)]
    pub after: Option<i64>,
}
