//! What would lose etcd's data.

use super::Problem;
use crate::component::Shared;
use crate::facts::FileFact;
use crate::plan::{Seen, View};
use crate::{layout, phases};

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    lost_keys(view).into_iter().chain(lost_etcd(view)).collect()
}

/// A cluster whose keys are gone is not given new ones: everything that was signed or encrypted with them would be lost.
fn lost_keys(view: &View<'_>) -> Option<Problem> {
    if !view.known.shared.is_empty() {
        return None;
    }
    let seen = view.masters().find(|seen| {
        let data = seen.facts.files.get(phases::etcd::PATHS[0]);
        matches!(data, Some(FileFact::Folder { empty: false }))
    })?;
    let missing: Vec<&str> = Shared::ALL
        .iter()
        .map(|shared| layout::shared(*shared))
        .filter(|path| !seen.facts.files.contains_key(*path))
        .collect();
    Some(Problem {
        host: seen.host.name.clone(),
        what: format!(
            "it has etcd's data, and no master has all of the cluster's keys; here these are missing: {}. \
             Bring them back from a backup, or reset the host if the data are of no use",
            missing.join(", ")
        ),
        fatal: true,
    })
}

/// Where all masters leave that may have etcd's data, nobody is left to join. Who is still joining may have half of them.
fn lost_etcd(view: &View<'_>) -> Option<Problem> {
    let old = view.leaving.iter().find(|it| it.role.is_master())?;
    let there = |seen: &Seen<'_>| {
        seen.facts.files.contains_key(phases::etcd::PATHS[0])
            && !phases::etcd::is_joining(seen.facts)
    };
    (!view.masters().any(there)).then(|| Problem {
        host: old.name.clone(),
        what: "it is in the file no more, and no other master has etcd's data: name it again until others have joined"
            .to_owned(),
        fatal: true,
    })
}
