//! etcd: members join as learners, one at a time, and the accounts of those who use it.
//!
//! What is done follows from the member list alone, so that it can be taken up wherever it was left. A new cluster is begun
//! only where no host of the file has data of one.

mod membership;

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::Result;
use config::cluster::Host;
use serde::Deserialize;

use super::Phase;
use super::record::Record;
use crate::component::Content;
use crate::execute::Site;
use crate::facts::{Facts, FileFact};
use crate::plan::{Action, Plan, Seen, Step, View};
use crate::render::etcd::{DATA, MEMBER, etcdctl, peer_url};
use crate::render::flannel;

pub use membership::run;

/// Holds [`ACCOUNTS`] once etcd asks everybody who they are.
const ACCOUNTS_KEY: &str = "/gatehouse/accounts";
/// Which accounts: [`access`](crate::render::etcd::access) by number. Other ones get another.
const ACCOUNTS: &str = "1";

/// Paths that [`plan`] looks at.
pub const PATHS: [&str; 2] = [DATA, MEMBER];

/// What happens to the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The host is the first member of a new cluster.
    Begin,
    /// The member of a host that leaves is started: the others cannot do without its vote yet.
    Start,
    /// Members that are there are waited for.
    Wake,
    /// The host is added as a learner.
    Join,
    /// The learner gets its vote.
    Promote,
    /// The others reach its member at another address from now on.
    Move {
        /// Its number.
        id: u64,
    },
    /// All voters are waited for, since the next one is about to restart.
    Settle,
    /// What etcd holds is kept on the host's disk.
    Keep,
    /// The host's member leaves.
    Leave {
        /// Its number.
        id: u64,
        /// Whether it does not take part any more.
        lost: bool,
    },
    /// etcd asks everybody who they are; flannel may touch nothing but its own keys.
    Accounts,
    /// The subnet of flannel's that was leased to the host's old address becomes that of its new one.
    Subnet {
        /// Where the host was.
        old: IpAddr,
    },
    /// The value of a key that other components read.
    Put {
        /// The key.
        key: &'static str,
        /// Its value.
        value: String,
    },
}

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

#[derive(Deserialize)]
struct Members {
    #[serde(default)]
    members: Vec<Member>,
}

/// What a member says of itself.
#[derive(Deserialize)]
struct Report {
    #[serde(rename = "Endpoint")]
    endpoint: String,
    #[serde(rename = "Status")]
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    header: Header,
    version: String,
    #[serde(default)]
    leader: u64,
}

#[derive(Deserialize)]
struct Header {
    member_id: u64,
}

/// What one master says of where clients reach a member.
#[derive(Deserialize)]
struct Endpoint {
    endpoint: String,
    health: bool,
}

/// What a master is asked about etcd.
pub fn questions() -> BTreeMap<String, Vec<String>> {
    let get = |key: &str| etcdctl(&["get", "--print-value-only", key]);
    [
        ("etcd-members", etcdctl(&["member", "list", "-w", "json"])),
        (
            "etcd-health",
            etcdctl(&["endpoint", "health", "--cluster", "-w", "json"]),
        ),
        (
            "etcd-status",
            etcdctl(&["endpoint", "status", "-w", "json"]),
        ),
        ("etcd-accounts", get(ACCOUNTS_KEY)),
        ("etcd-network", get(flannel::NETWORK_KEY)),
        (
            "etcd-subnets",
            etcdctl(&["get", "--prefix", flannel::SUBNETS]),
        ),
    ]
    .map(|(name, line)| (name.to_owned(), line))
    .into()
}

/// What a key holds, by one of [`questions`], on the first master that knows.
pub(super) fn value<'a>(view: &'a View<'_>, question: &str) -> Option<&'a str> {
    view.answer(question).map(|it| it.trim_end_matches('\n'))
}

