//! Gives the broker SSH access to the pool's hosts, through the operator's own.

use std::collections::BTreeSet;

use agent::edge::{KNOWN_HOSTS, Login, Task};
use agent::facts::Facts;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};
use config::cluster::Host;
use config::platform::PlatformSpec;
use config::pool::parse_host_key;

use crate::host::site::Site;
use crate::model::untrusted;

/// The hosts that need the broker's key, or whose host key the file lacks.
pub(crate) fn hosts(spec: &PlatformSpec) -> impl Iterator<Item = Host> + use<> {
    let hosts = spec.pool.iter().flat_map(|it| &it.value.hosts);
    let hosts = hosts.filter(|it| it.host_key.is_none() || it.ssh.key.is_none());
    let hosts = hosts.map(|it| Host {
        name: it.name.clone(),
        address: it.address,
        size: it.size,
        ssh: it.ssh.clone(),
    });
    Vec::from_iter(hosts).into_iter()
}

/// Those of them that were never enrolled.
pub(crate) fn to_enrol(spec: &PlatformSpec, broker: &Facts) -> Vec<Host> {
    let lines = broker.answer(KNOWN_HOSTS).unwrap_or_default().lines();
    let known = BTreeSet::from_iter(lines.filter_map(|it| it.split(' ').next()));
    hosts(spec)
        .filter(|it| !known.contains(it.ssh.known_as(it.address).as_str()))
        .collect()
}

/// How the broker logs in with its own key; `None` if it uses the operator's.
pub(crate) fn login(host: &Host) -> Option<Login> {
    host.ssh.key.is_none().then(|| Login {
        address: host.ssh.address_or(host.address),
        port: host.ssh.port.unwrap_or(22),
        user: host.ssh.user.as_deref().unwrap_or("root").to_owned(),
        bastion: host.ssh.bastion.clone(),
        checks_host_key: true,
    })
}

pub(super) fn enrol(site: &Site<'_>, broker: &str, host: &Host) -> Result<()> {
    let (user, uses_own_key) = (
        host.ssh.user.as_deref().unwrap_or("root"),
        host.ssh.key.is_none(),
    );
    let public_key = site.perform(broker, Task::CreateBrokerKey)?;
    let public_key = uses_own_key.then(|| public_key.trim().to_owned());
    let keys = authorize(site, host, Task::Authorize(user.to_owned(), public_key))?;
    let name = host.ssh.known_as(host.address);
    let advice = "the broker cannot log in. It does not read your SSH configuration, so set the user and port in `pool.ssh`";
    let task = Task::Trust {
        name,
        keys,
        login: login(host),
    };
    site.perform(broker, task).map(drop).context(advice)
}

/// Returns the host's keys.
fn authorize(site: &Site<'_>, host: &Host, task: Task) -> Result<Vec<String>> {
    let connection = site
        .environment
        .transport
        .connect(host, &site.environment.cancel)
        .context("you must be able to log in to a new or reinstalled host once: fix that, or remove it from `pool` for now")?;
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
