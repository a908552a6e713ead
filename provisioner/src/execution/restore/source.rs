//! Chooses the etcd data from which a cluster continues once it has lost most of its masters.
//!
//! A master's own data counts only if it is this cluster's, and at least as new as the backup. A restore raises the revision, so a
//! repeated replacement keeps what its first attempt has restored, and everything that was written since.

use std::collections::BTreeSet;

use agent::facts::FileFact;
use agent::{layout, sha256};
use anyhow::Result;

use crate::backup::archive::Backup;
use crate::host::site::Site;
use crate::model::plan::{Seen, View};
use crate::phases::etcd::{data, recovery};

/// The data from which etcd continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EtcdSource {
    /// The backup's snapshot.
    Backup,
    /// This master's data, without a quorum.
    Survivor(String),
    /// etcd has a quorum, and is left running.
    Quorum,
}

impl EtcdSource {
    /// The newest data that the masters and the backup have.
    pub(crate) fn newest(site: &Site<'_>, view: &View<'_>, backup: &Backup) -> Result<Self> {
        let mut revisions = Vec::new();
        for seen in view.masters() {
            if data::has_data(seen.facts) && shares_a_key(seen, backup) {
                let revision = recovery::revision(site, view, seen)?;
                revisions.extend(revision.map(|it| (it, seen.host.name.as_str())));
            }
        }
        let has_quorum = view.cluster.etcd.members().is_some();
        Ok(Self::choose(
            &revisions,
            has_quorum,
            backup.manifest.revision,
        ))
    }

    fn choose(revisions: &[(i64, &str)], has_quorum: bool, backup_revision: i64) -> Self {
        match revisions.iter().max() {
            Some(&(revision, _)) if revision < backup_revision => Self::Backup,
            Some(_) if has_quorum => Self::Quorum,
            Some(&(_, master)) => Self::Survivor(master.to_owned()),
            None => Self::Backup,
        }
    }
}

/// An `apply` on a new master creates an empty cluster with keys of its own. A rotation replaces only some keys.
fn shares_a_key(seen: &Seen<'_>, backup: &Backup) -> bool {
    backup.keys.iter().any(|(shared, text)| {
        matches!(seen.facts.files.get(layout::shared(*shared)), Some(FileFact::File { sha256: sum, .. }) if *sum == sha256::of(&**text))
    })
}

/// Whether so many of these masters are abandoned that the others have no quorum. Pure.
pub(crate) fn is_quorum_lost(masters: &BTreeSet<String>, abandoned: &BTreeSet<String>) -> bool {
    !masters.is_empty() && 2 * masters.intersection(abandoned).count() >= masters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_masters_data_is_kept_only_if_it_is_not_older_than_the_backup() {
        let survivor = EtcdSource::Survivor("m2".to_owned());
        let choose = EtcdSource::choose;
        assert_eq!(choose(&[(90, "m3"), (120, "m2")], false, 100), survivor);
        assert_eq!(choose(&[(100, "m2")], false, 100), survivor);
        assert_eq!(choose(&[(120, "m2")], true, 100), EtcdSource::Quorum);
        for has_quorum in [false, true] {
            assert_eq!(choose(&[(99, "m2")], has_quorum, 100), EtcdSource::Backup);
            assert_eq!(choose(&[], has_quorum, 100), EtcdSource::Backup);
        }
    }

    #[test]
    fn a_restore_that_abandons_a_worker_or_one_of_three_masters_replaces_no_quorum() {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        for (masters, abandoned, expected) in [
            ("m1", "m1", true),
            ("m1 m2 m3", "m1 m3", true),
            ("m1 m2 m3", "m1 w1", false),
            ("m1", "w1", false),
            ("", "", false),
        ] {
            let is_lost = is_quorum_lost(&names(masters), &names(abandoned));
            assert_eq!(is_lost, expected, "{masters} without {abandoned}");
        }
    }
}
