//! What masters are asked about etcd, and what their answers mean. A missing or unparsable answer is `None`: unknown.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use super::{ACCOUNTS_KEY, data};
use crate::execute::Site;
use crate::facts::Facts;
use crate::plan::View;
use crate::render::etcd::{QUOTA_VARIABLE, UNIT, etcdctl};
use crate::render::flannel;

/// etcd's own quota, which applies where the unit sets none.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// A line of the member list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// Its number.
    #[serde(rename = "ID")]
    pub id: u64,
    /// Empty until it has started for the first time.
    #[serde(default)]
    pub name: String,
    /// Where other members reach it.
    #[serde(rename = "peerURLs", default)]
    pub peers: Vec<String>,
    /// Where clients reach it.
    #[serde(rename = "clientURLs", default)]
    pub clients: Vec<String>,
    /// Whether it has no vote yet.
    #[serde(rename = "isLearner", default)]
    pub learner: bool,
}

/// An entry of `etcdctl endpoint status`.
#[derive(Deserialize)]
pub(super) struct Report {
    #[serde(rename = "Endpoint")]
    pub(super) endpoint: String,
    #[serde(rename = "Status")]
    pub(super) status: Status,
}

/// A member's status. Learners and members without a quorum report it too.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// Who answers.
    pub header: Header,
    version: String,
    #[serde(default)]
    leader: u64,
    /// The size of the database file, which is what the quota limits.
    #[serde(rename = "dbSize")]
    pub size_bytes: u64,
    /// The size that defragmentation would leave.
    #[serde(rename = "dbSizeInUse", default)]
    pub used_bytes: u64,
    /// Reported since etcd 3.6.
    #[serde(rename = "dbSizeQuota", default)]
    quota_bytes: u64,
    /// Includes the alarms of all members: `memberID:42 alarm:NOSPACE`.
    #[serde(default)]
    errors: Vec<String>,
}

/// The header of etcd's responses.
#[derive(Clone, Debug, Deserialize)]
pub struct Header {
    /// The same on all members of one etcd cluster.
    pub cluster_id: u64,
    /// The member that answers.
    pub member_id: u64,
    /// Its current revision.
    #[serde(default)]
    pub revision: i64,
}

/// An alarm. While one is raised, the whole cluster refuses writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
    /// The member that raised it.
    pub member: Option<u64>,
}

impl Alarm {
    /// Whether a database has reached its quota.
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        self.kind == "NOSPACE"
    }

    /// What it means and what to do.
    #[must_use]
    pub fn advice(&self) -> String {
        let action = match self.is_no_space() {
            true => "its database has reached the quota. Run `provisioner etcd defragment`",
            false => {
                "its members' data is inconsistent. Restore a backup with `provisioner restore`"
            }
        };
        let kind = &self.kind;
        format!("etcd has raised the {kind} alarm and rejects writes: {action}")
    }
}

impl Status {
    /// Whether this member is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader == self.header.member_id
    }

    /// The alarms of the whole cluster.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.errors.iter().filter_map(|error| {
            let field = |name| {
                let (_, rest) = error.split_once(name)?;
                let mut words = rest.trim_start().split(|it: char| !it.is_alphanumeric());
                words.next()
            };
            Some(Alarm {
                kind: field("alarm:")?.to_owned(),
                member: field("memberID:").and_then(|it| it.parse().ok()),
            })
        })
    }
}

/// An entry of `etcdctl endpoint health`.
#[derive(Deserialize)]
struct Endpoint {
    endpoint: String,
    health: bool,
    #[serde(default)]
    error: String,
}

impl Endpoint {
    /// An alarm makes etcdctl call every member unhealthy, although they all vote.
    fn takes_part(&self) -> bool {
        self.health || self.error.contains("Active Alarm")
    }
}

pub(super) const STATUS: [&str; 4] = ["endpoint", "status", "-w", "json"];

/// What a master is asked about etcd.
pub fn questions() -> BTreeMap<String, Vec<String>> {
    let get = |key: &str| etcdctl(&["get", "--print-value-only", key]);
    let environment = ["systemctl", "show", "--property=Environment", UNIT];
    [
        ("etcd-members", etcdctl(&["member", "list", "-w", "json"])),
        (
            "etcd-health",
            etcdctl(&["endpoint", "health", "--cluster", "-w", "json"]),
        ),
        ("etcd-status", etcdctl(&STATUS)),
        ("etcd-accounts", get(ACCOUNTS_KEY)),
        ("etcd-network", get(flannel::NETWORK_KEY)),
        (
            "etcd-subnets",
            etcdctl(&["get", "--prefix", flannel::SUBNETS]),
        ),
        ("etcd-environment", environment.map(str::to_owned).into()),
    ]
    .map(|(name, line)| (name.to_owned(), line))
    .into_iter()
    .chain(data::questions())
    .collect()
}

