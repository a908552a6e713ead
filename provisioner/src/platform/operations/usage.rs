//! Asks what is in use before a platform is changed: the running broker, the pool's clean hosts and a backup's old edge hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent::edge::{Login, Task, is_listening};
use anyhow::{Result, ensure};
use broker::model::record::Phase;
use config::ports::ETCD_PEER;
use serde::de::DeserializeOwned;

use crate::host::site::{Site, all};
use crate::model::plan::View;
use crate::platform::model::{PROVISIONER, REGISTRY_PORT, Record, Source};
use crate::platform::phases::pool;
use crate::platform::planning::review::{Cluster, HostState, PoolHost, Usage};

/// `None` if the broker does not respond, or has no store.
pub(super) fn ask(site: &Site<'_>, host: &str) -> Option<Usage> {
    let mut clusters: Vec<Cluster> = report(site, host, ["fleet", "list"])?;
    clusters.retain(|it| it.phase != Phase::Deleted);
    // A broker with another provider has no pool file.
    let hosts = report(site, host, ["pool", "status"]).unwrap_or_default();
    Some(Usage { clusters, hosts })
}

fn report<T: DeserializeOwned>(
    site: &Site<'_>,
    host: &str,
    [command, verb]: [&str; 2],
) -> Option<T> {
    let output = site
        .run(host, &[PROVISIONER, command, verb, "--json"], "")
        .ok()?;
    serde_json::from_str(&output).ok()
}

/// The pool's clean hosts that have to be enrolled again.
pub(super) fn reinstalled(
    site: &Site<'_>,
    view: &View<'_>,
    broker: &str,
    source: &Source,
    usage: &Usage,
) -> Result<Vec<String>> {
    let new = pool::to_enrol(&source.spec, pool::known_hosts(view));
    let clean = usage.hosts.iter().filter(|it| it.cluster.is_none());
    let clean: BTreeMap<_, &PoolHost> = clean
        .map(|it| ((it.host.clone(), it.address), it))
        .collect();
    let has_hook = source.spec.pool.iter().any(|it| it.value.reimage.is_some());
    let (mut names, mut logins) = (Vec::new(), BTreeMap::new());
    for host in pool::hosts(&source.spec).filter(|host| new.iter().all(|it| it.name != host.name)) {
        let Some(status) = clean.get(&(host.name.clone(), host.address)) else {
            continue;
        };
        if status.blocked.is_some() && status.host_key.is_none() {
            // `known_hosts` still has the key that its tenant could read.
            names.push(host.name);
        } else if let Some(login) = pool::login(&host) {
            let checks_host_key = !has_hook && status.host_key.is_none();
            logins.insert(
                host.name,
                Login {
                    checks_host_key,
                    ..login
                },
            );
        }
    }
    let rejecting = site.perform(broker, Task::TryLogins(logins))?;
    names.extend(rejecting.lines().map(str::to_owned));
    Ok(names)
}

/// The leased hosts that are up and reject the broker's key. A tenant can stall that check, so its failure is ignored.
pub(super) fn locked_out(
    site: &Site<'_>,
    broker: &str,
    source: &Source,
    usage: &Usage,
) -> BTreeSet<String> {
    let leased = usage
        .hosts
        .iter()
        .filter(|host| host.state == HostState::Leased);
    let leased = BTreeSet::from_iter(leased.map(|host| &host.host));
    let mut logins = pool::logins(&source.spec);
    logins.retain(|name, login| leased.contains(name) && login.identities.is_empty());
    let rejecting = site
        .perform(broker, Task::TryLogins(logins))
        .unwrap_or_default();
    rejecting.lines().map(str::to_owned).collect()
}

/// Refuses to restore a platform whose edge hosts still run: it would take their clusters.
pub(super) fn ensure_lost(site: &Site<'_>, view: &View<'_>, old: &Record) -> Result<()> {
    let open = responding(
        site,
        view,
        old.routers.iter().copied(),
        &[443, REGISTRY_PORT],
    )?;
    ensure!(
        open.is_empty(),
        "the backup's platform still responds at {}, and a restore would take its clusters: to test a backup, run `provisioner platform backup \
         rehearse`. If one of those hosts still has etcd's data, recover from it with `apply --abandon` and no outage. Otherwise switch them off, or use \
         `--abandon ADDRESS` if another machine has the address now",
        open.join(", ")
    );
    Ok(())
}

/// Refuses to rebuild etcd while abandoned hosts run: they may have a quorum of their own behind a broken link.
pub(super) fn ensure_abandoned_are_off(site: &Site<'_>, view: &View<'_>) -> Result<()> {
    let abandoned = view
        .leaving
        .iter()
        .filter(|record| record.role.is_master() && view.abandoned.contains(&record.name));
    let ports = [443, REGISTRY_PORT, ETCD_PEER];
    let open = responding(site, view, abandoned.map(|record| record.address), &ports)?;
    ensure!(
        open.is_empty(),
        "an abandoned host still responds at {}, and rebuilding etcd could split the platform in two: switch it off, or add `--abandon ADDRESS` \
         if another machine has the address now",
        open.join(", ")
    );
    Ok(())
}

/// Those of the addresses that accept a connection, except the ones that the file reuses or the operator has abandoned.
///
/// Both this machine and one of the platform's hosts try, because either may lack a route to them.
fn responding(
    site: &Site<'_>,
    view: &View<'_>,
    addresses: impl Iterator<Item = IpAddr>,
    ports: &[u16],
) -> Result<Vec<String>> {
    let is_reused = |address| view.spec.hosts().any(|(_, host)| host.address == address);
    let hosts = addresses.filter(|it| !is_reused(*it) && !view.abandoned.contains(&it.to_string()));
    let ports = Vec::from_iter(hosts.flat_map(|address| {
        ports
            .iter()
            .map(move |port| SocketAddr::new(address, *port))
    }));
    let mut open = BTreeSet::from_iter(
        all(&ports, |it| is_listening(it).then(|| it.ip()))
            .into_iter()
            .flatten(),
    );
    if let Some(host) = site.masters().next() {
        let reached = site.perform(host, Task::Connect(ports))?;
        open.extend(
            reached
                .lines()
                .flat_map(str::parse)
                .map(|it: SocketAddr| it.ip()),
        );
    }
    Ok(open.iter().map(ToString::to_string).collect())
}
