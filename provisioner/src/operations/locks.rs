//! Shows and breaks the hosts' locks.

use std::collections::BTreeMap;

use agent::facts::{LockFact, Query};
use anyhow::Context as _;
use config::cluster::ClusterSpec;

use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;

/// The locks that are held, by host.
///
/// # Errors
/// A host is unreachable.
pub fn locks(
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<BTreeMap<String, LockFact>, Error> {
    held(&Site::connect(spec, None, environment)?)
}

/// Releases all locks by force, and returns those that were held.
///
/// # Errors
/// As [`locks`](fn@locks).
pub fn break_locks(
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<BTreeMap<String, LockFact>, Error> {
    let mut site = Site::connect(spec, None, environment)?;
    let held = held(&site)?;
    if !held.is_empty() {
        // Dropping the site releases them.
        site.lock("lock break", true)?;
    }
    Ok(held)
}

fn held(site: &Site<'_>) -> Result<BTreeMap<String, LockFact>, Error> {
    let hosts = Vec::from_iter(site.spec.hosts().map(|(_, host)| host.name.clone()));
    let locks = site.on_all(&hosts, |host| {
        let facts = site
            .facts(host, Query::default())
            .context(host.to_owned())?;
        Ok(facts.lock.map(|it| (host.to_owned(), it)))
    });
    locks.into_iter().filter_map(Result::transpose).collect()
}
