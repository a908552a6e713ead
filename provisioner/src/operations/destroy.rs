//! Removes a cluster from its hosts and from the route registry. No API server and no etcd has to respond.

use std::collections::BTreeMap;

use agent::protocol::{Answer, Request};
use config::cluster::ClusterSpec;

use crate::host::edge::Edge;
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::phases::registry;

/// Options of [`destroy`].
#[derive(Clone, Copy, Debug, Default)]
pub struct DestroyOptions {
    /// Skip unreachable hosts, even if that is all of them.
    pub skip_unreachable: bool,
    /// Skip workers that cannot be locked: a tenant can hold the lock of its worker for ever.
    pub skip_locked_workers: bool,
}

/// The result of [`destroy`] or [`reset`]. Files and data stay on the hosts that were not reset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destroyed {
    /// The hosts that reported a successful reset.
    pub reset: Vec<String>,
    /// The hosts that were skipped as unreachable, with the reasons.
    pub unreachable: BTreeMap<String, String>,
    /// The hosts that could not be locked or reset, with the reasons.
    pub failed: BTreeMap<String, String>,
}

/// Resets all hosts, then [cleans the route registry](clean_registry), even if a reset failed. Does not ask for approval.
///
/// # Errors
/// If a host is unreachable or locked and the options do not skip it, or if the route registry cannot be cleaned.
pub fn destroy(
    spec: &ClusterSpec,
    options: DestroyOptions,
    environment: &Environment<'_>,
) -> Result<Destroyed, Error> {
    let (mut site, unreachable) = Site::reach(spec, None, environment)?;
    for (host, reason) in &unreachable {
        environment.notice(&format!("{host}: {reason}"));
    }
    if !unreachable.is_empty() && !options.skip_unreachable {
        return Err(Error::Unreachable(
            "some hosts are unreachable, so nothing was changed: use --skip-unreachable to \
             reset the others"
                .to_owned(),
        ));
    }
    match options.skip_locked_workers {
        true => site.lock_skipping_workers("destroy", false)?,
        false => site.lock("destroy", false)?,
    }
    let destroyed = clear(&site)?;
    if let Some(edge) = &site.edge {
        registry::forget_everything(edge, &spec.name)?;
        environment.notice("Removed the cluster's names and tokens from the route registry.");
    }
    Ok(Destroyed {
        unreachable,
        ..destroyed
    })
}

/// Revokes the cluster's tokens and releases its names in the route registry, if it has one. Connects to no host.
///
/// # Errors
/// If the route registry cannot be reached or rejects a request.
pub fn clean_registry(spec: &ClusterSpec) -> Result<(), Error> {
    if let Some(registry) = &spec.registry {
        registry::forget_everything(&Edge::new(registry)?, &spec.name)?;
    }
    Ok(())
}

/// Resets one host, whatever state it is in. Its node is not drained. Does not ask for approval.
///
/// # Errors
/// If the spec has no such host, or it is unreachable or locked.
pub fn reset(
    spec: &ClusterSpec,
    host: &str,
    environment: &Environment<'_>,
) -> Result<Destroyed, Error> {
    let mut spec = spec.clone();
    spec.masters.retain(|it| it.name == host);
    spec.workers.retain(|it| it.name == host);
    if spec.hosts().next().is_none() {
        return Err(Error::Invalid(format!(
            "{} has no host named {host}",
            spec.name
        )));
    }
    let mut site = Site::connect(&spec, None, environment)?;
    site.lock("reset", false)?;
    clear(&site)
}

/// Resets the locked hosts.
fn clear(site: &Site<'_>) -> Result<Destroyed, Error> {
    site.environment.cancel.check()?;
    let mut destroyed = Destroyed {
        failed: site.skipped(),
        ..Destroyed::default()
    };
    let hosts = site.spec.hosts().map(|(_, host)| host.name.clone());
    let hosts: Vec<String> = hosts
        .filter(|it| site.host(it).is_ok() && !site.is_skipped(it))
        .collect();
    let ends = site.on_all(&hosts, |host| site.call(host, Request::Reset));
    for (host, end) in hosts.into_iter().zip(ends) {
        let result = match &end {
            Ok(Answer::Removed(removed)) => format!("reset: {} items removed", removed.len()),
            Ok(_) => "nothing to remove".to_owned(),
            Err(error) => format!("FAILED: {error:#}"),
        };
        site.environment.notice(&format!("  {host:16} {result}"));
        match end {
            Ok(_) => destroyed.reset.push(host),
            Err(error) => drop(destroyed.failed.insert(host, format!("{error:#}"))),
        }
    }
    Ok(destroyed)
}
