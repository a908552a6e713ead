//! Gives the broker SSH access to the pool's hosts, through the operator's own.

use std::collections::BTreeSet;

use agent::facts::Facts;
use agent::protocol::{Answer, Command, Request};
use anyhow::{Context as _, Result, bail, ensure};
use config::cluster::Host;
use config::platform::PlatformSpec;
use config::pool::parse_host_key;

use crate::host::site::Site;
use crate::model::untrusted;

/// A host in this file is never contacted again, because a tenant may have it.
pub(super) const KNOWN_HOSTS: &str = "/var/lib/gatehouse/broker/.ssh/known_hosts";

/// Prints the broker's public key.
const CREATE_KEY: &str = "install -d -m 700 -o gatehouse-broker -g gatehouse-broker ~gatehouse-broker ~gatehouse-broker/.ssh
    cd ~gatehouse-broker/.ssh
    [ -e id_ed25519 ] || runuser -u gatehouse-broker -- ssh-keygen -q -t ed25519 -N '' -C gatehouse-broker -f id_ed25519
    ssh-keygen -y -f id_ed25519";

/// Lets the key `$1`, if it is not empty, log in as the user `$0`. Prints the host's keys.
const AUTHORIZE: &str = r#"[ -z "$1" ] || runuser -u "$0" -- sh -ec 'cd; umask 077; mkdir -p .ssh
    grep -qsxF "$0" .ssh/authorized_keys || printf "\n%s\n" "$0" >>.ssh/authorized_keys' "$1"
    cat /etc/ssh/ssh_host_*_key.pub"#;

/// Adds the host keys on standard input to the file `$0`, after a login with these arguments, if there are any.
const TRUST: &str = r#"{ [ ! -e "$0" ] || cat "$0"; cat; } >"$0.new"
    [ $# = 0 ] || ssh -n -oBatchMode=yes -oConnectTimeout=10 -oUserKnownHostsFile="$0.new" "$@" true
    sync "$0.new"; mv "$0.new" "$0""#;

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
    let public_key = site.script(broker, CREATE_KEY)?;
    let keys = authorize(
        site,
        host,
        user,
        if uses_own_key { public_key.trim() } else { "" },
    )?;
    let entries = String::from_iter(keys.iter().map(|it| format!("{} {it}\n", known_as(host))));
    let (port, address) = (
        host.ssh.port.unwrap_or(22).to_string(),
        host.ssh.address_or(host.address),
    );
    let mut line = vec![
        "runuser",
        "-u",
        "gatehouse-broker",
        "--",
        "sh",
        "-ec",
        TRUST,
        KNOWN_HOSTS,
    ];
    if uses_own_key {
        line.extend(host.ssh.bastion.iter().flat_map(|it| ["-J", it]));
        line.extend(["-l", user, "-p", &port, "--", &address]);
    }
    let advice = "the broker cannot log in. It does not read your SSH configuration, so set the user and port in `pool.ssh`";
    site.run(broker, &line, &entries).map(drop).context(advice)
}

/// Returns the host's keys.
fn authorize(site: &Site<'_>, host: &Host, user: &str, public_key: &str) -> Result<Vec<String>> {
    let connection = site
        .environment
        .transport
        .connect(host, &site.environment.cancel)
        .context("a new host must be reachable once: start it, or remove it from `pool` for now")?;
    if let Answer::Owner(Some(owner)) = connection.call(&Request::Owner, &mut |_| {})? {
        bail!(
            "it belongs to the cluster {}: remove it from `pool`, or reinstall it. To recover a lost platform, run `provisioner platform restore` on new edge hosts",
            untrusted::line(&owner.name)
        );
    }
    let command = Command {
        line: ["sh", "-ec", AUTHORIZE, user, public_key]
            .map(str::to_owned)
            .into(),
        seconds: 60,
        ..Command::default()
    };
    let Answer::Ended(end) = connection.call(&Request::Run(command), &mut |_| {})? else {
        bail!("the host did not report the result of a command");
    };
    ensure!(end.status == Some(0), "{}", untrusted::line(&end.stderr));
    Ok(end
        .stdout
        .lines()
        .filter_map(|it| parse_host_key(it).ok())
        .collect())
}
