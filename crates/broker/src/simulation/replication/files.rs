//! The files of a simulated backup, and the damage that a disk does to them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::faults::Fault;
use super::process::Process;
use super::{BrokerGroup, BrokerHost, DISK_WORKS};
use crate::storage::backups;
use crate::storage::manifest::sha256;
use crate::storage::replicas::{ReplicaPaths, with_parent};

/// A cluster's restic repository.
pub(super) const REPOSITORY: &str = "restic";

/// A file that a backup needs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupPart {
    /// Relative to a backup directory.
    pub path: PathBuf,
    pub content: String,
}

#[derive(Clone, Copy)]
pub(super) enum Damage {
    Truncated,
    /// Its size and its time stay the same.
    Changed,
    Missing,
}

/// The backup file with this path, its record, its pack, and its repository's `config`.
pub(super) fn parts_of(backup: &str) -> [BackupPart; 4] {
    let (cluster, _) = backup
        .split_once('/')
        .expect("it is in a cluster's directory");
    let pack = format!(
        "{cluster}/{REPOSITORY}/data/00/{}",
        sha256(backup.as_bytes())
    );
    [
        (backup.to_owned(), backup.to_owned()),
        (format!("{backup}.json"), format!("{backup:?}")),
        (pack, backup.to_owned()),
        (format!("{cluster}/{REPOSITORY}/config"), cluster.to_owned()),
    ]
    .map(|(path, content)| BackupPart {
        path: path.into(),
        content,
    })
}

pub(super) fn write_file(path: &Path, content: &str, modified: SystemTime) -> io::Result<()> {
    let mut file = File::create(with_parent(path.to_owned())?)?;
    file.write_all(content.as_bytes())?;
    file.set_modified(modified)
}

impl BackupPart {
    pub(super) fn is_intact_in(&self, directory: &Path) -> bool {
        fs::read(directory.join(&self.path)).is_ok_and(|it| it == self.content.as_bytes())
    }

    pub(super) fn cluster(&self) -> &str {
        let first = self.path.iter().next().and_then(|it| it.to_str());
        first.expect("it is in a cluster's directory")
    }
}

impl BrokerGroup {
    /// Damages a recorded file on a broker's disk, or takes a cluster's whole directory from it.
    pub(super) fn damage_disk(&self, process: &Process) -> Option<&'static str> {
        let parts = self.store.borrow().recorded_parts();
        let part = self.world().pick(Vec::from_iter(parts.iter()))?;
        let hosts = self.hosts.borrow();
        let host = hosts.iter().find(|host| host.id == process.member.id)?;
        if self.suffers(Fault::LostDirectory, 5) {
            let paths = ReplicaPaths::new(&host.directory, part.cluster());
            self.seen_directories
                .borrow_mut()
                .remove(paths.root.as_os_str());
            self.damaged_clusters
                .borrow_mut()
                .insert(part.cluster().to_owned());
            self.intact_copies
                .borrow_mut()
                .retain(|(id, copy)| *id != host.id || copy.cluster() != part.cluster());
            backups::remove_directory(&paths.root).expect(DISK_WORKS);
            if self.below(2) == 0 {
                backups::remove_file(&paths.manifest).expect(DISK_WORKS);
            }
            return Some("lost directory");
        }
        let damage = [Damage::Truncated, Damage::Changed, Damage::Missing][self.below(3) as usize];
        // The broker cannot tell which packs a running prune deletes.
        let is_pruning = process.pruned.borrow().contains(part.cluster());
        if matches!(damage, Damage::Missing) && is_pruning {
            return None;
        }
        self.damage(host, part, damage)
    }

    pub(super) fn damage(
        &self,
        host: &BrokerHost,
        part: &BackupPart,
        damage: Damage,
    ) -> Option<&'static str> {
        let file = host.directory.join(&part.path);
        let modified = fs::metadata(&file).ok()?.modified().expect(DISK_WORKS);
        self.damaged_clusters
            .borrow_mut()
            .insert(part.cluster().to_owned());
        self.intact_copies
            .borrow_mut()
            .remove(&(host.id.clone(), part.clone()));
        let (result, event) = match damage {
            Damage::Truncated => (write_file(&file, "", self.file_time()), "truncated file"),
            Damage::Changed => {
                let content = part.content.replacen('k', "x", 1);
                (write_file(&file, &content, modified), "changed file")
            }
            Damage::Missing => (fs::remove_file(&file), "missing file"),
        };
        result.expect(DISK_WORKS);
        self.world().note(&part.path.to_string_lossy());
        Some(event)
    }
}
