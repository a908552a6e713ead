//! etcd: members join as learners, one at a time, and the accounts of those who use it.
//!
//! What is done follows from the member list alone, so that it can be taken up wherever it was left. A new cluster is begun
//! only where etcd has never run on any master of the file.

mod conflicts;
pub(crate) mod data;
pub(crate) mod defragment;
mod membership;
pub(crate) mod recovery;
mod snapshot;

use std::net::IpAddr;

use anyhow::Result;
use config::cluster::Host;
pub(crate) use conflicts::conflict;
pub(crate) use membership::{run, step_down, wait_for_voters};
pub(crate) use snapshot::plan_snapshot;

use self::data::has_data;
use super::Phase;
use crate::backup::kept;
use crate::host::site::Site;
pub(crate) use crate::model::plan::action::EtcdChange as Change;
use crate::model::plan::{Action, Plan, Seen, Step, View};
use crate::model::render::etcd::{DATA, MEMBER, UNIT, WAL, peer_url};
use crate::model::state::Record;
use crate::model::state::etcd::{Alarm, Member};

/// Which accounts: [`access`](crate::model::render::etcd::access) by number. Other ones get another.
pub(crate) const ACCOUNTS: &str = "3";

/// Paths that [`plan`] looks at.
pub(crate) const PATHS: [&str; 4] = [DATA, WAL, MEMBER, kept::IN_PROGRESS];

/// Whether etcd is there and does not answer: its members are stopped, or most of them are lost.
#[must_use]
pub(crate) fn is_asleep(view: &View<'_>) -> bool {
    view.cluster.etcd.members().is_none() && exists(view)
}

/// Whether the cluster has a past.
pub(super) fn exists(view: &View<'_>) -> bool {
    view.masters().any(|seen| has_data(seen.facts))
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    // Preflight reports it.
    if conflict(view).is_some() {
        plan.defer("it is clear which master has etcd's data", |plan| {
            view.masters()
                .for_each(|seen| plan.components(phase, view, seen));
        });
        return;
    }
    if exists(view) {
        let unsealed = view.masters().filter(|it| data::needs_seal(it.facts));
        plan.steps.extend(unsealed.map(|seen| seal(phase, seen)));
    }
    if is_asleep(view) {
        wake(phase, view, plan);
        return;
    }
    let first_step = plan.steps.len();
    match view.cluster.etcd.members() {
        Some(members) => {
            disarm(phase, view, plan, members);
            change_members(phase, view, plan, members);
        }
        // Whoever leaves may have the only data. Preflight says so.
        None if view.leaving.iter().any(|it| it.role.is_master()) => return,
        None => begin(phase, view, plan),
    }
    if let Some(first) = view.masters().next()
        && view.cluster.etcd.accounts.as_deref() != Some(ACCOUNTS)
    {
        let reason = "its users and their permissions are missing or out of date";
        let what = "configure etcd users and roles";
        plan.steps.push(step(
            phase,
            &first.host.name,
            what,
            reason,
            Change::Accounts,
        ));
    }
    prune(phase, view, plan);
    for step in &mut plan.steps[first_step..] {
        step.alone = true;
    }
}

fn seal(phase: Phase, seen: &Seen<'_>) -> Step {
    let what = "disable etcd bootstrap";
    let reason = "a member that loses its data must not create or join a cluster by itself";
    step(phase, &seen.host.name, what, reason, Change::Seal)
}

/// A snapshot carries its alarms into the restored cluster, where no member would ever clear them.
fn disarm(phase: Phase, view: &View<'_>, plan: &mut Plan, members: &[Member]) {
    let alarms = view.cluster.etcd.alarms();
    let is_stale = |alarm: &Alarm| {
        let is_gone = |id| members.iter().all(|it| it.id != id);
        alarm.is_no_space() && alarm.member.is_some_and(is_gone)
    };
    if let Some(seen) = view.masters().find(|it| view.etcd_on(it).responds())
        && !alarms.is_empty()
        && alarms.iter().all(is_stale)
    {
        let what = "clear etcd's NOSPACE alarm";
        let reason = "the member that raised it no longer exists";
        plan.steps
            .push(step(phase, &seen.host.name, what, reason, Change::Disarm));
    }
}

/// Only where the member works, so that the old data is not the last copy.
fn prune(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let works = |seen: &&Seen<'_>| view.etcd_on(seen).responds() && has_data(seen.facts);
    for seen in view.masters().filter(works) {
        let paths = data::surplus(seen.facts);
        if !paths.is_empty() {
            let what = format!("delete {}", paths.join(", "));
            let reason = "only the newest two old data directories are kept";
            let change = Change::Prune(paths);
            plan.steps
                .push(step(phase, &seen.host.name, &what, reason, change));
        }
    }
}

