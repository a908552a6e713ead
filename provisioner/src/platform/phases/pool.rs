//! The brokers' SSH access to the pool's hosts. The first login is the operator's own.

use std::collections::{BTreeMap, BTreeSet};

use agent::edge::{KNOWN_HOSTS, Login, Task, serial_of};
use agent::identity::{self, Identity};
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail, ensure};
use config::cluster::Host;
use config::platform::PlatformSpec;
use config::pool::parse_host_key;
use serde::Deserialize;

use super::{broker, unrevoked};
use crate::host::remote::{Connection, Trouble};
use crate::host::site::{Site, all};
use crate::model::plan::View;
use crate::model::render::ssh_server::{KEYS_ONLY, RELOAD, SSHD_CONFIG};
use crate::model::untrusted;
use crate::platform::model::Record;
use crate::platform::model::broker::ssh_keys;

/// Ends the line of each key that a broker has in `authorized_keys`.
const KEY_COMMENT: &str = " gatehouse-broker";
/// How many hosts the operator's machine logs in to at a time.
pub(super) const PARALLEL_LOGINS: usize = 32;

/// The hosts that need the broker's key, or whose host key the file lacks.
pub(crate) fn hosts(spec: &PlatformSpec) -> impl Iterator<Item = Host> + use<> {
    let mut hosts = all_hosts(spec);
    hosts.retain(|(it, has_host_key)| !has_host_key || it.ssh.key.is_none());
    hosts.into_iter().map(|it| it.0)
}

/// Each with whether the file has its host key.
fn all_hosts(spec: &PlatformSpec) -> Vec<(Host, bool)> {
    let hosts = spec.pool.iter().flat_map(|it| &it.value.hosts);
    let host = |it: &config::pool::PoolHost| Host {
        name: it.name.clone(),
        address: it.address,
        size: it.size,
        ssh: it.ssh.clone(),
    };
    hosts.map(|it| (host(it), it.host_key.is_some())).collect()
}

/// The newest of the brokers' `known_hosts`.
pub(crate) fn known_hosts<'a>(view: &View<'a>) -> &'a str {
    let files = view.masters().filter_map(|it| it.facts.answer(KNOWN_HOSTS));
    files.max_by_key(|it| serial_of(it)).unwrap_or_default()
}

/// Those of [`hosts`] that were never enrolled.
pub(crate) fn to_enrol(spec: &PlatformSpec, known_hosts: &str) -> Vec<Host> {
    let lines = known_hosts.lines();
    let known = BTreeSet::from_iter(lines.filter_map(|it| it.split(' ').next()));
    hosts(spec)
        .filter(|it| !known.contains(it.ssh.known_as(it.address).as_str()))
        .collect()
}

/// How the broker logs in with its own key; `None` if it uses the operator's.
pub(crate) fn login(host: &Host) -> Option<Login> {
    host.ssh
        .key
        .is_none()
        .then(|| login_with(host, Vec::new(), true))
}

/// The logins to all hosts, for commands that send no secret. A hook may have replaced a host's key, so that is not checked.
pub(crate) fn logins(spec: &PlatformSpec) -> BTreeMap<String, Login> {
    let login = |(host, _): (Host, bool)| {
        let upload = spec
            .uploads()
            .find(|it| Some(&it.from) == host.ssh.key.as_ref());
        let login = login_with(&host, Vec::from_iter(upload.map(|it| it.to.clone())), false);
        (host.name, login)
    };
    all_hosts(spec).into_iter().map(login).collect()
}

/// All hosts with their [logins]. Where the broker uses its own key, it also tries its earlier ones.
pub(crate) fn with_logins(spec: &PlatformSpec, record: &Record) -> Vec<(Host, Login)> {
    let mut logins = logins(spec);
    let with_login = |(host, _): (Host, bool)| {
        let mut login = logins.remove(&host.name)?;
        if login.identities.is_empty() {
            login.identities = ssh_keys(record).map(|(path, _)| path).collect();
        }
        Some((host, login))
    };
    all_hosts(spec).into_iter().filter_map(with_login).collect()
}

