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
use crate::model::problem::{Code, Owner, Problem};

/// A certificate that ends sooner is told of.
pub(crate) const SOON_DAYS: i64 = 30;

/// A master whose API server responds.
pub(crate) fn api_master<'a>(view: &'a View<'_>) -> Result<&'a str> {
    view.cluster
        .api_master
        .as_deref()
        .context("no API server responds")
}

/// As [`or_unchecked`], for a check that finds one kind of problem.
pub(crate) fn found(code: Code, owner: Owner, messages: Result<Vec<String>>) -> Vec<Problem> {
    let problem = |what| code.problem(what).owned_by(owner);
    or_unchecked(messages.map(|all| all.into_iter().map(problem).collect()))
}

/// The problems that a check found. A check that cannot run has not passed.
pub(crate) fn or_unchecked(found: Result<Vec<Problem>>) -> Vec<Problem> {
    found.unwrap_or_else(|error| vec![Code::NotChecked.problem(format!("not checked: {error:#}"))])
}
