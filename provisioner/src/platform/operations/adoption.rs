//! Makes the broker manage a running cluster that it has no record of.

use anyhow::Context as _;

use super::{audit, installed, leader};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::untrusted;
use crate::planning::survey::Wanted;
use crate::platform::model::BROKER_UNIT;
use crate::platform::phases::{adoption, pool};

/// Adopts the cluster that has a master on this host of the pool. With another provider, `host` is the cluster's ID. One broker
/// restarts.
///
/// # Errors
/// If the host has no order that this platform has sealed, only a retired key proves the order, or it contradicts the broker's
/// records or the provider's hosts.
pub fn adopt(wanted: &Wanted, host: &str, environment: &Environment<'_>) -> Result<(), Error> {
    adopt_trusting(wanted, host, &[], environment)
}

/// As [`adopt`]. The orders with the IDs in `trusted` count although only a retired key proves them.
pub(crate) fn adopt_trusting(
    wanted: &Wanted,
    host: &str,
    trusted: &[String],
    environment: &Environment<'_>,
) -> Result<(), Error> {
    let mut site = Site::reach_masters(&wanted.spec, environment)?;
    site.lock("adopt", false)?;
    let found = wanted.look(&site)?;
    let platform = installed(&wanted.view(&found))?;
    let has_pool = platform.source.spec.pool.is_some();
    if !has_pool && !platform.source.release.is_current() {
        return Err(Error::Invalid(
            "the platform's bundle is too old for `adopt`: set `bundle` to a new one, and apply"
                .to_owned(),
        ));
    }
    let hosts = pool::with_logins(&platform.source.spec, &platform.record);
    let (orders, option) = match hosts.iter().find(|(listed, _)| listed.name == host) {
        Some((master, _)) => (vec![adoption::read_order(&site, master)?], None),
        None if has_pool => {
            return Err(Error::Invalid(format!(
                "`pool.hosts` has no host {host}: add it, with the cluster's other hosts"
            )));
        }
        None => (Vec::new(), Some(format!("--cluster={host}"))),
    };
    let key = platform
        .record
        .ssh_key
        .as_ref()
        .context(super::NOT_INSTALLED)?;
    let broker = leader(&site, &platform.record)?;
    audit::record(&site, &format!("platform adopt {host}"));
    // The unit stays enabled, and `status` reports it if this is interrupted.
    site.run_for(
        &broker,
        &["systemctl", "stop", BROKER_UNIT],
        "",
        STOP_SECONDS,
    )?;
    let report = adoption::record(&site, &broker, &orders, option, trusted);
    site.run(&broker, &["systemctl", "start", BROKER_UNIT], "")?;
    let report = report?;
    adoption::ensure_proven(&report, "").map_err(Error::invalid)?;
    if report.adopted.is_empty() {
        return Err(Error::Invalid(report.refused.first().map_or_else(
            || format!("the provider has no master of the cluster {host}: name the cluster's ID, with which its hosts' keys start"),
            |reason| untrusted::line(reason),
        )));
    }
    if has_pool {
        let reachable = platform.brokers().filter(|it| site.host(&it.name).is_ok());
        let brokers = Vec::from_iter(reachable.map(|it| it.name.clone()));
        adoption::admit_broker(&site, &brokers, &hosts, &report, &key.public)?;
    }
    environment.notice(
        "To give the cluster this platform's routers and CAs, run `provisioner fleet reconfigure`.",
    );
    Ok(())
}

/// As the unit's `TimeoutStopSec`.
const STOP_SECONDS: u64 = 20 * 60;