pub(super) fn logins_by_name(hosts: &[(Host, Login)]) -> BTreeMap<String, Login> {
    let entry = |(host, login): &(Host, Login)| (host.name.clone(), login.clone());
    hosts.iter().map(entry).collect()
}

fn login_with(host: &Host, identities: Vec<String>, checks_host_key: bool) -> Login {
    Login {
        address: host.ssh.address_or(host.address),
        port: host.ssh.port.unwrap_or(22),
        user: host.ssh.user.as_deref().unwrap_or("root").to_owned(),
        bastion: host.ssh.bastion.clone(),
        checks_host_key,
        identities,
    }
}

/// A tenant can make its own workers fail, so single failures are only reported.
pub(super) fn change_keys(
    site: &Site<'_>,
    broker: &str,
    logins: &BTreeMap<String, Login>,
    add: &str,
    remove: &[String],
) -> Result<()> {
    let script = authorized_keys_script(add, remove);
    let done = run_on_hosts(site, broker, logins, script)?;
    let failed = Vec::from_iter(
        logins
            .keys()
            .filter(|it| !done.contains_key(*it))
            .map(String::as_str),
    );
    ensure!(
        failed.len() < 2 || !done.is_empty(),
        "the broker cannot log in to any host of the pool: check its network, and apply"
    );
    if !remove.is_empty() {
        unrevoked::replace(site, &failed)?;
    }
    if !failed.is_empty() {
        site.environment.notice(&format!(
            "warning: the broker cannot log in to {}, where its old SSH key stays and the new one may be missing: run `provisioner platform apply` when that is fixed",
            failed.join(", ")
        ));
    }
    Ok(())
}

/// A script that authorizes the key `add`, and deletes the lines that contain a text of `remove`.
fn authorized_keys_script(add: &str, remove: &[String]) -> String {
    // Public keys have no character that the shell interprets.
    let texts = remove.iter().map(String::as_str).chain([add]);
    let patterns = String::from_iter(texts.map(|text| format!(" -e '{text}'")));
    format!(
        "set -e; umask 077; cd; mkdir -p .ssh; cd .ssh; touch authorized_keys
        grep -vF{patterns} authorized_keys >authorized_keys.new || [ $? = 1 ]
        echo '{add}{KEY_COMMENT}' >>authorized_keys.new; sync authorized_keys.new; mv authorized_keys.new authorized_keys"
    )
}

/// Authorizes the broker's key on hosts that may have another. A tenant can make its own workers fail, so failures are only reported.
pub(super) fn regain(
    site: &Site<'_>,
    broker: &str,
    hosts: &[(Host, Login)],
    key: &str,
    is_exclusive: bool,
) -> Result<()> {
    // The keys that were made after a backup are unknown, but they have the same comment.
    let others = Vec::from_iter(is_exclusive.then(|| KEY_COMMENT.to_owned()));
    let script = authorized_keys_script(key, &others);
    let done = run_on_hosts(site, broker, &logins_by_name(hosts), script.clone())?;
    let rejecting = Vec::from_iter(
        hosts
            .iter()
            .filter(|(host, _)| !done.contains_key(&host.name)),
    );
    let mut authorized = BTreeMap::new();
    for batch in rejecting.chunks(PARALLEL_LOGINS) {
        let results = all(batch, |(host, _)| {
            authorize(&*connect(site, host)?, host, key)
        });
        for ((host, login), result) in batch.iter().zip(results) {
            match result {
                Ok(_) => drop(authorized.insert(host.name.clone(), login.clone())),
                Err(error) => site.environment.notice(&format!(
                    "warning: neither the broker nor you can log in to {}, so its cluster may stay unmanaged: run `provisioner platform apply` when you can ({})",
                    host.name,
                    untrusted::line(&format!("{error:#}"))
                )),
            }
        }
    }
    site.environment.cancel.check()?;
    let repeated = run_on_hosts(site, broker, &authorized, script)?;
    if is_exclusive {
        unrevoked::remove(site, |name| {
            done.contains_key(name) || repeated.contains_key(name)
        })?;
    }
    for name in authorized
        .keys()
        .filter(|name| !repeated.contains_key(*name))
    {
        site.environment.notice(&format!(
            "warning: {name} has the broker's key now, but the broker still cannot log in: check `firewall.ssh_from` and `pool.ssh`"
        ));
    }
    Ok(())
}