/// The member list, if etcd answers on this host.
fn members_by(facts: &Facts) -> Option<Vec<Member>> {
    let list: Members = serde_json::from_str(facts.answer("etcd-members")?).ok()?;
    Some(list.members)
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

fn status(facts: &Facts) -> Option<Status> {
    understand(facts.answer("etcd-status")?)
}

fn understand(answer: &str) -> Option<Status> {
    let reports: Vec<Report> = serde_json::from_str(answer).ok()?;
    reports.into_iter().next().map(|it| it.status)
}

impl Status {
    fn leads(&self) -> bool {
        self.leader == self.header.member_id
    }
}

/// Whether the other members follow this host's at the moment.
///
/// # Errors
/// It does not answer.
pub fn is_led_by(site: &Site<'_>, host: &str) -> Result<bool> {
    let answer = site.etcdctl(host, &["endpoint", "status", "-w", "json"])?;
    Ok(understand(&answer).is_some_and(|it| it.leads()))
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

/// The member list as the first master knows it that answers.
#[must_use]
pub fn members(view: &View<'_>) -> Option<Vec<Member>> {
    view.masters().find_map(|seen| members_by(seen.facts))
}

fn has_data(facts: &Facts) -> bool {
    matches!(
        facts.files.get(DATA),
        Some(FileFact::Folder { empty: false })
    )
}

/// Whether etcd is there and does not answer: its members are stopped, or most of them are lost.
#[must_use]
pub fn is_asleep(view: &View<'_>) -> bool {
    members(view).is_none() && exists(view)
}

/// Whether the cluster has a past.
pub(super) fn exists(view: &View<'_>) -> bool {
    view.masters().any(|seen| has_data(seen.facts))
}

pub(super) fn plan(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    if is_asleep(view) {
        wake(phase, view, plan);
        return;
    }
    let first_step = plan.steps.len();
    match members(view) {
        Some(members) => change_members(phase, view, plan, &members),
        // Whoever leaves may have the only data. Preflight says so.
        None if view.leaving.iter().any(|it| it.role.is_master()) => return,
        None => begin(phase, view, plan),
    }
    if let Some(first) = view.masters().next()
        && value(view, "etcd-accounts") != Some(ACCOUNTS)
    {
        let reason = "it takes everybody with a certificate for its administrator";
        let what = "give etcd accounts";
        plan.steps.push(step(
            phase,
            &first.host.name,
            what,
            reason,
            Change::Accounts,
        ));
    }
    for step in &mut plan.steps[first_step..] {
        step.alone = true;
    }
}

/// Starts members that are there, all at the same time: none serves anybody before most of them run.
fn wake(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    for record in &view.leaving {
        if record.role.is_master() && !view.abandoned.contains(&record.name) {
            let reason = "it leaves, and the others may need its vote until then";
            let what = "start its etcd";
            plan.steps
                .push(step(phase, &record.name, what, reason, Change::Start));
        }
    }
    let there: Vec<&Seen<'_>> = view.masters().filter(|it| has_data(it.facts)).collect();
    for seen in &there {
        plan.components(phase, view, seen);
    }
    if let Some(first) = there.first() {
        let reason = "its members do not answer; what else has to be done shows when they do";
        let what = "wait until etcd answers";
        plan.steps
            .push(step(phase, &first.host.name, what, reason, Change::Wake));
    }
}

/// No host has a member.
fn begin(phase: &Phase, view: &View<'_>, plan: &mut Plan) {
    for (index, seen) in view.masters().enumerate() {
        if index > 0 {
            join_and_promote(phase, view, plan, seen);
            continue;
        }
        let reason = "no master has one";
        let what = "begin a new etcd";
        plan.steps
            .push(step(phase, &seen.host.name, what, reason, Change::Begin));
        plan.components(phase, view, seen);
    }
}

/// What is broken is mended before anything that works is touched, and etcd takes one learner at a time: first members
/// start that only have to, then entries go behind which nobody is, then learners get their votes, and newcomers are last.
fn change_members(phase: &Phase, view: &View<'_>, plan: &mut Plan, members: &[Member]) {
    let (mut stopped, mut learners, mut well, mut newcomers) = (vec![], vec![], vec![], vec![]);
    for seen in view.masters() {
        let active = seen.facts.is_active("etcd.service");
        match own(members, seen.host) {
            Some(own) if own.name.is_empty() || !has_data(seen.facts) => newcomers.push(seen),
            // etcd before 3.5.31 takes a learner for a voter once its address was changed.
            Some(own) if own.learner && moves(own, seen) => newcomers.push(seen),
            Some(own) if own.learner => learners.push(seen),
            Some(_) if !active => stopped.push(seen),
            Some(_) => well.push(seen),
            None => newcomers.push(seen),
        }
    }
    for seen in stopped {
        update(phase, view, plan, members, seen);
    }
    for seen in &newcomers {
        if let Some(own) = own(members, seen.host) {
            let reason = match own.name.as_str() {
                "" => "it was added and has never started",
                _ => "it is a member whose data are lost",
            };
            plan.steps
                .push(forget(phase, &seen.host.name, own.id, reason));
        }
    }
    for record in &view.leaving {
        if let Some(own) = entry(members, record.address).filter(|it| is_lost(view, record, it)) {
            let reason = "it is not in the file, and does not take part";
            plan.steps.push(forget(phase, &record.name, own.id, reason));
        }
    }
    for seen in learners {
        plan.components(phase, view, seen);
        plan.steps.push(promotion(phase, seen));
    }
    // Each restart of the leader costs an election: one is enough.
    well.sort_by_key(|seen| leads(seen.facts));
    for seen in well {
        let restarts = update(phase, view, plan, members, seen);
        if restarts && members.len() > 1 {
            let (what, reason) = ("wait until all members are well", "it has begun anew");
            plan.steps
                .push(step(phase, &seen.host.name, what, reason, Change::Settle));
        }
    }
    for seen in newcomers {
        join_and_promote(phase, view, plan, seen);
    }
}

/// Brings a voter up to date; whether it begins anew. The others know its new address before it listens there alone.
fn update(
    phase: &Phase,
    view: &View<'_>,
    plan: &mut Plan,
    members: &[Member],
    seen: &Seen<'_>,
) -> bool {
    if let Some(own) = own(members, seen.host).filter(|it| moves(it, seen)) {
        let (what, reason) = ("tell etcd its new address", "the file has another one");
        let change = Change::Move { id: own.id };
        plan.steps
            .push(step(phase, &seen.host.name, what, reason, change));
    }
    let first = plan.steps.len();
    plan.components(phase, view, seen);
    let restarts =
        |step: &Step| matches!(&step.action, Action::Component(_, change) if change.restart);
    plan.steps[first..].iter().any(restarts)
}

/// A host's member. It keeps its name when its address changes.
fn own<'a>(members: &'a [Member], host: &Host) -> Option<&'a Member> {
    let named = || members.iter().find(|it| it.name == host.name);
    entry(members, host.address).or_else(named)
}

