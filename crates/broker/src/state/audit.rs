//! Whether the store, the backup directory and the accounts belong together. Pure.
//!
//! The store has a [`Stamp`], whose counter is raised after changes and then copied to the backup directory as a marker.
//! A store that is behind a marker was therefore restored from a copy, whatever the clock says.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::broker::Account;
use serde::{Deserialize, Serialize};

use crate::model::random;
use crate::model::record::{Cluster, Phase};

/// The key of the [`Stamp`].
pub(super) const STAMP: &str = "stamp";
/// This key exists from the first write of a restore to its last.
pub(super) const RESTORING: &str = "restoring";

/// Identifies a store and its age.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) marker: Marker,
    /// Whether clusters or bindings may exist that the store has no record of.
    pub(super) is_incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) id: String,
    /// Stays zero until the backup directory has a marker.
    pub(super) counter: u64,
}

/// What an audit looks at. The backup directory must be read before the store.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) markers: Vec<Marker>,
    /// The clusters that have a directory among the backups.
    pub(super) directories: BTreeSet<String>,
    /// Whether the backup directory has the ID under which a broker replicates it.
    pub(super) is_replica: bool,
    pub(super) stamp: Option<Stamp>,
    pub(super) is_restoring: bool,
    /// Whether the store has a higher serial of secrets than the broker.
    pub(super) has_newer_secrets: bool,
    /// The names of all recorded clusters, and the records that this version can read.
    pub(super) names: BTreeSet<String>,
    pub(super) clusters: Vec<Arc<Cluster>>,
}

/// Why the broker must not use its store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("a restore of the store was interrupted: run `provisioner fleet store restore` again")]
    Restoring,
    #[error(
        "the store is empty, but `backups.directory` has been used: mount the disk of `state`, correct `store`, or run \
         `provisioner fleet store restore`; to continue without the records, run `provisioner fleet store accept`"
    )]
    Lost,
    #[error(
        "the store is older than `backups.directory`, or another broker's: put the current store back, or run \
         `provisioner fleet store accept`"
    )]
    Old,
    #[error(
        "`backups.directory` is missing or empty, but the store has used it: mount it or correct the path; to continue \
         without the backups, run `provisioner fleet store accept`"
    )]
    NoBackups,
    #[error(
        "the account {0} has clusters, but is not in `accounts`: add it again, or run \
         `provisioner fleet store rename-account {0} NEW`"
    )]
    Account(String),
    #[error(
        "the platform's secrets were rotated without this broker, so it would accept revoked passwords: run \
         `provisioner platform apply`"
    )]
    OutdatedSecrets,
}

impl Marker {
    pub(super) fn generate() -> Self {
        Self {
            id: random::name("", 16),
            counter: 0,
        }
    }

    /// Whether a store with this marker has all changes up to `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.id == other.id && self.counter >= other.counter
    }
}

pub(super) fn audit(facts: &Facts, accounts: &[Account]) -> Result<(), Mismatch> {
    if facts.has_newer_secrets {
        return Err(Mismatch::OutdatedSecrets);
    }
    if facts.is_restoring {
        return Err(Mismatch::Restoring);
    }
    let (is_behind, lacks_backups) = match &facts.stamp {
        Some(Stamp { marker, .. }) => (
            !facts.markers.iter().all(|it| marker.covers(it)),
            facts.markers.is_empty() && marker.counter > 0,
        ),
        // It is new, or from a version without stamps.
        None => (
            !facts.markers.is_empty() || !facts.directories.is_subset(&facts.names),
            facts.directories.is_empty() && facts.clusters.iter().any(|it| !it.backups.is_empty()),
        ),
    };
    if is_behind {
        let is_empty = facts.stamp.is_none() && facts.names.is_empty();
        return Err(if is_empty {
            Mismatch::Lost
        } else {
            Mismatch::Old
        });
    }
    if lacks_backups {
        return Err(Mismatch::NoBackups);
    }
    let mut live = facts
        .clusters
        .iter()
        .filter(|it| it.phase != Phase::Deleted);
    let orphan = live.find(|cluster| accounts.iter().all(|it| it.name != cluster.account));
    orphan.map_or(Ok(()), |it| Err(Mismatch::Account(it.account.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn only_a_store_that_is_not_behind_the_backup_directory_passes() {
        use Mismatch::{Lost, NoBackups, Old};
        let marker = |(id, counter): (&str, u64)| Marker {
            id: id.to_owned(),
            counter,
        };
        let set = |names: &str| names.split_whitespace().map(str::to_owned).collect();
        for (stamp, names, markers, directories, expected) in [
            (None, "", vec![], "", Ok(())),
            (None, "k1 k2", vec![], "k1", Ok(())),
            (None, "", vec![], "k1", Err(Lost)),
            (None, "k1", vec![], "k1 k2", Err(Old)),
            (None, "", vec![("a", 1)], "", Err(Lost)),
            (None, "k1", vec![("a", 1)], "k1", Err(Old)),
            // Killed before a marker was written, or before the previous one was deleted.
            (Some(("a", 0)), "", vec![], "", Ok(())),
            (Some(("a", 5)), "k1", vec![("a", 3), ("a", 4)], "k2", Ok(())),
            (Some(("a", 5)), "k1", vec![("a", 5), ("a", 6)], "", Err(Old)),
            (Some(("a", 5)), "k1", vec![("b", 1)], "k1", Err(Old)),
            (Some(("a", 5)), "k1", vec![], "", Err(NoBackups)),
        ] {
            let facts = Facts {
                stamp: stamp.map(|it| Stamp {
                    marker: marker(it),
                    is_incomplete: false,
                }),
                names: set(names),
                markers: markers.into_iter().map(marker).collect(),
                directories: set(directories),
                ..Facts::default()
            };
            assert_eq!(audit(&facts, &[]), expected, "{facts:?}");
        }
    }

    #[test]
    fn an_account_may_be_removed_once_its_clusters_are_deleted() {
        let mut facts = Facts {
            clusters: vec![fixtures::running().into()],
            ..Facts::default()
        };
        assert!(matches!(audit(&facts, &[]), Err(Mismatch::Account(_))));
        Arc::make_mut(&mut facts.clusters[0]).phase = Phase::Deleted;
        assert_eq!(audit(&facts, &[]), Ok(()));
    }
}
