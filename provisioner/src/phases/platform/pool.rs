//! Gives the broker SSH access to the pool's hosts, through the operator's own.

use std::collections::BTreeSet;

use agent::edge::{KNOWN_HOSTS, Task};
use agent::facts::Facts;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};
use config::cluster::Host;
use config::platform::PlatformSpec;
use config::pool::parse_host_key;

use crate::host::site::Site;
use crate::model::untrusted;

/// The hosts that the broker cannot log in to yet.
pub(super) fn to_enrol(spec: &PlatformSpec, broker: &Facts) -> Vec<Host> {
    let known = BTreeSet::from_iter(
        broker
            .answer(KNOWN_HOSTS)
            .unwrap_or_default()
            .lines()
            .filter_map(|it| it.split(' ').next()),
    );
    let hosts = spec
        .pool
        .iter()
        .flat_map(|it| &it.value.hosts)
        .filter(|it| it.host_key.is_none() || it.ssh.key.is_none());
    let hosts = hosts.map(|it| Host {
        name: it.name.clone(),
        address: it.address,
        size: it.size,
        ssh: it.ssh.clone(),
    });
    hosts
        .filter(|it| !known.contains(known_as(it).as_str()))
        .collect()
}

fn known_as(host: &Host) -> String {
    match host.ssh.port {
        None | Some(22) => host.ssh.address_or(host.address),
        Some(port) => format!("[{}]:{port}", host.ssh.address_or(host.address)),
    }
}

pub(super) fn enrol(site: &Site<'_>, broker: &str, host: &Host) -> Result<()> {
    let (user, uses_own_key) = (
        host.ssh.user.as_deref().unwrap_or("root"),
        host.ssh.key.is_none(),
    );
    let public_key = site.perform(broker, Task::CreateBrokerKey)?;
    let public_key = uses_own_key.then(|| public_key.trim().to_owned());
    let keys = authorize(site, host, Task::Authorize(user.to_owned(), public_key))?;
    let entries = String::from_iter(keys.iter().map(|it| format!("{} {it}\n", known_as(host))));
    let (port, address) = (
        host.ssh.port.unwrap_or(22).to_string(),
        host.ssh.address_or(host.address),
    );
    let mut line = Vec::new();
    if uses_own_key {
        line.extend(host.ssh.bastion.iter().flat_map(|it| ["-J", it]));
        line.extend(["-l", user, "-p", &port, "--", &address]);
    }
    let advice = "the broker cannot log in. It does not read your SSH configuration, so set the user and port in `pool.ssh`";
    let task = Task::Trust(entries, line.into_iter().map(str::to_owned).collect());
    site.perform(broker, task).map(drop).context(advice)
}

/// Returns the host's keys.
fn authorize(site: &Site<'_>, host: &Host, task: Task) -> Result<Vec<String>> {
    let connection = site
        .environment
        .transport
        .connect(host, &site.environment.cancel)
        .context("you must be able to log in to a new host once: fix that, or remove it from `pool` for now")?;
    if let Answer::Owner(Some(owner)) = connection.call(&Request::Owner, &mut |_| {})? {
        bail!(
            "it belongs to the cluster {}: remove it from `pool`, or reinstall it. To recover a lost platform, run `provisioner platform restore` on new edge hosts",
            untrusted::line(&owner.name)
        );
    }
    let Answer::Text(keys) = connection.call(&Request::Edge(task), &mut |_| {})? else {
        bail!("the host did not report its keys");
    };
    Ok(keys
        .lines()
        .filter_map(|it| parse_host_key(it).ok())
        .collect())
}