/// A host that fails is only reported. It gets the same setting when it joins a cluster, or with its cluster's upgrade.
pub(super) fn disable_passwords(
    site: &Site<'_>,
    broker: &str,
    logins: &BTreeMap<String, Login>,
) -> Result<()> {
    let script = format!(
        "set -e; root=; [ \"$(id -u)\" = 0 ] || root='sudo -n'
        $root /usr/sbin/sshd -T | grep -qx 'authenticationmethods any' || exit 0
        printf %s '{KEYS_ONLY}' | $root install -D --mode=644 /dev/stdin {SSHD_CONFIG}
        $root sh -c '{RELOAD}'"
    );
    let done = run_on_hosts(site, broker, logins, script)?;
    for name in logins.keys().filter(|it| !done.contains_key(*it)) {
        site.environment.notice(&format!(
            "warning: the broker cannot configure SSH on {name}, which may accept passwords until a cluster's next apply"
        ));
    }
    Ok(())
}

/// An entry of `pool status --json`.
#[derive(Deserialize)]
struct Lease {
    host: String,
    state: String,
    cluster: Option<String>,
}

/// Quarantines the hosts that a backup takes for free, but that are or were in use, or do not say.
pub(super) fn ask_hosts(
    site: &Site<'_>,
    broker: &str,
    logins: &BTreeMap<String, Login>,
) -> Result<()> {
    let script = format!(
        "cat {} || {{ sudo -n journalctl -qn1 -u kubelet -u etcd || journalctl -qn1 -u kubelet -u etcd; }} | head -c 9",
        identity::path()
    );
    let answers = run_on_hosts(site, broker, logins, script)?;
    let leases: Vec<Lease> =
        serde_json::from_str(&broker::pool(site, broker, &["status", "--json"])?)?;
    for lease in leases {
        let Some(finding) = finding(&lease, answers.get(&lease.host).map(String::as_str)) else {
            continue;
        };
        let outcome = if lease.cluster.is_none() {
            let reason = format!("--reason=after a restore, {finding}");
            broker::pool(site, broker, &["quarantine", &lease.host, &reason])?;
            "it is quarantined"
        } else if !answers.contains_key(&lease.host) {
            "its cluster stays unreachable unless it is running and admits SSH from this broker. If `firewall.ssh_from` keeps the broker \
             out, interrupt this, and restore on a host with an address in that list, or with that of an old edge host"
        } else {
            "compare that cluster's hosts with its record before you resume the fleet"
        };
        site.environment
            .notice(&format!("warning: {}: {finding}; {outcome}", lease.host));
    }
    Ok(())
}

/// How a host's answer differs from its lease. Pure.
fn finding(lease: &Lease, answer: Option<&str>) -> Option<String> {
    let owner = answer.and_then(|it| serde_json::from_str::<Identity>(it).ok());
    let owner = owner.map(|it| untrusted::line(&it.name));
    match (&lease.cluster, answer, owner) {
        (Some(_), ..) if lease.state != "leased" => None,
        (cluster, _, Some(owner)) => {
            (cluster.as_ref() != Some(&owner)).then(|| format!("it belongs to the cluster {owner}"))
        }
        (_, None, _) => Some("it could not be asked who uses it".to_owned()),
        (Some(cluster), ..) => Some(format!("it no longer belongs to the cluster {cluster}")),
        (None, Some(journal), _) => {
            (!journal.is_empty()).then(|| "it has been used since it was installed".to_owned())
        }
    }
}

/// The output of each host on which the script succeeds.
pub(crate) fn run_on_hosts(
    site: &Site<'_>,
    broker: &str,
    logins: &BTreeMap<String, Login>,
    script: String,
) -> Result<BTreeMap<String, String>> {
    let output = site.perform(broker, Task::RunOnHosts(logins.clone(), script))?;
    let lines = output.lines().filter_map(|it| it.split_once(' '));
    Ok(lines
        .map(|(name, it)| (name.to_owned(), it.to_owned()))
        .collect())
}

