//! Makes the broker manage a running cluster that it has no record of.

use anyhow::Context as _;

use super::{audit, installed, leader};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::render::platform::BROKER_UNIT;
use crate::model::untrusted;
use crate::phases::platform::{adoption, pool};
use crate::planning::survey::Wanted;

/// Adopts the cluster that has a master on this host of the pool. One broker restarts.
///
/// # Errors
/// If the host has no order that this platform has sealed, or the order contradicts the broker's records or the pool's leases.
pub fn adopt(wanted: &Wanted, host: &str, environment: &Environment<'_>) -> Result<(), Error> {
    let mut site = Site::reach_masters(&wanted.spec, environment)?;
    site.lock("adopt", false)?;
    let found = wanted.look(&site)?;
    let platform = installed(&wanted.view(&found))?;
    if !platform.source.has_secrets_serial {
        return Err(Error::Invalid(
            "the platform's bundle is too old for `adopt`: set `bundle` to a new one, and apply"
                .to_owned(),
        ));
    }
    let hosts = pool::with_logins(&platform.source.spec, &platform.record);
    let (master, _) = hosts
        .iter()
        .find(|(listed, _)| listed.name == host)
        .ok_or_else(|| {
            Error::Invalid(format!(
                "`pool.hosts` has no host {host}: add it, with the cluster's other hosts"
            ))
        })?;
    let order = adoption::read_order(&site, master)?;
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
    let report = adoption::record(&site, &broker, &[order], None);
    site.run(&broker, &["systemctl", "start", BROKER_UNIT], "")?;
    let report = report?;
    if let Some(reason) = report.refused.first() {
        return Err(Error::Invalid(untrusted::line(reason)));
    }
    let reachable = platform.brokers().filter(|it| site.host(&it.name).is_ok());
    let brokers = Vec::from_iter(reachable.map(|it| it.name.clone()));
    adoption::admit_broker(&site, &brokers, &hosts, &report, &key.public)?;
    environment.notice(
        "To give the cluster this platform's routers and CAs, run `provisioner fleet reconfigure`.",
    );
    Ok(())
}

/// As the unit's `TimeoutStopSec`.
const STOP_SECONDS: u64 = 20 * 60;