fn moves(own: &Member, seen: &Seen<'_>) -> bool {
    !own.peers.contains(&peer_url(seen.host.address))
}

/// The member at an address.
fn entry(members: &[Member], address: IpAddr) -> Option<&Member> {
    let url = peer_url(address);
    members.iter().find(|it| it.peers.contains(&url))
}

/// Whether the member of a host that leaves is of no use to the others, and goes before anybody comes.
fn is_lost(view: &View<'_>, record: &Record, member: &Member) -> bool {
    member.learner
        || member.name.is_empty()
        || view.abandoned.contains(&record.name)
        || is_unwell(view, member)
}

/// Whether a member does not answer that master which reaches most of them.
fn is_unwell(view: &View<'_>, member: &Member) -> bool {
    let reports = view.masters().filter_map(|seen| {
        // etcdctl fails if one of them is not well, and says which all the same.
        let answer = seen.facts.commands.get("etcd-health")?;
        serde_json::from_str::<Vec<Endpoint>>(&answer.stdout).ok()
    });
    let widest = reports.max_by_key(|them| them.iter().filter(|it| it.health).count());
    widest.is_some_and(|them| {
        them.iter()
            .any(|it| !it.health && member.clients.contains(&it.endpoint))
    })
}

/// How a host that leaves is taken out of etcd, if it still takes part.
pub(super) fn departure(phase: &Phase, view: &View<'_>, record: &Record) -> Option<Step> {
    let members = members(view)?;
    let own = entry(&members, record.address).filter(|it| !is_lost(view, record, it))?;
    let change = Change::Leave {
        id: own.id,
        lost: false,
    };
    let (what, reason) = ("take it out of etcd", "it is not in the file");
    Some(step(phase, &record.name, what, reason, change))
}

fn forget(phase: &Phase, host: &str, id: u64, reason: &str) -> Step {
    let what = "take its lost member out of etcd";
    step(phase, host, what, reason, Change::Leave { id, lost: true })
}

fn join_and_promote(phase: &Phase, view: &View<'_>, plan: &mut Plan, seen: &Seen<'_>) {
    let reason = "it is no member";
    plan.steps.push(step(
        phase,
        &seen.host.name,
        "join etcd",
        reason,
        Change::Join,
    ));
    plan.components(phase, view, seen);
    plan.steps.push(promotion(phase, seen));
}

fn promotion(phase: &Phase, seen: &Seen<'_>) -> Step {
    let (what, reason) = ("promote it to a voter", "it has no vote yet");
    step(phase, &seen.host.name, what, reason, Change::Promote)
}

pub(super) fn step(phase: &Phase, host: &str, what: &str, reason: &str, change: Change) -> Step {
    Step::new(phase.name, host, what, reason, Action::Etcd(change)).alone()
}

/// Changes of members and versions can go wrong: before the first one, what etcd holds is kept.
pub fn plan_snapshot(view: &View<'_>, plan: &mut Plan) {
    let is_risky = |step: &Step| match &step.action {
        Action::Etcd(Change::Join | Change::Leave { .. } | Change::Move { .. }) => true,
        Action::Component(component, change) => {
            matches!(component.name, "etcd" | "kube-apiserver")
                && !change.installs
                && change
                    .write
                    .iter()
                    .any(|it| matches!(it.content, Content::Item(_)))
        }
        _ => false,
    };
    let first = plan.steps.iter().position(is_risky);
    let master = view.masters().find(|seen| answers(seen.facts));
    let Some((first, master)) = first.zip(master) else {
        return;
    };
    let (what, reason) = ("keep a snapshot of etcd", "it is about to change");
    let phase = plan.steps[first].phase;
    let change = Action::Etcd(Change::Keep);
    let step = Step::new(phase, &master.host.name, what, reason, change).alone();
    plan.steps.insert(first, step);
}
