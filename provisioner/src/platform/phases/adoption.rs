//! Stores the broker's sealed order on a cluster's masters, and reads it back for a broker that lacks the cluster's record.
//!
//! The provisioner only carries the text. [`broker::storage::sealed_order`] says why a host cannot forge it.

use agent::edge::Login;
use agent::protocol::{Answer, NewFile, Request, Source};
use anyhow::{Context as _, Result, bail, ensure};
use broker::state::{AdoptionReport, PresentedOrder};
use broker::storage::sealed_order::claimed_time;
use config::cluster::Host;

use super::pool::{self, PARALLEL_LOGINS};
use crate::host::remote::Connection;
use crate::host::site::{Site, all};
use crate::model::untrusted;
use crate::platform::model::PROVISIONER;

const ORDER: &str = "/var/lib/gatehouse/order";
/// A tenant can write the file on a single host. Real orders have a few kilobytes.
const MAX_ORDER_BYTES: usize = 256 * 1024;
/// How long a broker's host may take to ask the provider and to read all orders.
pub(crate) const READ_SECONDS: u64 = 2 * 3600;

pub(crate) fn store_order(site: &Site<'_>, order: &str) -> Result<()> {
    for master in site.masters() {
        let file = NewFile {
            path: ORDER.to_owned(),
            // It is encrypted, and the broker's user reads its time without sudo.
            mode: 0o644,
            owner: None,
            source: Source::Text(order.to_owned()),
        };
        site.write(master, vec![file])
            .with_context(|| format!("cannot store the cluster's order on {master}"))?;
    }
    Ok(())
}

/// During a restore: adopts every cluster whose order was sealed after `since`, in seconds since 1970. A tenant can make its own
/// host fail, so a failure of one host is only reported.
pub(super) fn adopt_changed_clusters(
    site: &Site<'_>,
    broker: &str,
    pool: Option<&[(Host, Login)]>,
    since: u64,
    trusted: Option<&[String]>,
    key: &str,
) -> Result<()> {
    let since = since * 1000;
    let presented = pool.map(|hosts| read_newer_orders(site, broker, hosts, since));
    let presented = presented.transpose()?;
    if presented.as_ref().is_some_and(Vec::is_empty) {
        return Ok(());
    }
    let (option, presented) = (
        format!("--backup-time={since}"),
        presented.unwrap_or_default(),
    );
    let report = record(
        site,
        broker,
        &presented,
        Some(option),
        trusted.unwrap_or_default(),
    )?;
    for reason in &report.refused {
        warn(site, &format!("a cluster is not adopted: {reason}"));
    }
    if trusted.is_none() {
        ensure_proven(
            &report,
            ", or with `--trust-orders none` to adopt none of them",
        )?;
    }
    pool.map_or(Ok(()), |hosts| {
        admit_broker(site, &[broker.to_owned()], hosts, &report, key)
    })
}

/// Fails if orders await the operator's decision. `alternative` ends the advice.
pub(crate) fn ensure_proven(report: &AdoptionReport, alternative: &str) -> Result<()> {
    let ids = Vec::from_iter(report.unproven.iter().map(|order| order.id.as_str()));
    ensure!(
        ids.is_empty(),
        "only a retired backup key proves the orders above, so anyone who has had that key could have forged them: compare them with your \
         own records, and repeat the command with the genuine ones in `--trust-orders {}`{alternative}",
        ids.join(",")
    );
    Ok(())
}

