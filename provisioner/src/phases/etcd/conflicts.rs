//! States in which it is unclear which master has the cluster's data. Nothing is changed until the operator decides.

use std::collections::BTreeSet;

use super::data::{has_data, has_run};
use super::own;
use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::etcd::DATA;
use crate::model::state::etcd::Member;
use crate::model::target::Remedy;

/// The first conflict between what masters report, if any.
#[must_use]
pub(crate) fn conflict(view: &View<'_>) -> Option<Problem> {
    cluster_ids(view)
        .or_else(|| member_lists(view))
        .or_else(|| unlisted_data(view))
        .or_else(|| lost_data(view))
}

fn advice(view: &View<'_>) -> String {
    format!(
        "On each master whose data is not the cluster's, stop etcd and rename {DATA}, then apply again. \
         Or {}",
        view.target.advise(Remedy::Restore)
    )
}

/// The first master that answers differently from the first one that answers at all.
fn dissent<T: PartialEq>(
    view: &View<'_>,
    subject: &str,
    answer: impl Fn(&Seen<'_>) -> Option<T>,
    show: impl Fn(&T) -> String,
) -> Option<Problem> {
    let mut answers = view
        .masters()
        .filter_map(|seen| Some((&seen.host.name, answer(seen)?)));
    let (first, expected) = answers.next()?;
    let (host, found) = answers.find(|(_, it)| *it != expected)?;
    let (found, expected, advice) = (show(&found), show(&expected), advice(view));
    Some(Code::EtcdData.at(
        host.clone(),
        true,
        format!("etcd's {subject} is {found} here and {expected} on {first}. {advice}"),
    ))
}

fn cluster_ids(view: &View<'_>) -> Option<Problem> {
    let id = |seen: &Seen<'_>| Some(view.etcd_on(seen).status.as_ref()?.header.cluster_id);
    dissent(view, "cluster ID", id, |it| format!("{it:x}"))
}

/// The cluster ID derives from the founder's address, so a second founding on the same host repeats it.
fn member_lists(view: &View<'_>) -> Option<Problem> {
    let ids = |seen: &Seen<'_>| -> Option<BTreeSet<u64>> {
        Some(
            view.etcd_on(seen)
                .members
                .as_deref()?
                .iter()
                .map(|it| it.id)
                .collect(),
        )
    };
    dissent(view, "member list", ids, |ids| {
        let ids: Vec<String> = ids.iter().map(|it| format!("{it:x}")).collect();
        format!("[{}]", ids.join(", "))
    })
}

/// Masters with data that the running etcd does not list: either they were removed, or they are the real cluster, stopped.
/// They rejoin only if the running etcd is an established one and has more voters than they are.
fn unlisted_data(view: &View<'_>) -> Option<Problem> {
    let (source, members) = view
        .masters()
        .find_map(|seen| Some((&seen.host.name, view.etcd_on(seen).members.as_deref()?)))?;
    let unlisted: Vec<&str> = view
        .masters()
        .filter(|seen| has_data(seen.facts) && own(members, seen.host).is_none())
        .map(|seen| seen.host.name.as_str())
        .collect();
    let host = (*unlisted.first()?).to_owned();
    let is_established = view
        .cluster
        .etcd
        .accounts
        .as_deref()
        .is_some_and(|it| !it.is_empty());
    let voters = members.iter().filter(|it: &&Member| !it.learner).count();
    (!is_established || unlisted.len() >= voters).then(|| {
        Code::EtcdData.at(host, true, format!(
            "the etcd on {source} does not list {}, which also has etcd data: it may be a second \
             cluster. {}",
            unlisted.join(", "),
            advice(view)
        ))
    })
}

/// Founding etcd again would give the API servers an empty cluster.
fn lost_data(view: &View<'_>) -> Option<Problem> {
    let master_leaves = view.leaving.iter().any(|it| it.role.is_master());
    if master_leaves || view.masters().any(|seen| has_data(seen.facts)) {
        return None;
    }
    let seen = view.masters().find(|seen| has_run(seen.facts))?;
    let target = &view.target;
    let (master, noun) = (target.master(), target.noun());
    let what = format!(
        "etcd has run here, but no {master} has a write-ahead log in {DATA}. Mount or move the \
         data back, {}, or destroy the {noun} and start over",
        target.advise(Remedy::Restore)
    );
    Some(Code::EtcdData.at(&seen.host.name, true, what))
}
