//! Every host stores the cluster's identity, and masters list its hosts, so that one that is taken out of `cluster.yaml` is
//! noticed. The list is no reason to connect anywhere: a tenant may be root on a master. See `inventory.rs`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use config::cluster::{ClusterSpec, Host, Runtime, Ssh, Version};
use config::plans::Size;
use config::roles::Role;
use serde::{Deserialize, Serialize};

use super::Phase;
use crate::component::{Component, Content, File};
use crate::execute::Site;
use crate::plan::{Plan, Seen, View};
use crate::protocol::{NewFile, Source};
use crate::render::{self, Peer, admin};
use crate::{identity, layout};

/// Among the fields that are kept: the release that all API servers have reached.
const VERSION: &str = "version";

/// A host as it is noted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    /// Its name.
    pub name: String,
    /// What it is for.
    pub role: Role,
    /// The address that nodes use.
    pub address: IpAddr,
    /// Name or address for SSH, if it is another.
    pub ssh_address: Option<String>,
    /// Port for SSH.
    pub ssh_port: Option<u16>,
    /// User for SSH.
    pub ssh_user: Option<String>,
    /// The key's path on the operator's machine.
    pub ssh_key: Option<PathBuf>,
    /// Host to jump over.
    pub ssh_bastion: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Records {
    hosts: Vec<Record>,
    /// Fields of `cluster.yaml` that a running cluster keeps, as they were. Older lists lack them.
    #[serde(default)]
    kept: BTreeMap<String, String>,
}

/// A field of `cluster.yaml` that says something else than what the cluster was made with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The field: `networks.pods`.
    pub field: String,
    /// What the cluster was made with.
    pub was: String,
    /// What the file says.
    pub is: String,
}

impl Record {
    /// The hosts of a `cluster.yaml`.
    #[must_use]
    pub fn all(spec: &ClusterSpec) -> Vec<Self> {
        spec.hosts()
            .map(|(role, host)| Self::of(role, host))
            .collect()
    }

    /// Whether both mean the same machine in the same role, however it is reached.
    #[must_use]
    pub fn is_same_host(&self, other: &Self) -> bool {
        (&self.name, self.role, self.address) == (&other.name, other.role, other.address)
    }

    fn of(role: Role, host: &Host) -> Self {
        Self {
            name: host.name.clone(),
            role,
            address: host.address,
            ssh_address: host.ssh.address.clone(),
            ssh_port: host.ssh.port,
            ssh_user: host.ssh.user.clone(),
            ssh_key: host.ssh.key.clone(),
            ssh_bastion: host.ssh.bastion.clone(),
        }
    }

    /// As guards know it.
    #[must_use]
    pub fn peer(&self) -> Peer {
        Peer {
            name: self.name.clone(),
            role: self.role,
            address: self.address,
        }
    }

    /// As `cluster.yaml` would have it.
    #[must_use]
    pub fn host(&self) -> Host {
        Host {
            name: self.name.clone(),
            address: self.address,
            size: Size::Small,
            ssh: Ssh {
                address: self.ssh_address.clone(),
                port: self.ssh_port,
                user: self.ssh_user.clone(),
                key: self.ssh_key.clone(),
                bastion: self.ssh_bastion.clone(),
            },
        }
    }
}

fn path() -> String {
    format!("{}/hosts.json", layout::STATE)
}

/// What a master is asked about it, and about the version that it runs.
pub fn questions() -> BTreeMap<String, Vec<String>> {
    let version = admin::kubectl(&admin::VERSION);
    let hosts = vec!["cat".to_owned(), path()];
    [("hosts".to_owned(), hosts), ("version".to_owned(), version)].into()
}

