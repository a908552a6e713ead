//! Recovers the platform's etcd from the members that survive: it rebuilds a lost quorum, and sets a damaged member's data aside.
//!
//! Each recovery ends its round, and the ordinary membership steps follow from what the next survey finds. No data is deleted:
//! a directory is renamed or copied before etcd changes it.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::call::Call;
use agent::facts::Facts;
use agent::layout;
use anyhow::{Result, bail};
use serde::Deserialize;

use super::data::{self, has_data};
use super::{Change, Phase, is_asleep, own, step};
use crate::host::site::Site;
use crate::model::plan::{Action, Plan, Seen, Step, View};
use crate::model::render::etcd::{DATA, MEMBER, SEALED, UNIT};

const UNIT_QUERY: &str = "etcd-restarts";
const STORED_REVISION_QUERY: &str = "etcd-stored-revision";
/// A member that has failed to start this often in a row is taken for damaged.
const FAILED_STARTS: u32 = 2;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Long enough to copy a database of the size of its quota.
const REBUILD_SECONDS: u64 = 900;

/// What a survey asks each member's host for a recovery.
pub(crate) fn queries() -> [(String, Call); 2] {
    [restarts_query(), stored_revision_query()]
}

/// Asks how often systemd has restarted the member since it was last started on request.
fn restarts_query() -> (String, Call) {
    let line = ["systemctl", "show", "--value", "--property=NRestarts", UNIT];
    (
        UNIT_QUERY.to_owned(),
        Call::Command(line.map(str::to_owned).into()),
    )
}

/// Asks for the revision in the database of a member that is stopped, or that has started without a quorum. Neither responds to
/// clients. The tool reads a copy, because a starting member locks the file.
fn stored_revision_query() -> (String, Call) {
    const SCRIPT: &str = r#"set -e; unit=$0 database=$1/member/snap/db tool=$2
        if systemctl is-active --quiet "$unit" || [ ! -s "$database" ]; then exit 1; fi
        [ -x "$tool" ] || tool=$3
        copy=$(mktemp); trap 'rm -f "$copy"' EXIT
        cp "$database" "$copy"
        "$tool" snapshot status --write-out=json "$copy""#;
    let [etcdutl, etcdctl] = ["etcdutl", "etcdctl"].map(layout::program);
    let line = ["sh", "-c", SCRIPT, UNIT, DATA, &etcdutl, &etcdctl];
    (
        STORED_REVISION_QUERY.to_owned(),
        Call::Command(line.map(str::to_owned).into()),
    )
}

/// The output of `etcdutl snapshot status`.
#[derive(Deserialize)]
struct DatabaseStatus {
    revision: i64,
}

/// `None` if the member runs, or if its database cannot be read.
fn stored_revision(facts: &Facts) -> Option<i64> {
    let output = facts.answer(STORED_REVISION_QUERY)?;
    let status: DatabaseStatus = serde_json::from_str(output).ok()?;
    Some(status.revision)
}

/// The revision of a master's data, whether its member runs or not. `None` if its database cannot be read.
pub(crate) fn revision(site: &Site<'_>, view: &View<'_>, seen: &Seen<'_>) -> Result<Option<i64>> {
    if let Some(status) = &view.etcd_on(seen).status {
        return Ok(Some(status.header.revision));
    }
    let query = agent::facts::Query {
        commands: [stored_revision_query()].into(),
        ..agent::facts::Query::default()
    };
    Ok(stored_revision(&site.facts(&seen.host.name, query)?))
}

/// The member from which etcd must be rebuilt, if the others cannot form a quorum without the `lost` hosts.
///
/// Of several, it is the one with the highest revision, whether it runs or not.
pub(crate) fn survivor_without<'v, 'a>(
    view: &'v View<'a>,
    lost: &[String],
) -> Option<&'v Seen<'a>> {
    if !is_asleep(view) {
        return None;
    }
    let revision = |seen: &Seen<'_>| Some(view.etcd_on(seen).status.as_ref()?.header.revision);
    let survivors = Vec::from_iter(view.masters().filter(|seen| has_data(seen.facts)));
    let listed = view
        .cluster
        .records
        .iter()
        .flat_map(|records| &records.hosts);
    let masters = listed.filter(|record| record.role.is_master());
    let masters = BTreeSet::from_iter(masters.map(|record| &record.name));
    let abandoned = masters.iter().filter(|name| lost.contains(name)).count();
    // Such a host has lost its data, or it is being added and has no vote yet.
    let without_data = view
        .masters()
        .filter(|seen| masters.contains(&seen.host.name) && !has_data(seen.facts))
        .count();
    let remaining = masters.len().saturating_sub(abandoned + without_data);
    // If the only member with data is stopped, it may be the only voter, and starting it is enough.
    let runs_alone =
        remaining == 1 && without_data > 0 && survivors.iter().any(|seen| revision(seen).is_some());
    if abandoned < remaining.max(1) && !runs_alone {
        return None;
    }
    survivors
        .into_iter()
        .rev()
        .max_by_key(|seen| revision(seen).or_else(|| stored_revision(seen.facts)))
}