/// The orders on the pool's hosts that claim to be from `since` or later, in milliseconds since 1970.
fn read_newer_orders(
    site: &Site<'_>,
    broker: &str,
    hosts: &[(Host, Login)],
    since: u64,
) -> Result<Vec<PresentedOrder>> {
    let logins = pool::logins_by_name(hosts);
    // The operator's machine then logs in only to the masters that have something to report.
    let script = format!("head -c 30 {ORDER} 2>/dev/null || sudo -n head -c 30 {ORDER}");
    let heads = pool::run_on_hosts(site, broker, &logins, script)?;
    let is_newer =
        |host: &&Host| heads.get(&host.name).and_then(|head| claimed_time(head)) >= Some(since);
    let masters = Vec::from_iter(hosts.iter().map(|(host, _)| host).filter(is_newer));
    let mut presented = Vec::new();
    for batch in masters.chunks(PARALLEL_LOGINS) {
        for (host, order) in batch.iter().zip(all(batch, |host| read_order(site, host))) {
            match order {
                Ok(order) => presented.push(order),
                Err(error) => warn(
                    site,
                    &format!(
                        "the cluster on {} has changed since the backup, and its order cannot be read: {error:#}",
                        host.name
                    ),
                ),
            }
        }
    }
    site.environment.cancel.check()?;
    Ok(presented)
}

/// Reads a master's order through the operator's own SSH access, which also proves which host it comes from.
pub(crate) fn read_order(site: &Site<'_>, host: &Host) -> Result<PresentedOrder> {
    read_order_from(&*pool::connect(site, host)?, host)
}

/// Reads the order of the master at the other end of a connection.
pub(crate) fn read_order_from(connection: &dyn Connection, host: &Host) -> Result<PresentedOrder> {
    let answer = connection.call(&Request::Read(ORDER.to_owned()), &mut |_| {});
    let Ok(Answer::Text(sealed)) = answer else {
        bail!(
            "{} has no order: name one of the cluster's masters. A cluster gets its order when a broker of version 0.3.0 or later changes it",
            host.name
        );
    };
    ensure!(
        sealed.len() <= MAX_ORDER_BYTES,
        "the order on {} is too long to be genuine",
        host.name
    );
    Ok(PresentedOrder {
        address: host.address,
        sealed,
    })
}

/// Passes orders to the broker's store on a host whose broker is stopped. Without the pool, that host reads them itself.
/// `option` is one of `fleet store adopt`.
pub(crate) fn record(
    site: &Site<'_>,
    broker: &str,
    presented: &[PresentedOrder],
    option: Option<String>,
    trusted: &[String],
) -> Result<AdoptionReport> {
    let trusted = trusted.iter().map(|id| format!("--trust={id}"));
    let options = Vec::from_iter(trusted.chain(option));
    let mut line = vec![PROVISIONER, "fleet", "store", "adopt"];
    line.extend(options.iter().map(String::as_str));
    let output = site.run_for(
        broker,
        &line,
        &serde_json::to_string(presented)?,
        READ_SECONDS,
    )?;
    let report: AdoptionReport = serde_json::from_str(&output)?;
    for line in &report.adopted {
        site.environment.notice(&untrusted::line(line));
    }
    for order in &report.unproven {
        warn(
            site,
            &format!("the order {} is not adopted: {}", order.id, order.summary),
        );
    }
    Ok(report)
}

/// Gives the brokers SSH access to the adopted hosts, which may have been reinstalled or have had a later key.
pub(crate) fn admit_broker(
    site: &Site<'_>,
    brokers: &[String],
    hosts: &[(Host, Login)],
    report: &AdoptionReport,
    key: &str,
) -> Result<()> {
    let mut adopted = hosts.to_vec();
    adopted.retain(|(host, _)| report.hosts.contains(&host.name));
    for (host, _) in &adopted {
        let result = pool::connect(site, host)
            .and_then(|connection| pool::authorize(&*connection, host, key))
            .and_then(|host_keys| pool::trust(site, brokers, host, host_keys));
        site.environment.cancel.check()?;
        if let Err(error) = result {
            warn(
                site,
                &format!(
                    "the broker may be unable to log in to {}: run `provisioner platform adopt` with its master when you can ({error:#})",
                    host.name
                ),
            );
        }
    }
    adopted.retain(|(host, _)| host.ssh.key.is_none());
    pool::regain(site, &brokers[0], &adopted, key, true)
}

fn warn(site: &Site<'_>, text: &str) {
    site.environment
        .notice(&format!("warning: {}", untrusted::line(text)));
}
