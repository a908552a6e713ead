//! What an index remembers of its records' volumes. Pure.
//!
//! Every record repeats each volume's whole chain, so the records together grow with the square of the history. These tables have
//! each snapshot once, and each volume's newest chain.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use crate::volumes::model::catalog::{Catalog, Content, Entry, Source};

/// Every snapshot that a record needs, with its bit in [`Needs`] and its generation.
#[derive(Default)]
pub(super) struct SnapshotTable(HashMap<String, (usize, u32)>);

/// The snapshots that one record needs.
#[derive(Clone, Default)]
pub(super) struct Needs {
    /// One bit for each snapshot of the [`SnapshotTable`].
    bits: Vec<u64>,
    /// The generations that have them.
    pub generations: BTreeSet<u32>,
}

/// The newest entries of each volume by its name, newest first: one from a complete record, and one from a labelled record.
#[derive(Default)]
pub(super) struct NewestEntries(BTreeMap<String, Vec<RecordedEntry>>);

/// Where an entry was found.
#[derive(Clone)]
pub(super) struct EntryOrigin {
    /// The record's repository, without volumes.
    pub identity: Catalog,
    pub is_complete: bool,
    pub file: PathBuf,
}

struct RecordedEntry {
    entry: Entry,
    origin: EntryOrigin,
}

impl SnapshotTable {
    /// Notes the snapshots of one record.
    pub(super) fn add<'a>(&mut self, contents: impl Iterator<Item = &'a dyn Content>) -> Needs {
        let mut needs = Needs::default();
        for content in contents {
            needs.generations.insert(content.generation());
            for (id, _) in content.parts() {
                let position = match self.0.get(id) {
                    Some((position, _)) => *position,
                    None => {
                        let position = self.0.len();
                        self.0
                            .insert(id.to_owned(), (position, content.generation()));
                        position
                    }
                };
                needs.grow_to(position / 64 + 1);
                needs.bits[position / 64] |= 1 << (position % 64);
            }
        }
        needs
    }

    /// The snapshots of a generation that any of these records needs.
    pub(super) fn union<'a>(
        &self,
        records: impl Iterator<Item = &'a Needs>,
        generation: u32,
    ) -> BTreeSet<&str> {
        let mut all = vec![0; self.0.len().div_ceil(64)];
        for needs in records {
            for (word, own) in all.iter_mut().zip(&needs.bits) {
                *word |= own;
            }
        }
        let is_needed = |position: usize| all[position / 64] & (1 << (position % 64)) != 0;
        self.0
            .iter()
            .filter(|(_, (position, own))| *own == generation && is_needed(*position))
            .map(|(id, _)| id.as_str())
            .collect()
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}

impl Needs {
    fn grow_to(&mut self, words: usize) {
        if self.bits.len() < words {
            self.bits.resize(words, 0);
        }
    }
}

impl NewestEntries {
    /// Takes the entries of a record that is newer than all that it has seen.
    pub(super) fn add(&mut self, entries: Vec<Entry>, origin: &EntryOrigin) {
        for entry in entries {
            let source = &entry.source;
            let known = self.0.entry(source.location.volume.clone()).or_default();
            known.retain(|old| {
                old.origin.identity != origin.identity
                    || old.origin.is_complete != origin.is_complete
                    || old.entry.source.claim_uid != source.claim_uid
                    || old.entry.source.is_static() != source.is_static()
            });
            let origin = origin.clone();
            known.insert(0, RecordedEntry { entry, origin });
        }
    }

    /// A volume's newest entry in the matching records.
    pub(super) fn find(
        &self,
        source: &Source,
        matches: impl Fn(&EntryOrigin) -> bool,
    ) -> Option<&Entry> {
        let known = self.0.get(&source.location.volume)?.iter();
        known
            .filter(|it| matches(&it.origin))
            .map(|it| &it.entry)
            .find(|entry| entry.source.is_same_volume(source))
    }

    /// Whether an entry is from the record in this file.
    pub(super) fn is_from(&self, file: &Path) -> bool {
        self.0.values().flatten().any(|it| it.origin.file == file)
    }

    #[cfg(test)]
    pub(super) fn link_count(&self) -> usize {
        let entries = self.0.values().flatten();
        entries.map(|it| it.entry.links.len()).sum()
    }
}
