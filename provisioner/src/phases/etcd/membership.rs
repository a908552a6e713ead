//! How the members of etcd are changed, one at a time.

use std::net::IpAddr;
use std::time::Duration;

use agent::call::Call;
use anyhow::{Context as _, Result, bail};
use config::roles::Role;

use super::{ACCOUNTS, Change, data, recovery};
use super::{READ, wait_for_member};
use crate::backup::kept;
use crate::host::site::{KeyStore, Site};
use crate::model::render::etcd::{UNIT, access, etcdctl_at, peer_url};
use crate::model::render::flannel;
use crate::model::state::etcd::{ACCOUNTS_KEY, Member, Report};
use crate::model::target::Remedy;
use crate::phases::removal;

/// How long a learner may take to catch up.
const PROMOTION: Duration = Duration::from_secs(120);
/// How long members may take until they have been connected for long enough.
const SETTLING: Duration = Duration::from_secs(60);
/// Does what [`plan`](super::plan) found.
///
/// # Errors
/// If etcd refuses, or is not well enough for a change.
pub(crate) fn run(site: &Site<'_>, keys: &KeyStore, host: &str, change: &Change) -> Result<()> {
    match change {
        Change::Begin => {
            let own = site.host(host)?;
            let initial = format!("{host}={}", peer_url(own.address));
            data::move_aside(site, host)?;
            write_first_start(site, host, &initial, "new")
        }
        Change::Start => {
            // It is ready when most members are, which others have yet to start.
            let line = ["systemctl", "start", "--no-block", UNIT];
            site.run(host, &line, "").map(drop)
        }
        Change::ReadKeys => keys.keyring(site).map(drop),
        Change::Wake => wait_for_member(site, host).with_context(|| {
            format!(
                "etcd has no quorum. If most members have lost their data, {}",
                site.advise(Remedy::Restore)
            )
        }),
        Change::TryStart => recovery::try_start(site, host),
        Change::SetAside => data::move_aside(site, host),
        Change::Rebuild => recovery::rebuild(site, host),
        Change::Join => join(site, host),
        Change::Promote => promote(site, host),
        Change::Move { id } => move_member(site, host, *id),
        Change::Settle => wait_for_voters(site, host),
        Change::Keep => kept::keep(site, host),
        Change::Complete => kept::release(site, host),
        Change::Seal => data::seal(site, host),
        Change::Prune(paths) => data::prune(site, host, paths),
        Change::Disarm => site.etcd(host).run(&["alarm", "disarm"]).map(drop),
        Change::Leave { id, lost } => leave(site, host, *id, *lost),
        Change::Accounts => make_accounts(site, host),
        Change::Subnet { old } => move_subnet(site, host, *old),
        Change::Put { key, value } => site.etcd(host).run(&["put", key, value]).map(drop),
    }
}

fn write_first_start(site: &Site<'_>, host: &str, initial: &str, state: &str) -> Result<()> {
    let text = format!("ETCD_INITIAL_CLUSTER={initial}\nETCD_INITIAL_CLUSTER_STATE={state}\n");
    data::write_member_file(site, host, &text)
}

/// Another master whose etcd answers, and the list it gives.
fn voter(site: &Site<'_>, but: &str) -> Result<(String, Vec<Member>)> {
    let mut reasons = Vec::new();
    for master in site.masters().filter(|master| *master != but) {
        match site.etcd(master).members() {
            Ok(members) if members.iter().any(|it| it.name == master && !it.learner) => {
                return Ok((master.to_owned(), members));
            }
            Ok(_) => reasons.push(format!("{master} is not a voting member")),
            Err(error) => reasons.push(format!("{master}: {error:#}")),
        }
    }
    bail!(
        "etcd does not respond on any other master: {}",
        reasons.join("; ")
    )
}

/// Where clients reach those who have a vote.
fn voters(members: &[Member]) -> Vec<&str> {
    let voters = members
        .iter()
        .filter(|it| !it.learner && !it.name.is_empty());
    let clients = voters.flat_map(|it| &it.clients).map(String::as_str);
    clients.filter(|url| !url.contains("127.0.0.1")).collect()
}

/// A change of the membership is made only while every voter is well: one that is not would be outvoted, or missed.
pub(crate) fn wait_for_voters(site: &Site<'_>, via: &str) -> Result<()> {
    // Its own member may have just restarted.
    wait_for_member(site, via)?;
    let mut members = site.etcd(via).members()?;
    // A platform can be changed without a host that is down.
    members.retain(|it| site.host(&it.name).is_ok() || site.masters().all(|name| name != it.name));
    voters(&members).into_iter().try_for_each(|url| {
        let what = format!("the etcd member at {url} to be healthy");
        site.wait(via, &what, etcdctl_at(url, &READ), 60)
    })
}

/// Gives a learner its vote. Only who leads can: others pass this on without saying who asks, which is refused once etcd asks
/// everybody who they are.
fn ask_leader_to_promote(
    site: &Site<'_>,
    via: &str,
    members: &[Member],
    learner: u64,
) -> Result<()> {
    let endpoints = format!("--endpoints={}", voters(members).join(","));
    let status = ["endpoint", "status", "-w", "json", &endpoints];
    let reports: Vec<Report> = serde_json::from_str(&site.etcd(via).run(&status)?)?;
    let leader = reports.into_iter().find(|it| it.status.leads());
    let leader = leader.context("etcd has no leader at the moment")?.endpoint;
    let at = format!("--endpoints={leader}");
    let promote = ["member", "promote", &format!("{learner:x}"), &at];
    site.etcd(via).run(&promote).map(drop)
}