/// Hosts that masters remember and the file does not name.
#[must_use]
pub fn leaving(spec: &ClusterSpec, hosts: &[Seen<'_>]) -> Vec<Record> {
    // A host under another name or address is still there: `moved` has it refused.
    let stays = |record: &Record| {
        spec.hosts()
            .any(|(_, host)| host.name == record.name || host.address == record.address)
    };
    let mut leaving: Vec<Record> = remembered(hosts).filter(|it| !stays(it)).collect();
    leaving.sort();
    leaving.dedup_by(|a, b| a.name == b.name && a.address == b.address);
    leaving
}

/// Hosts of the file that have got another address, as masters remember them.
#[must_use]
pub fn moving(spec: &ClusterSpec, hosts: &[Seen<'_>]) -> Vec<Record> {
    let mut moving: Vec<Record> = unlike(spec, hosts)
        .filter(|(_, record)| has_moved(spec, record))
        .map(|(_, record)| record)
        .collect();
    moving.sort();
    moving.dedup_by(|a, b| (&a.name, a.address) == (&b.name, b.address));
    moving
}

/// Hosts of the file that masters remember under another name or role, or whose address was another one's, with what they
/// remember.
#[must_use]
pub fn confused(spec: &ClusterSpec, hosts: &[Seen<'_>]) -> Vec<(String, Record)> {
    let mut confused: Vec<(String, Record)> = unlike(spec, hosts)
        .filter(|(_, record)| !has_moved(spec, record))
        .collect();
    confused.sort();
    confused.dedup();
    confused
}

/// Whether nothing but its address has changed, and nobody else has got that.
fn has_moved(spec: &ClusterSpec, record: &Record) -> bool {
    let mut named = spec.hosts().filter(|(_, host)| host.name == record.name);
    named.any(|(role, _)| role == record.role)
        && !spec.hosts().any(|(_, host)| host.address == record.address)
}

/// Hosts of the file that are not quite what masters remember, with that.
fn unlike(spec: &ClusterSpec, hosts: &[Seen<'_>]) -> impl Iterator<Item = (String, Record)> {
    remembered(hosts).filter_map(|record| {
        let same = |(role, host): &(Role, &Host)| {
            (*role, &host.name, host.address) == (record.role, &record.name, record.address)
        };
        let like =
            |(_, host): &(Role, &Host)| host.name == record.name || host.address == record.address;
        if spec.hosts().any(|it| same(&it)) {
            return None;
        }
        let (_, host) = spec.hosts().find(like)?;
        Some((host.name.clone(), record))
    })
}

/// Whether an earlier `apply` has begun to set up a host of this name.
#[must_use]
pub fn is_member(view: &View<'_>, host: &str) -> bool {
    remembered(&view.hosts).any(|it| it.name == host)
}

/// A master whose list of hosts cannot be read, and the list's path, unless another master has a good one.
#[must_use]
pub fn damaged<'a>(view: &View<'a>) -> Option<(&'a str, String)> {
    let master = view.masters().find(|it| {
        it.facts.files.contains_key(&path()) && it.facts.commands.contains_key("hosts")
    })?;
    records(&view.hosts)
        .next()
        .is_none()
        .then(|| (master.host.name.as_str(), path()))
}

/// What masters remember; each host as often as there are masters.
fn remembered(hosts: &[Seen<'_>]) -> impl Iterator<Item = Record> {
    records(hosts).flat_map(|records| records.hosts)
}

fn records(hosts: &[Seen<'_>]) -> impl Iterator<Item = Records> {
    let masters = hosts.iter().filter(|seen| seen.role.is_master());
    let answers = masters.filter_map(|seen| seen.facts.answer("hosts"));
    answers.filter_map(|answer| serde_json::from_str(answer).ok())
}

/// What a running cluster cannot change: certificates, pods' and Services' addresses and data on its hosts rest on it.
fn kept(view: &View<'_>) -> BTreeMap<String, String> {
    let spec = view.spec;
    let runtime = match view.stack.runtime {
        Runtime::Containerd => "containerd",
        Runtime::Docker => "docker",
    };
    [
        ("name", spec.name.clone()),
        ("runtime", runtime.to_owned()),
        ("networks.pods", spec.networks.pods.to_string()),
        ("networks.services", spec.networks.services.to_string()),
        ("dns.cluster_domain", spec.dns.cluster_domain.to_string()),
    ]
    .map(|(field, value)| (field.to_owned(), value))
    .into()
}

/// The minor release that all API servers have reached; while they are upgraded that is the older one. `None`: nobody knows.
#[must_use]
pub fn reached(view: &View<'_>) -> Option<u16> {
    let version = records(&view.hosts).find_map(|it| it.kept.get(VERSION).cloned())?;
    version.split('.').nth(1)?.parse().ok()
}

fn release(view: &View<'_>) -> String {
    let Version { major, minor, .. } = view.spec.version;
    let runs = |seen: &Seen<'_>| Some(admin::version(seen.facts.answer("version")?)?.minor);
    match reached(view) {
        Some(old) if !view.masters().all(|seen| runs(seen) == Some(minor)) => {
            format!("{major}.{old}")
        }
        _ => format!("{major}.{minor}"),
    }
}

/// Notes that the cluster is at an older release again, as after a restore.
///
/// # Errors
/// If a master's note cannot be replaced.
pub fn go_back(site: &Site<'_>, version: &str) -> Result<()> {
    for master in site.masters() {
        let Ok(text) = site.run(master, &["cat", &path()], "") else {
            continue;
        };
        let mut records: Records = serde_json::from_str(&text).with_context(path)?;
        let release = version.rsplit_once('.').map_or(version, |(it, _)| it);
        records.kept.insert(VERSION.to_owned(), release.to_owned());
        let file = NewFile {
            path: path(),
            mode: 0o644,
            owner: None,
            source: Source::Text(serde_json::to_string_pretty(&records)? + "\n"),
        };
        site.write(master, vec![file])?;
    }
    Ok(())
}

/// Fields that the file has changed although a running cluster keeps them.
#[must_use]
pub fn changed(view: &View<'_>) -> Vec<Changed> {
    let was = records(&view.hosts).find(|it| !it.kept.is_empty());
    let was = was.unwrap_or_default().kept;
    let differs = |(field, is): (String, String)| {
        let was = was.get(&field)?.clone();
        (was != is).then_some(Changed { field, was, is })
    };
    kept(view).into_iter().filter_map(differs).collect()
}

/// Everybody who is or was there.
pub(super) fn plan_arrivals(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    let text = serde_json::to_string(&view.identity).expect("an identity is plain text");
    let stored = component("cluster identity", identity::path(), &text);
    for seen in view.masters() {
        plan.component(phase, view, seen, stored.clone());
    }
    let besides = [&view.leaving[..], &view.moving].concat();
    note(phase, view, plan, &besides);
    // After the masters, whose ID a later run adopts.
    let first = plan.steps.len();
    for seen in view.hosts.iter().filter(|it| !it.role.is_master()) {
        plan.component(phase, view, seen, stored.clone());
    }
    for step in &mut plan.steps[first..] {
        step.turn = 1;
    }
}

/// Only who stays. `after`: the view once the others have gone.
pub(super) fn plan_departures(phase: &Phase, after: &View<'_>, plan: &mut Plan) {
    note(phase, after, plan, &after.moving);
}

fn note(phase: &Phase, view: &View<'_>, plan: &mut Plan, besides: &[Record]) {
    let text = list(view, besides);
    for seen in view.masters() {
        plan.component(phase, view, seen, component("list of hosts", path(), &text));
    }
}

/// What masters note: the hosts of the file and those besides.
pub(crate) fn list(view: &View<'_>, besides: &[Record]) -> String {
    let mut hosts = Record::all(view.spec);
    hosts.extend(besides.iter().cloned());
    hosts.sort();
    let mut kept = kept(view);
    kept.insert(VERSION.to_owned(), release(view));
    let records = Records { hosts, kept };
    serde_json::to_string_pretty(&records).expect("records are plain values")
}

fn component(name: &'static str, path: String, text: &str) -> Component {
    Component {
        files: vec![File {
            path,
            mode: 0o644,
            owner: None,
            content: Content::Text(format!("{text}\n")),
            live: true,
        }],
        ..render::empty(name)
    }
}
