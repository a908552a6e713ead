//! Cheap, read-only checks of what runs in a cluster, for `status` and `apply`. [`verify`](crate::checks::verify) is the thorough one.

pub(crate) mod addons;
pub(crate) mod backups;
pub(crate) mod domains;
pub(crate) mod etcd;
pub(crate) mod ingresses;
pub(crate) mod isolation;
pub(crate) mod mutual_tls;
pub(crate) mod network;
pub(crate) mod network_policy;
pub(crate) mod oidc;
pub(crate) mod routes;
pub(crate) mod volumes;
pub(crate) mod webhooks;

use anyhow::{Context as _, Result};

use crate::model::plan::View;

/// A certificate that ends sooner is told of.
pub(crate) const SOON_DAYS: i64 = 30;

/// Runs a check on a master whose API server answers. A check that cannot run has not passed.
pub(crate) fn check(
    view: &View<'_>,
    problems: impl FnOnce(&str) -> Result<Vec<String>>,
) -> Vec<String> {
    let master = view.cluster.api_master.as_deref();
    or_unchecked(master.context("no API server responds").and_then(problems))
}

/// As [`check`], for a check of the tenant's objects: what it finds is also added to `of_tenant`.
pub(crate) fn check_tenant(
    view: &View<'_>,
    of_tenant: &mut Vec<String>,
    problems: impl FnOnce(&str) -> Result<Vec<String>>,
) -> Vec<String> {
    check(view, |master| {
        problems(master).inspect(|it| of_tenant.extend_from_slice(it))
    })
}

/// The problems that a check found, or the reason why it could not run.
pub(crate) fn or_unchecked(found: Result<Vec<String>>) -> Vec<String> {
    found.unwrap_or_else(|error| vec![format!("not checked: {error:#}")])
}