/// Starts members that are there, all at the same time: none serves anybody before most of them run.
fn wake(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for record in &view.leaving {
        if record.role.is_master() && !view.abandoned.contains(&record.name) {
            let reason =
                "it is being removed, but the other members may need it for quorum until then";
            let what = "start etcd";
            plan.steps
                .push(step(phase, &record.name, what, reason, Change::Start));
        }
    }
    let there: Vec<&Seen<'_>> = view.masters().filter(|it| has_data(it.facts)).collect();
    let start = plan.steps.len();
    for seen in &there {
        plan.components(phase, view, seen);
    }
    // A master answers one request at a time. While it waits for a quorum, it cannot hand the keys to the member that it waits for.
    let needs_keys = |step: &&Step| matches!(&step.action, Action::Component(_, it) if !it.issue.is_empty() || !it.write.is_empty());
    if let Some(needy) = plan.steps[start..].iter().find(needs_keys) {
        let (what, reason) = (
            "read the cluster's keys",
            "its etcd member may need them to start",
        );
        let read = step(phase, &needy.host, what, reason, Change::ReadKeys);
        plan.steps.insert(start, read);
    }
    if let Some(first) = there.first() {
        let reason = "no member responds; the remaining steps are planned once etcd is up";
        let what = "wait until etcd responds";
        plan.steps
            .push(step(phase, &first.host.name, what, reason, Change::Wake));
    }
}

/// No host has a member.
fn begin(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for (index, seen) in view.masters().enumerate() {
        if index > 0 {
            join_and_promote(phase, view, plan, seen);
            continue;
        }
        let reason = &format!("no {} has etcd data", view.target.master());
        let what = "bootstrap a new etcd cluster";
        plan.steps
            .push(step(phase, &seen.host.name, what, reason, Change::Begin));
        plan.components(phase, view, seen);
        plan.steps.push(seal(phase, seen));
    }
}

/// What is broken is mended before anything that works is touched, and etcd takes one learner at a time: first members
/// start that only have to, then entries go behind which nobody is, then learners get their votes, and newcomers are last.
fn change_members(phase: Phase, view: &View<'_>, plan: &mut Plan, members: &[Member]) {
    let (mut stopped, mut learners, mut well, mut newcomers) = (vec![], vec![], vec![], vec![]);
    for seen in view.masters() {
        let active = seen.facts.is_active(UNIT);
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
                _ => "the member has lost its data",
            };
            plan.steps
                .push(forget(phase, &seen.host.name, own.id, reason));
        }
    }
    for record in &view.leaving {
        if let Some(own) = entry(members, record.address).filter(|it| is_lost(view, record, it)) {
            let reason = &format!(
                "it is not in the {} file and is not a healthy voting member",
                view.target.noun()
            );
            plan.steps.push(forget(phase, &record.name, own.id, reason));
        }
    }
    for seen in learners {
        plan.components(phase, view, seen);
        plan.steps.push(promotion(phase, seen));
    }
    // Each restart of the leader costs an election: one is enough.
    well.sort_by_key(|seen| view.etcd_on(seen).leads());
    for seen in well {
        let restarts = update(phase, view, plan, members, seen);
        if restarts && members.len() > 1 {
            let (what, reason) = (
                "wait until all members are healthy",
                "its member was restarted",
            );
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
    phase: Phase,
    view: &View<'_>,
    plan: &mut Plan,
    members: &[Member],
    seen: &Seen<'_>,
) -> bool {
    if let Some(own) = own(members, seen.host).filter(|it| moves(it, seen)) {
        let (what, reason) = (
            "update its etcd peer address",
            "its address changed in the cluster file",
        );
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
        || view.cluster.etcd.is_unwell(member)
}

/// How a host that leaves is taken out of etcd, if it still takes part.
pub(super) fn departure(phase: Phase, view: &View<'_>, record: &Record) -> Option<Step> {
    let members = view.cluster.etcd.members()?;
    let own = entry(members, record.address).filter(|it| !is_lost(view, record, it))?;
    let change = Change::Leave {
        id: own.id,
        lost: false,
    };
    let (what, reason) = (
        "remove its etcd member",
        &format!("it is not in the {} file", view.target.noun()),
    );
    Some(step(phase, &record.name, what, reason, change))
}

fn forget(phase: Phase, host: &str, id: u64, reason: &str) -> Step {
    let what = "remove its failed etcd member";
    step(phase, host, what, reason, Change::Leave { id, lost: true })
}

fn join_and_promote(phase: Phase, view: &View<'_>, plan: &mut Plan, seen: &Seen<'_>) {
    let reason = "it is not a member";
    plan.steps.push(step(
        phase,
        &seen.host.name,
        "join etcd",
        reason,
        Change::Join,
    ));
    plan.components(phase, view, seen);
    plan.steps.push(seal(phase, seen));
    plan.steps.push(promotion(phase, seen));
}

fn promotion(phase: Phase, seen: &Seen<'_>) -> Step {
    let (what, reason) = ("promote it to a voter", "it joins as a learner");
    step(phase, &seen.host.name, what, reason, Change::Promote)
}

pub(super) fn step(phase: Phase, host: &str, what: &str, reason: &str, change: Change) -> Step {
    Step::new(phase, host, what, reason, Action::Etcd(change)).alone()
}

/// Succeeds on a member that is part of a quorum. Unlike `endpoint health`, it also does under the NOSPACE alarm.
const READ: [&str; 2] = ["get", "health"];

/// Waits until a host's member serves reads.
fn wait_for_member(site: &Site<'_>, host: &str) -> Result<()> {
    site.wait(
        host,
        "an etcd quorum",
        crate::model::render::etcd::etcdctl(&READ),
        60,
    )
}
