//! The rules that the brokers must keep: (1) at most one acts as the leader, (2) the leader is in sync and has every recorded
//! backup, (3) so has every broker that could be elected, (4) only a necessary promotion gives up a backup, (5) no broker
//! deletes the directory of a cluster that has not been purged, and (6) no broker deletes or changes an intact file of a recorded
//! backup. Rules 2 and 3 do not hold for a cluster whose files a disk has damaged, and rule 6 always does.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::etcd::MemoryStore;
use super::files::parts_of;
use super::process::{RECORDED, SimulatedBroker};
use super::{BrokerGroup, BrokerHost, DISK_WORKS};
use crate::storage::database::keys;
use crate::storage::{backups, manifest, replicas};

impl BrokerGroup {
    pub(super) fn check_rules(&self) {
        let store = self.store.borrow();
        if let Some(violation) = self
            .hosts
            .borrow()
            .iter()
            .find_map(|host| violation_by(host, &store, &self.damaged_clusters.borrow()))
        {
            self.world().violate(&violation);
        }
        self.check_directories();
        self.check_intact_copies();
    }

    fn check_intact_copies(&self) {
        let parts = self.store.borrow().recorded_parts();
        let mut known = self.intact_copies.borrow_mut();
        known.retain(|(_, part)| parts.contains(part));
        for host in self.hosts.borrow().iter() {
            for part in &parts {
                let copy = (host.id.clone(), part.clone());
                if part.is_intact_in(&host.directory) {
                    known.insert(copy);
                } else if known.contains(&copy) {
                    let path = part.path.display();
                    self.world().violate(&format!(
                        "rule 6: {} has given up the intact {path}",
                        host.id
                    ));
                }
            }
        }
    }

    fn check_directories(&self) {
        let mut seen = self.seen_directories.borrow_mut();
        for host in self.hosts.borrow().iter() {
            for cluster in self.clusters.borrow().iter() {
                let directory = host.directory.join(cluster);
                if directory.exists() {
                    seen.insert(directory.into());
                } else if seen.contains(directory.as_os_str()) {
                    self.world().violate(&format!(
                        "rule 5: {} has deleted the directory of {cluster}",
                        host.id
                    ));
                }
            }
        }
    }

    /// What is not yet as it should be.
    pub(super) fn divergence(&self) -> Option<String> {
        let store = self.store.borrow();
        let hosts = self.hosts.borrow();
        let Some(leader) = hosts.iter().find(|host| can_record(host, &store)) else {
            return Some("no broker leads".to_owned());
        };
        let clusters = |host: &BrokerHost| backups::clusters(&host.directory).expect(DISK_WORKS);
        let expected = replicas::clusters(&leader.directory).expect(DISK_WORKS);
        for host in hosts.iter() {
            if !store.is_marked_in_sync(&host.id) || !store.roster.members.contains_key(&host.id) {
                return Some(format!("{} is not registered, or not in sync", host.id));
            }
            let is_purged =
                |cluster: &&String| !store.entries.contains_key(&keys::cluster(cluster));
            if let Some(purged) = clusters(host).difference(&expected).find(is_purged) {
                return Some(format!("{} still has a directory for {purged}", host.id));
            }
            for part in store.recorded_parts() {
                let is_intact = |host: &BrokerHost| part.is_intact_in(&host.directory);
                if !is_intact(host) && hosts.iter().any(is_intact) {
                    return Some(format!(
                        "{} has not repaired {}",
                        host.id,
                        part.path.display()
                    ));
                }
            }
            for cluster in self.clusters.borrow().iter() {
                let (own, original) = (contents(host, cluster), contents(leader, cluster));
                if own != original {
                    return Some(format!(
                        "the backups of {cluster} on {} are {own:?}, and the leader's are {original:?}",
                        host.id
                    ));
                }
            }
        }
        None
    }
}

impl SimulatedBroker {
    /// Checks a promotion that is about to be committed, and writes off the backups that the promoted broker lacks.
    pub(super) fn accept_promotion(&self, store: &mut MemoryStore) {
        self.group.report(&self.process.member.id, "promotion");
        let is_needed = !store
            .roster
            .members
            .keys()
            .any(|id| store.is_marked_in_sync(id));
        self.group.world().require(
            is_needed,
            "rule 4: a broker is promoted although a running one has all backups",
        );
        store.entries.retain(|key, _| {
            key.strip_prefix(RECORDED)
                .is_none_or(|backup| has_backup(&self.process.directory, backup))
        });
    }
}

impl MemoryStore {
    /// The rules do not use `Roster::is_in_sync`, which is part of what they test.
    pub(super) fn is_marked_in_sync(&self, id: &str) -> bool {
        self.roster
            .replicas
            .get(id)
            .is_some_and(|replica| replica.in_sync)
    }
}

fn violation_by(
    host: &BrokerHost,
    store: &MemoryStore,
    damaged: &BTreeSet<String>,
) -> Option<String> {
    let id = &host.id;
    let is_elected = store
        .roster
        .leader
        .as_ref()
        .is_some_and(|(leader, _)| leader == id);
    if can_record(host, store) && !is_elected {
        return Some(format!(
            "rule 1: {id} acts as the leader, but the store does not name it"
        ));
    }
    if !store.is_marked_in_sync(id) {
        return is_elected.then(|| format!("rule 2: {id} leads, but is not marked as in sync"));
    }
    let missing = store
        .recorded_backups()
        .filter(|backup| !damaged.iter().any(|cluster| backup.starts_with(cluster)))
        .find(|backup| !has_backup(&host.directory, backup))?;
    Some(if is_elected {
        format!("rule 2: {id} leads, but lacks {missing}")
    } else {
        format!("rule 3: {id} could be elected, but lacks {missing}")
    })
}

/// Whether the host's broker runs tasks, and the store accepts their writes. A former leader that has yet to notice the end of its
/// lease also runs tasks, but cannot write.
fn can_record(host: &BrokerHost, store: &MemoryStore) -> bool {
    host.process.as_ref().is_some_and(|process| {
        process.view.is_leader()
            && process
                .view
                .lease()
                .is_some_and(|lease| store.has_lease(lease))
    })
}

fn has_backup(directory: &Path, backup: &str) -> bool {
    parts_of(backup)
        .iter()
        .all(|part| part.is_intact_in(directory))
}

/// The files of a cluster that no disk has damaged. A file that is lost on all hosts stays on each as it is.
fn contents(host: &BrokerHost, cluster: &str) -> Vec<(PathBuf, String)> {
    let root = host.directory.join(cluster);
    let paths = manifest::list(&root).expect(DISK_WORKS).into_keys();
    let files = paths.map(|path| {
        let content = fs::read_to_string(root.join(&path)).expect(DISK_WORKS);
        (path, content)
    });
    files
        .filter(|(_, content)| !content.is_empty() && !content.contains('x'))
        .collect()
}
