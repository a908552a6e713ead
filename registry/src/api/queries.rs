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
    /// Only this tenant's; operators see all without it.
    pub tenant: Option<String>,
    /// How many at most.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<u32>,
    /// What the page before gave as `next`.
    pub after: Option<String>,
}

/// Whose a route is to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantQuery {
    /// Operators name the tenant; for a tenant it is its own.
    #[param(example = "acme")]
    pub tenant: Option<String>,
}

/// What changes of zones take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EvictQuery {
    /// Whether routes that no zone would allow any more may go; if there are any, the change is
    /// refused without it.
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
    /// Whether everything that was announced or put with the token goes at once as well.
    #[param(default = false)]
    pub withdraw: Option<bool>,
}

/// Whose a route has to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct HolderQuery {
    /// Only if it is this tenant's; a tenant's credential sees none but its own in any case.
    #[param(example = "acme")]
    pub tenant: Option<String>,
}

/// What a watch takes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// Only this tenant's; operators see all without it.
    pub tenant: Option<String>,
    /// Only what changed after this revision; everything first when absent. `Last-Event-ID` says
    /// the same.
    #[param(minimum = 0)]
    pub after: Option<i64>,
}
