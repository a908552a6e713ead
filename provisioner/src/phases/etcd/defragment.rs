//! Shrinks etcd's database files, one member at a time, and clears the NOSPACE alarm.

use std::time::SystemTime;

use agent::protocol::{NewFile, Request, Source};
use anyhow::{Context as _, Result, bail, ensure};

use super::data::free_bytes;
use super::wait_for_member;
use crate::host::site::Site;
use crate::model::plan::View;
use crate::model::render::etcd::STATE;
use crate::model::state::etcd::{Alarm, LocalMember, STILL_FULL, Status};
use crate::model::target::Remedy;

/// How long one member may take to compact, or to defragment.
const TIMEOUT_SECONDS: u64 = 900;

/// From this share of the quota on, a database needs attention.
pub(crate) const NEARLY_FULL_PERCENT: u64 = 80;

/// How long an automatic defragmentation waits after one that freed too little.
const RETRY_SECONDS: u64 = 15 * 60;

/// What a defragmentation does.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Defragmentation {
    /// The masters in order, each with its quota. The leader is last.
    pub members: Vec<(String, Option<u64>)>,
    /// The revision up to which history is discarded first. API servers do that themselves, but only while they can write.
    pub compact: Option<i64>,
    /// Whether NOSPACE is raised.
    pub has_alarm: bool,
}

impl Defragmentation {
    /// The one to run without an operator, if a database is full or nearly full and it may help.
    pub(crate) fn due(view: &View<'_>) -> Option<Self> {
        let plan = Self::plan(view).ok()?;
        let members = || view.masters().map(|it| view.etcd_on(it));
        let is_recent = members()
            .filter_map(|it| it.still_full)
            .any(|it| it.abs_diff(view.known.now) < RETRY_SECONDS);
        let may_shrink =
            members().any(|it| fills(it, |it| it.size_bytes)) && !is_full_of_live_data(view);
        // Under the alarm nothing compacts, so only another attempt shows whether objects were deleted.
        (!is_recent && (plan.has_alarm || may_shrink)).then_some(plan)
    }

    /// Decides what to do.
    ///
    /// # Errors
    /// etcd is in a state that defragmentation would make worse.
    pub(crate) fn plan(view: &View<'_>) -> Result<Self> {
        ensure!(
            view.part.platform().is_none_or(|it| it.has_etcd),
            "a platform with one edge host has no etcd, so there is nothing to defragment"
        );
        if let Some(conflict) = super::conflict(view) {
            bail!("{conflict}");
        }
        let list = view.cluster.etcd.members();
        let apply = view.target.advise(Remedy::Apply);
        let list = list.with_context(|| format!("no etcd member responds: {apply}"))?;
        let alarms = view.cluster.etcd.alarms();
        if let Some(alarm) = alarms.iter().find(|it| !it.is_no_space()) {
            bail!("{}", alarm.problem(&view.target).what);
        }
        let has_alarm = alarms.iter().any(Alarm::is_no_space);
        let mut up: Vec<(&str, &Status, Option<u64>)> = view
            .masters()
            .filter(|seen| view.etcd_on(seen).responds())
            .filter_map(|seen| {
                let quota = view.etcd_on(seen).quota_bytes;
                Some((
                    seen.host.name.as_str(),
                    view.etcd_on(seen).status.as_ref()?,
                    quota,
                ))
            })
            .collect();
        ensure!(!up.is_empty(), "no etcd member reports its status");
        // A member serves nothing while it defragments. Under an alarm there is no availability left to protect.
        let mut voters = list.iter().filter(|it| !it.learner);
        let missing = voters.find(|it| !up.iter().any(|up| up.1.header.member_id == it.id));
        if let Some(member) = missing.filter(|_| !has_alarm) {
            bail!(
                "etcd member {} does not respond, and pausing another could lose the quorum: {apply} first",
                member.name
            );
        }
        up.sort_by_key(|(_, status, _)| status.leads());
        let is_tight = up.iter().any(|(_, status, quota)| {
            quota.is_some_and(|quota| is_nearly_full(status.used_bytes, quota))
        });
        let revision = up.iter().map(|it| it.1.header.revision).min();
        Ok(Self {
            members: up.iter().map(|it| (it.0.to_owned(), it.2)).collect(),
            compact: revision.filter(|_| has_alarm || is_tight),
            has_alarm,
        })
    }