fn join(site: &Site<'_>, host: &str) -> Result<()> {
    let (via, members) = voter(site, host)?;
    let own = peer_url(site.host(host)?.address);
    // The plan may be older than an attempt that was cut off.
    if members.iter().any(|it| it.peers.contains(&own)) {
        bail!(
            "{host} has joined etcd since this plan was made: {}",
            site.advise(Remedy::Retry)
        );
    }
    wait_for_voters(site, &via)?;
    // What an earlier membership left would keep it from joining.
    site.stop(host, UNIT)?;
    data::move_aside(site, host)?;
    let peers = format!("--peer-urls={own}");
    let added = ask_when_settled(site, &via, &["member", "add", host, "--learner", &peers])?;
    let initial = added
        .lines()
        .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="))
        .context("`etcdctl member add` did not print ETCD_INITIAL_CLUSTER")?;
    write_first_start(site, host, initial.trim_matches('"'), "existing")
}

/// It still listens at the old one until it begins anew.
fn move_member(site: &Site<'_>, host: &str, id: u64) -> Result<()> {
    let peers = format!("--peer-urls={}", peer_url(site.host(host)?.address));
    // The only master tells itself.
    let via = voter(site, host).map_or_else(|_| host.to_owned(), |(via, _)| via);
    let update = ["member", "update", &format!("{id:x}"), &peers];
    ask_when_settled(site, &via, &update).map(drop)
}

fn promote(site: &Site<'_>, host: &str) -> Result<()> {
    let own = peer_url(site.host(host)?.address);
    let wait = site.poll(
        host,
        "the learner to catch up with the etcd leader",
        PROMOTION,
    );
    wait.require(|| {
        let (via, members) = voter(site, host)?;
        let entry = members.iter().find(|it| it.peers.contains(&own));
        let entry = entry.with_context(|| format!("{host} is not an etcd member"))?;
        let promote = || ask_leader_to_promote(site, &via, &members, entry.id).err();
        let error = entry.learner.then(promote).flatten();
        Ok(Vec::from_iter(error.map(|it| format!("{it:#}"))))
    })?;
    wait_for_voters(site, &voter(site, host)?.0)
}

fn leave(site: &Site<'_>, name: &str, id: u64, lost: bool) -> Result<()> {
    let (via, members) = voter(site, name)?;
    let Some(entry) = members.iter().find(|it| it.id == id) else {
        return Ok(());
    };
    if !entry.learner {
        let rest = members.iter().filter(|it| !it.learner && it.id != id);
        if rest.count() == 0 {
            bail!("cannot remove {name}: it is etcd's last voting member");
        }
    }
    // It rejoins next. If the run ended in between, data on a host that is no member would look like a second cluster.
    if entry.learner && site.masters().any(|it| it == name) {
        data::move_aside(site, name)?;
    }
    if !lost {
        wait_for_voters(site, &via)?;
        move_leader(site, name, &via, &members);
    }
    if site.masters().all(|it| it != name) {
        removal::confirm(site, Role::Master, name)?;
    }
    ask_when_settled(site, &via, &["member", "remove", &format!("{id:x}")])?;
    if site.etcd(&via).members()?.iter().any(|it| it.id == id) {
        bail!("etcd still has {name} as a member");
    }
    Ok(())
}

/// Before a host goes down: another member leads, if there is one.
pub(crate) fn step_down(site: &Site<'_>, host: &str) {
    if let Ok((via, members)) = voter(site, host) {
        move_leader(site, host, &via, &members);
    }
}

/// A leader that disappears costs an election. The command fails harmlessly on any other member.
fn move_leader(site: &Site<'_>, from: &str, to: &str, members: &[Member]) {
    if let Some(target) = members.iter().find(|it| it.name == to) {
        let _ = site
            .etcd(from)
            .run(&["move-leader", &format!("{:x}", target.id)]);
    }
}

/// flannel looks for its lease by address. Its value stays but for that, and so does the time that it has left.
fn move_subnet(site: &Site<'_>, host: &str, old: IpAddr) -> Result<()> {
    let new = site.host(host)?.address;
    // The only master's API server is not running yet if that master has a new machine.
    let (via, _) = voter(site, "")?;
    let leases = site
        .etcd(&via)
        .run(&["get", "--prefix", flannel::SUBNETS])?;
    let lines: Vec<&str> = leases.lines().collect();
    for pair in lines.windows(2) {
        // Any worker can write here, so entries may be malformed.
        let key = pair[0];
        let (true, Ok(mut lease)) = (
            key.starts_with(flannel::SUBNETS),
            serde_json::from_str::<serde_json::Value>(pair[1]),
        ) else {
            continue;
        };
        if lease["PublicIP"] == old.to_string() {
            lease["PublicIP"] = new.to_string().into();
            let lease = lease.to_string();
            site.etcd(&via)
                .run(&["put", "--ignore-lease", key, &lease])?;
        }
    }
    Ok(())
}

/// Each command may have been given before.
fn make_accounts(site: &Site<'_>, host: &str) -> Result<()> {
    for line in access() {
        let line: Vec<&str> = line.iter().map(String::as_str).collect();
        if let Err(error) = site.run(host, &line, "")
            && !format!("{error:#}").contains("already")
        {
            return Err(error);
        }
    }
    site.ask(host, Call::EtcdRestrict(flannel::leases(site.spec)), 120)?;
    site.etcd(host)
        .run(&["put", ACCOUNTS_KEY, ACCOUNTS])
        .map(drop)
}

/// As `Etcd::run`, for changes of the membership: etcd refuses them until all members have been connected for five seconds.
fn ask_when_settled(site: &Site<'_>, host: &str, arguments: &[&str]) -> Result<String> {
    site.poll(host, "etcd to accept membership changes", SETTLING)
        .retry_if(
            |error| error.contains("unhealthy cluster"),
            || site.etcd(host).run(arguments),
        )?
}