/// What a key holds, by one of [`questions`], on the first master that knows.
#[must_use]
pub fn value<'a>(view: &'a View<'_>, question: &str) -> Option<&'a str> {
    view.answer(question).map(|it| it.trim_end_matches('\n'))
}

/// A list always includes the member that gives it, so an empty one is no answer.
pub(super) fn parse_members(answer: &str) -> Option<Vec<Member>> {
    #[derive(Deserialize)]
    struct List {
        members: Vec<Member>,
    }
    let List { members } = serde_json::from_str(answer).ok()?;
    (!members.is_empty()).then_some(members)
}

/// The member list, if etcd answers on this host.
#[must_use]
pub fn members_by(facts: &Facts) -> Option<Vec<Member>> {
    parse_members(facts.answer("etcd-members")?)
}

/// The member list of the first master that answers. Preflight checks that all masters agree.
#[must_use]
pub fn members(view: &View<'_>) -> Option<Vec<Member>> {
    view.masters().find_map(|seen| members_by(seen.facts))
}

/// Whether etcd answers on this host.
#[must_use]
pub fn answers(facts: &Facts) -> bool {
    members_by(facts).is_some()
}

/// Whether etcd runs on this host and has no vote yet: it then refuses to list its members.
#[must_use]
pub fn is_joining(facts: &Facts) -> bool {
    let answer = facts.commands.get("etcd-members");
    answer.is_some_and(|it| it.stderr.contains("not supported for learner"))
}

/// The status of this host's member.
#[must_use]
pub fn status(facts: &Facts) -> Option<Status> {
    parse_status(facts.answer("etcd-status")?)
}

fn parse_status(answer: &str) -> Option<Status> {
    let reports: Vec<Report> = serde_json::from_str(answer).ok()?;
    reports.into_iter().next().map(|it| it.status)
}

/// Asks a host's member for its status.
pub(super) fn ask_status(site: &Site<'_>, host: &str) -> Result<Status> {
    let answer = site.etcdctl(host, &STATUS)?;
    parse_status(&answer).with_context(|| format!("cannot parse the status of etcd on {host}"))
}

/// Whether the other members follow this host's at the moment.
///
/// # Errors
/// It does not answer, or the answer cannot be parsed.
pub fn is_led_by(site: &Site<'_>, host: &str) -> Result<bool> {
    Ok(ask_status(site, host)?.leads())
}

/// The version of etcd that runs on this host.
#[must_use]
pub fn version(facts: &Facts) -> Option<String> {
    status(facts).map(|it| it.version)
}

/// Whether the other members follow this host's.
#[must_use]
pub fn leads(facts: &Facts) -> bool {
    status(facts).is_some_and(|it| it.leads())
}

/// The quota of this host's member. Before etcd 3.6 it is read from the unit's environment.
#[must_use]
pub fn quota_bytes(facts: &Facts) -> Option<u64> {
    let reported = status(facts).map(|it| it.quota_bytes).filter(|it| *it > 0);
    reported.or_else(|| {
        let environment = facts.answer("etcd-environment")?;
        let mut variables = environment.strip_prefix("Environment=")?.split_whitespace();
        let value = variables.find_map(|it| it.strip_prefix(QUOTA_VARIABLE)?.strip_prefix('='));
        value.map_or(Some(DEFAULT_QUOTA_BYTES), |it| it.parse().ok())
    })
}

/// Every alarm that a master reports.
#[must_use]
pub fn alarms(view: &View<'_>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    for status in view.masters().filter_map(|seen| status(seen.facts)) {
        alarms.extend(status.alarms());
    }
    alarms.sort();
    alarms.dedup();
    alarms
}

/// Whether a member does not answer that master which reaches most of them.
pub(super) fn is_unwell(view: &View<'_>, member: &Member) -> bool {
    let reports = view.masters().filter_map(|seen| {
        // etcdctl fails if one of them is not well, and says which all the same.
        let answer = seen.facts.commands.get("etcd-health")?;
        serde_json::from_str::<Vec<Endpoint>>(&answer.stdout).ok()
    });
    let widest = reports.max_by_key(|them| them.iter().filter(|it| it.takes_part()).count());
    widest.is_some_and(|them| {
        them.iter()
            .any(|it| !it.takes_part() && member.clients.contains(&it.endpoint))
    })
}