    /// Carries it out. `report` gets a line for each member. Returns the masters where live data alone exceeds the quota; the
    /// alarm stays if there are any.
    ///
    /// # Errors
    /// A disk is too full, or a member fails.
    pub(crate) fn run(&self, site: &Site<'_>, report: impl Fn(&str)) -> Result<Vec<&str>> {
        let mut full = Vec::new();
        for (host, quota) in &self.members {
            let before = site.etcd(host).status()?.size_bytes;
            self.shrink(site, host).with_context(|| host.clone())?;
            let after = site.etcd(host).status()?.size_bytes;
            let (old, new) = (before >> 20, after >> 20);
            report(&format!("{host}: {old} MiB -> {new} MiB"));
            record(
                site,
                host,
                quota.is_some_and(|it| is_nearly_full(after, it)),
            )?;
            if quota.is_some_and(|it| after >= it) {
                full.push(host.as_str());
            }
        }
        if let Some((host, _)) = self
            .members
            .last()
            .filter(|_| self.has_alarm && full.is_empty())
        {
            site.etcd(host).run(&["alarm", "disarm"])?;
            report("The NOSPACE alarm is cleared.");
        }
        Ok(full)
    }

    fn shrink(&self, site: &Site<'_>, host: &str) -> Result<()> {
        // Repeated on each member: it returns once that member has finished the compaction.
        if let Some(revision) = self.compact
            && let Err(error) = slow(
                site,
                host,
                &["compact", "--physical", &revision.to_string()],
            )
            && !format!("{error:#}").contains("has been compacted")
        {
            return Err(error);
        }
        let needed = site.etcd(host).status()?.used_bytes;
        let free = free_bytes(site, host, STATE)?;
        ensure!(
            free > needed,
            "{STATE} has {} MiB free, and the new database file needs {} MiB: free some space",
            free >> 20,
            (needed >> 20) + 1
        );
        slow(site, host, &["defrag"])?;
        wait_for_member(site, host)
    }
}

/// Whether a defragmentation has shown that the cluster's objects fill the database, and they still do.
pub(crate) fn is_full_of_live_data(view: &View<'_>) -> bool {
    let mut members = view.masters().map(|it| view.etcd_on(it));
    members.any(|it| it.still_full.is_some() && fills(it, |it| it.used_bytes))
}

fn fills(member: &LocalMember, bytes: fn(&Status) -> u64) -> bool {
    let known = member.status.as_ref().zip(member.quota_bytes);
    known.is_some_and(|(status, quota)| is_nearly_full(bytes(status), quota))
}

fn record(site: &Site<'_>, host: &str, is_still_full: bool) -> Result<()> {
    let path = STILL_FULL.to_owned();
    if !is_still_full {
        return site.call(host, Request::Remove(vec![path])).map(drop);
    }
    let source = Source::Text(format!(
        "{}\n",
        daemon::timestamp::unix_seconds(SystemTime::now())
    ));
    site.write(
        host,
        vec![NewFile {
            path,
            mode: 0o644,
            owner: None,
            source,
        }],
    )
}

/// Whether so many bytes are close to a quota.
#[must_use]
pub(crate) fn is_nearly_full(bytes: u64, quota_bytes: u64) -> bool {
    bytes >= quota_bytes / 100 * NEARLY_FULL_PERCENT
}

fn slow(site: &Site<'_>, host: &str, arguments: &[&str]) -> Result<()> {
    let timeout = format!("--command-timeout={TIMEOUT_SECONDS}s");
    site.etcd(host)
        .run_for(&[arguments, &[&timeout]].concat(), TIMEOUT_SECONDS + 10)
        .map(drop)
}
