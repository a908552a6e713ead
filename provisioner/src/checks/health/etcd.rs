//! etcd's quorum, alarms and database sizes. Pure.

use serde::Serialize;

use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Owner, Problem, messages};
use crate::model::target::{Remedy, Target};
use crate::model::untrusted;
use crate::phases::etcd;
use crate::phases::etcd::defragment::{is_full_of_live_data, is_nearly_full};

/// The one problem of etcd that is the tenant's to fix.
pub(crate) const LIVE_DATA: &str = "the cluster's objects fill most of the quota, at which etcd rejects writes (NOSPACE): delete some";

/// The state of etcd.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Members with a vote; 0 if no master gives the member list.
    pub voters: usize,
    /// How many of them answer.
    #[serde(rename = "responding")]
    pub answering: usize,
    /// How many more may be lost.
    pub tolerates: usize,
    /// The kinds of alarm that are raised; `None`: unknown.
    pub alarms: Option<Vec<String>>,
    /// The database of each master that was reached.
    pub databases: Vec<Database>,
    /// Empty if it is healthy.
    #[serde(serialize_with = "messages")]
    pub problems: Vec<Problem>,
}

/// A member's database. `None`: unknown.
#[derive(Debug, Serialize)]
pub(crate) struct Database {
    /// The master.
    pub host: String,
    /// The file's size.
    pub size_bytes: Option<u64>,
    /// What defragmentation would leave of it.
    pub used_bytes: Option<u64>,
    /// The size at which etcd stops accepting writes.
    pub quota_bytes: Option<u64>,
}

impl Database {
    fn of(view: &View<'_>, seen: &Seen<'_>) -> Self {
        let status = view.etcd_on(seen).status.as_ref();
        Self {
            host: seen.host.name.clone(),
            size_bytes: status.map(|it| it.size_bytes),
            used_bytes: status.map(|it| it.used_bytes),
            quota_bytes: view.etcd_on(seen).quota_bytes,
        }
    }

    fn problem(&self, can_shrink: bool, target: &Target) -> Option<Problem> {
        let host = &self.host;
        match self.size_bytes.zip(self.quota_bytes) {
            None => Some(Code::NotChecked.problem(format!(
                "the size or quota of the database on {host} is unknown"
            ))),
            Some((size, quota)) => (can_shrink && is_nearly_full(size, quota)).then(|| {
                Code::EtcdSize
                    .problem(format!("the database on {host} is close to its quota"))
                    .with_remedy(target, Remedy::Run("etcd defragment"))
            }),
        }
    }
}

impl Report {
    /// Judges what the masters say.
    #[must_use]
    pub(crate) fn of(view: &View<'_>) -> Self {
        // If masters disagree, the longest list is taken, and only those that give it count as answering.
        let lists = view
            .masters()
            .filter_map(|it| view.etcd_on(it).members.as_deref());
        let lists: Vec<Vec<u64>> = lists
            .map(|list| {
                list.iter()
                    .filter(|it| !it.learner)
                    .map(|it| it.id)
                    .collect()
            })
            .map(|mut ids: Vec<u64>| {
                ids.sort_unstable();
                ids
            })
            .collect();
        let longest = lists.iter().max_by_key(|it| it.len());
        let voters = longest.map_or(0, Vec::len);
        let agreeing = lists.iter().filter(|it| Some(*it) == longest);
        let answering = agreeing.count().min(voters);
        let mut alarms = view.cluster.etcd.alarms();
        alarms.dedup_by(|a, b| a.kind == b.kind);
        let databases: Vec<Database> = view.masters().map(|it| Database::of(view, it)).collect();
        let has_status = databases.iter().any(|it| it.size_bytes.is_some());

        let mut problems = Vec::new();
        problems.extend(etcd::conflict(view).map(|it| it.code.problem(it.to_string())));
        let (inspected, master) = (view.masters().count(), view.target.master());
        if inspected == 0 {
            problems.push(Code::NotChecked.problem(format!("no {master} is reachable")));
        } else if voters == 0 || answering < voters {
            let mut problem = Code::EtcdMembers.problem(match voters {
                0 => format!("no {master} returns the member list"),
                _ => "not every member responds".to_owned(),
            });
            // A repair needs all of their hosts.
            if inspected == view.spec.masters.len() {
                problem = problem.with_remedy(&view.target, Remedy::Apply);
            }
            problems.push(problem);
        }
        let can_shrink = !is_full_of_live_data(view);
        problems.extend(
            alarms
                .iter()
                .filter(|it| can_shrink || !it.is_no_space())
                .map(|it| it.problem(&view.target)),
        );
        problems.extend(
            databases
                .iter()
                .filter_map(|it| it.problem(can_shrink, &view.target)),
        );
        problems.extend((!can_shrink).then(|| {
            Code::EtcdSize
                .problem(LIVE_DATA)
                .owned_by(Owner::tenant_if(view.runs_kubernetes()))
        }));
        Self {
            voters,
            answering,
            tolerates: answering.saturating_sub(voters / 2 + 1),
            alarms: has_status.then(|| alarms.iter().map(|it| untrusted::line(&it.kind)).collect()),
            databases,
            problems,
        }
    }

    /// One line about the quorum.
    #[must_use]
    pub(crate) fn summary(&self) -> String {
        match (self.answering, self.voters, self.tolerates) {
            (_, 0, _) => "members unknown".to_owned(),
            (answering, voters, tolerates) => {
                format!("{answering} of {voters} members respond; failure tolerance: {tolerates}")
            }
        }
    }

    /// A line for each database whose size is known.
    #[must_use]
    pub(crate) fn details(&self) -> Vec<String> {
        let size = |it: &Database| {
            let [size, used, quota] = [it.size_bytes?, it.used_bytes?, it.quota_bytes?];
            let [size, used, quota] = [size, used, quota].map(|it| it.div_ceil(1 << 20));
            let host = &it.host;
            Some(format!("{host}: {size} of {quota} MiB, {used} MiB in use"))
        };
        self.databases.iter().filter_map(size).collect()
    }
}
