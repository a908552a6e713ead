//! Finds the masters of clusters through the provider protocol, without the clusters' records.

use anyhow::Result;
use config::broker::Program;
use config::roles::Role;

use crate::hosts::provider::{Host, Provider};

/// The request of `acquire` needs a tenant, which only the cluster's order names.
const UNKNOWN_TENANT: &str = "unknown";

/// Every cluster that has a host.
///
/// # Errors
/// If the provider fails, or lacks the verb `clusters`.
pub fn clusters(provider: &Program) -> Result<Vec<String>> {
    Ok(Provider(provider).clusters()?)
}

/// A cluster's masters. One that the provider does not return is an error of its own.
///
/// # Errors
/// If the provider does not list the cluster's hosts.
pub fn masters(provider: &Program, cluster: &str) -> Result<Vec<Result<Host>>> {
    let (provider, prefix) = (Provider(provider), format!("{cluster}-master-"));
    let listed = provider.list(cluster)?.into_iter();
    Ok(listed
        .filter(|host| host.key.starts_with(&prefix))
        .map(|host| Ok(provider.describe(cluster, UNKNOWN_TENANT, Role::Master, &host.key)?))
        .collect())
}
