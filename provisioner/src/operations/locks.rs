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
/// A host is unreachable, and no other is locked.
pub fn locks(
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<BTreeMap<String, LockFact>, Error> {
    held(&reach(spec, environment)?)
}

/// Releases all locks by force, and returns those that were held.
///
/// # Errors
/// As [`locks`](fn@locks).
pub fn break_locks(
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<BTreeMap<String, LockFact>, Error> {
    let mut site = reach(spec, environment)?;
    let held = held(&site)?;
    if !held.is_empty() {
        // Dropping the site releases them.
        site.lock("lock break", true)?;
    }
    Ok(held)
}

fn reach<'a>(spec: &'a ClusterSpec, environment: &'a Environment<'a>) -> Result<Site<'a>, Error> {
    let (site, unreachable) = Site::reach(spec, None, environment)?;
    for (host, reason) in &unreachable {
        environment.notice(&format!("warning: the lock of {host} is unknown: {reason}"));
    }

    Ok(site)
}

fn held(site: &Site<'_>) -> Result<BTreeMap<String, LockFact>, Error> {
    let mut hosts = Vec::from_iter(site.spec.hosts().map(|(_, host)| host.name.clone()));
    hosts.retain(|host| site.host(host).is_ok());
    let locks = site.on_all(&hosts, |host| {
        let facts = site
            .facts(host, Query::default())
            .context(host.to_owned())?;
        Ok(facts.lock.map(|it| (host.to_owned(), it)))
    });
    let held: Result<BTreeMap<_, _>, Error> =
        locks.into_iter().filter_map(Result::transpose).collect();
    if held.as_ref().is_ok_and(BTreeMap::is_empty) && hosts.len() < site.spec.hosts().count() {
        return Err(Error::Unreachable("not all locks are known".to_owned()));
    }
    held
}
