//! What would lose etcd's data.

use agent::component::Shared;
use agent::facts::FileFact;
use agent::layout;

use super::Problem;
use crate::model::plan::{Seen, View};
use crate::model::problem::Code;
use crate::model::render::etcd::DATA;
use crate::phases;

pub(super) fn problems(view: &View<'_>) -> Vec<Problem> {
    let conflict = phases::etcd::conflict(view);
    let problems = [lost_keys(view), lost_etcd(view), conflict];
    let problems = problems.into_iter().chain([alarm(view), unknown(view)]);
    problems.flatten().collect()
}

/// Not fatal: renewing certificates needs no write to etcd.
fn alarm(view: &View<'_>) -> Option<Problem> {
    Some(view.cluster.etcd.alarms().first()?.problem(&view.target))
}

/// Without the leases, a host that changes its address would lose its pods' subnet.
fn unknown(view: &View<'_>) -> Option<Problem> {
    let master = view.masters().find(|it| view.etcd_on(it).responds())?;
    view.cluster.etcd.leases.is_none().then(|| {
        Code::NotChecked.at(
            &master.host.name,
            !view.moving.is_empty(),
            "etcd runs but did not list flannel's subnets, so they are unknown: try again",
        )
    })
}

/// A cluster whose keys are gone is not given new ones: everything that was signed or encrypted with them would be lost.
fn lost_keys(view: &View<'_>) -> Option<Problem> {
    if !view.known.shared.is_empty() {
        return None;
    }
    let seen = view.masters().find(|seen| {
        let data = seen.facts.files.get(DATA);
        matches!(data, Some(FileFact::Folder { empty: false }))
    })?;
    let missing: Vec<&str> = Shared::ALL
        .iter()
        .map(|shared| layout::shared(*shared))
        .filter(|path| !seen.facts.files.contains_key(*path))
        .collect();
    Some(Code::EtcdData.at(
        &seen.host.name,
        true,
        format!(
            "it has etcd data, but no {} has all of the {}'s keys; missing on this \
             host: {}. Restore them from a backup, or reset the host if the data is not needed",
            view.target.master(),
            view.target.noun(),
            missing.join(", ")
        ),
    ))
}

/// Where all masters leave that may have etcd's data, nobody is left to join. Who is still joining may have half of them.
fn lost_etcd(view: &View<'_>) -> Option<Problem> {
    let old = view.leaving.iter().find(|it| it.role.is_master())?;
    let there = |seen: &Seen<'_>| {
        phases::etcd::data::has_data(seen.facts) && !view.etcd_on(seen).is_joining
    };
    (!view.masters().any(there)).then(|| {
        Code::EtcdData.at(
            &old.name,
            true,
            "it was removed from the file, but no other master has the etcd data: add it \
             back until the new masters have joined",
        )
    })
}
