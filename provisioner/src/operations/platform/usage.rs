//! Asks what is in use before a platform is changed: the running broker, the pool's clean hosts and a backup's old edge hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use agent::edge::{Login, Task, is_listening};
use anyhow::{Result, ensure};
use broker::model::record::Phase;
use serde::de::DeserializeOwned;

use crate::backup::platform::PROVISIONER;
use crate::host::site::{Site, all};
use crate::model::plan::View;
use crate::model::render::platform::{REGISTRY_PORT, Record, Source};
use crate::phases::platform::pool;
use crate::planning::survey::platform::review::{Cluster, PoolHost, Usage};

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

/// Refuses to restore a platform whose edge hosts still run: it would take their clusters.
///
/// Both this machine and a new edge host try, because either may lack a route to them.
pub(super) fn ensure_lost(site: &Site<'_>, view: &View<'_>, old: &Record) -> Result<()> {
    let is_reused = |address| view.spec.masters.iter().any(|it| it.address == address);
    let hosts = old
        .routers
        .iter()
        .filter(|it| !is_reused(**it) && !view.abandoned.contains(&it.to_string()));
    let ports = Vec::from_iter(
        hosts.flat_map(|it| [443, REGISTRY_PORT].map(|port| SocketAddr::new(*it, port))),
    );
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
    ensure!(
        open.is_empty(),
        "the backup's platform still responds at {}, and a restore would take its clusters: to test a backup, run `provisioner platform backup \
         rehearse`. Otherwise switch those hosts off, or use `--abandon ADDRESS` if another machine has the address now",
        Vec::from_iter(open.iter().map(ToString::to_string)).join(", ")
    );
    Ok(())
}