/// The member from which this run rebuilds etcd.
pub(crate) fn survivor<'v, 'a>(view: &'v View<'a>) -> Option<&'v Seen<'a>> {
    survivor_without(view, &Vec::from_iter(view.abandoned.iter().cloned()))
}

/// Adds the steps of a recovery, and returns whether there are any.
pub(crate) fn plan(phase: Phase, view: &View<'_>, plan: &mut Plan) -> bool {
    let first = plan.steps.len();
    match survivor(view) {
        Some(survivor) => plan_rebuild(phase, view, survivor, plan),
        None => plan
            .steps
            .extend(view.masters().filter_map(|seen| repair(phase, view, seen))),
    }
    plan.steps.len() > first
}

fn plan_rebuild(phase: Phase, view: &View<'_>, survivor: &Seen<'_>, plan: &mut Plan) {
    let name = &survivor.host.name;
    let others = view
        .masters()
        .filter(|seen| seen.host.name != *name && has_data(seen.facts));
    for seen in others {
        let reason = format!("it joins the etcd that is rebuilt on {name}");
        plan.steps.push(set_aside(phase, seen, &reason));
    }
    let what = "rebuild etcd from this member's data";
    let reason = "most members are lost; changes that only they had received are lost with them";
    plan.steps
        .push(step(phase, name, what, reason, Change::Rebuild));
}

/// A voter that does not run although its files are correct is started once. If it keeps failing, it rejoins without its data.
fn repair(phase: Phase, view: &View<'_>, seen: &Seen<'_>) -> Option<Step> {
    // The list comes from a quorum of the other members, which therefore have every committed change.
    let member = own(view.cluster.etcd.members()?, seen.host)?;
    if member.learner
        || !has_data(seen.facts)
        || seen.facts.is_active(UNIT)
        || data::needs_seal(seen.facts)
    {
        return None;
    }
    let mut update = Plan::default();
    update.components(phase, view, seen);
    let has_wrong_files = update.steps.iter().any(|step| {
        matches!(&step.action, Action::Component(_, change) if !change.write.is_empty() || !change.issue.is_empty())
    });
    if has_wrong_files {
        return None;
    }
    if keeps_failing(seen.facts) {
        let reason = "the member fails at every start, and the other members have all of the data";
        return Some(set_aside(phase, seen, reason));
    }
    let reason = "it is not running";
    Some(step(
        phase,
        &seen.host.name,
        "start etcd",
        reason,
        Change::TryStart,
    ))
}

/// Whether a member is not running, and has failed to start several times.
pub(crate) fn keeps_failing(facts: &Facts) -> bool {
    let restarts = facts
        .answer(UNIT_QUERY)
        .and_then(|text| text.trim().parse::<u32>().ok());
    !facts.is_active(UNIT) && restarts.is_some_and(|count| count >= FAILED_STARTS)
}

fn set_aside(phase: Phase, seen: &Seen<'_>, reason: &str) -> Step {
    step(
        phase,
        &seen.host.name,
        "set its etcd data aside",
        reason,
        Change::SetAside,
    )
}

/// Starts a member, and waits until it runs or [keeps failing](keeps_failing).
pub(super) fn try_start(site: &Site<'_>, host: &str) -> Result<()> {
    // This also resets the count of restarts.
    site.run(host, &["systemctl", "restart", "--no-block", UNIT], "")?;
    let has_settled = site
        .poll(host, "the etcd member to start", START_TIMEOUT)
        .until(|| {
            let query = agent::facts::Query {
                units: vec![UNIT.to_owned()],
                commands: [restarts_query()].into(),
                ..agent::facts::Query::default()
            };
            let facts = site.facts(host, query)?;
            Ok(facts.is_active(UNIT) || keeps_failing(&facts))
        })?;
    if !has_settled {
        bail!(
            "the etcd member neither starts nor fails: check that it reaches the other members on port 2380, and read `journalctl --unit {UNIT}`"
        );
    }
    Ok(())
}

/// Makes this member the only one, after it has kept a copy of its data.
pub(crate) fn rebuild(site: &Site<'_>, host: &str) -> Result<()> {
    // The setting must not outlast this start: a later one would remove the members that have joined meanwhile. If the script is
    // killed, the next plan seals the member before it adds any.
    const SCRIPT: &str = r#"set -e; unit=$0 data=$1 copy=$2 file=$3 sealed=$4
        systemctl stop "$unit"
        cp -a --no-target-directory "$data/." "$copy"
        trap 'printf %s "$sealed" >"$file"; sync "$file"' EXIT
        printf '%sETCD_FORCE_NEW_CLUSTER=true\n' "$sealed" >"$file"
        systemctl start "$unit""#;
    let copy = data::new_aside_path();
    let line = ["sh", "-c", SCRIPT, UNIT, DATA, &copy, MEMBER, SEALED];
    site.run_for(host, &line, "", REBUILD_SECONDS)?;
    super::wait_for_member(site, host)
}