pub(super) fn enrol(
    site: &Site<'_>,
    brokers: &[String],
    host: &Host,
    public_key: &str,
    prepare: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let connection = connect(site, host)
        .context("you must be able to log in to a new or reinstalled host once: fix that, or remove it from `pool` for now")?;
    if let Answer::Owner(Some(owner)) = connection.call(&Request::Owner, &mut |_| {})? {
        bail!(
            "it belongs to the cluster {}: remove it from `pool`, or reinstall it. If this platform has ordered that cluster, run `provisioner platform adopt` \
             with its master. To recover a lost platform, run `provisioner platform restore` on new edge hosts",
            untrusted::line(&owner.name)
        );
    }
    prepare()?;
    trust(
        site,
        brokers,
        host,
        authorize(&*connection, host, public_key)?,
    )
}

/// Logs in with the operator's own SSH access. A cluster's host admits only the brokers' addresses, so one of those is the bastion if
/// the host does not respond.
pub(super) fn connect(site: &Site<'_>, host: &Host) -> Result<Box<dyn Connection>> {
    let environment = site.environment;
    let connect = |host: &Host| environment.transport.connect(host, &environment.cancel);
    let direct = connect(host);
    let broker = site
        .spec
        .masters
        .iter()
        .find(|it| site.host(&it.name).is_ok());
    if let (Err(Trouble::NoRoute { .. }), Some(broker)) = (&direct, broker)
        && let Ok(connection) = connect(&behind(broker, host))
    {
        return Ok(connection);
    }
    Ok(direct?)
}

/// `host`, with another host as its bastion.
fn behind(bastion: &Host, host: &Host) -> Host {
    let ssh = &bastion.ssh;
    let mut jump = String::from_iter(ssh.bastion.iter().map(|it| format!("{it},")));
    jump.extend(ssh.user.iter().map(|it| format!("{it}@")));
    jump += &format!("[{}]", ssh.address_or(bastion.address));
    jump.extend(ssh.port.iter().map(|it| format!(":{it}")));
    let mut host = host.clone();
    host.ssh.bastion = Some(jump);
    host
}

/// Authorizes the broker's key, unless the file names another one for this host. Returns the host's keys.
pub(super) fn authorize(
    connection: &dyn Connection,
    host: &Host,
    public_key: &str,
) -> Result<Vec<String>> {
    let user = host.ssh.user.as_deref().unwrap_or("root");
    let line = host
        .ssh
        .key
        .is_none()
        .then(|| format!("{public_key}{KEY_COMMENT}"));
    let request = Request::Edge(Task::Authorize(user.to_owned(), line));
    let Answer::Text(keys) = connection.call(&request, &mut |_| {})? else {
        bail!("the host did not report its keys");
    };
    Ok(keys
        .lines()
        .filter_map(|it| parse_host_key(it).ok())
        .collect())
}

/// Records a host's keys on the brokers' hosts.
pub(super) fn trust(
    site: &Site<'_>,
    brokers: &[String],
    host: &Host,
    keys: Vec<String>,
) -> Result<()> {
    let advice = "the broker cannot log in. It does not read your SSH configuration, so set the user and port in `pool.ssh`";
    let task = Task::Trust {
        name: host.ssh.known_as(host.address),
        keys,
        login: login(host),
    };
    let trust = |broker: &String| site.perform(broker, task.clone()).map(drop).context(advice);
    brokers.iter().try_for_each(trust)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_that_shows_no_use_stays_free_after_a_restore() {
        let finding = |state: &str, cluster: Option<&str>, answer| {
            let (host, state, cluster) =
                (String::new(), state.to_owned(), cluster.map(str::to_owned));
            finding(
                &Lease {
                    host,
                    state,
                    cluster,
                },
                answer,
            )
            .is_some()
        };
        let owned = Some(r#"{"name": "k1", "zone": "", "id": ""}"#);
        assert!(!finding("free", None, Some("")));
        for answer in [owned, Some("Dec 31 17"), None] {
            assert!(finding("free", None, answer), "{answer:?}");
        }
        assert!(!finding("leased", Some("k1"), owned));
        assert!(finding("leased", Some("k2"), owned) && finding("leased", Some("k1"), Some("")));
        assert!(!finding("quarantined", Some("k2"), None));
    }
}
