//! What one receiver's snapshots of an image contain.
//!
//! The index has, for each block, the digest with which it was last read, and the generation in which that digest last changed.
//! Each scan has a new generation, and ends as a snapshot. The invariant: if a block's generation is at most a snapshot's, whoever
//! has that snapshot has the data of the block's digest. An increment therefore needs only the blocks of later generations.
//!
//! An entry changes before its data is sent, and is durable before its snapshot is recorded. A receiver may have applied a part of
//! a scan that did not end. If entries of that scan may have been lost, as in a power cut, the index starts again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::{BLOCK_BYTES, BlockSet};

/// The digest, then the generation. A sector holds whole entries.
const ENTRY_BYTES: usize = 16;
/// The key keeps an application's users from searching for a collision.
const DIGEST_BYTES: usize = 12;
const ENTRIES_PER_READ: u64 = 64 << 10;

pub(crate) struct Index {
    pub state: State,
    /// It is locked. An entry of zeros stands for a block that has always been zero.
    entries: File,
    state_file: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct State {
    key: [u8; 32],
    /// That of the last scan that began.
    pub generation: u32,
    /// The number of entries.
    blocks: u64,
    pub snapshots: BTreeMap<String, Coverage>,
    /// The mount during which the last scan began, until that scan has ended.
    pub unfinished: Option<MountId>,
    /// Set while the entries differ from the image only in marked blocks.
    pub proof: Option<Proof>,
    /// When the whole image was last compared, in seconds since 1970.
    pub compared: u64,
    /// Blocks that had changed without a mark. One whose write was still in flight gets its mark later.
    pub unmarked: Vec<u64>,
}

/// What a snapshot has.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub generation: u32,
    /// It has only the blocks before this one.
    pub end: u64,
}

/// While it stays the same, the page cache has lost nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountId {
    pub boot: String,
    /// `None` if the image is not mounted.
    pub sequence: Option<u64>,
}

/// Why the marks can be trusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proof {
    pub mount: MountId,
    /// The ID of the tracker's map.
    pub tracker: u32,
    /// The size of the image.
    pub blocks: u64,
    /// The device's count of sectors less the tracker's. It rises with each request that the tracker misses.
    pub untracked_sectors: i64,
    /// The entries from this block on are out of date.
    pub end: u64,
}

/// The result of comparing a block with its entry.
#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    pub has_changed: bool,
    pub generation: u32,
}

impl Index {
    /// Opens or creates the index in this directory, and locks it.
    pub(crate) fn open(directory: &Path, mount: &MountId) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        let entries = options.open(directory.join("entries"))?;
        ensure!(
            entries.try_lock().is_ok(),
            "another transfer is reading the volume: try again"
        );
        let state_file = directory.join("state.json");
        let length = entries.metadata()?.len();
        let is_intact = |state: &State| {
            let has_all_entries = |it: &MountId| it == mount && it.sequence.is_some();
            state.unfinished.as_ref().is_none_or(has_all_entries)
                && length >= state.blocks * ENTRY_BYTES as u64
        };
        let state = daemon::stored::read_or_report(&state_file, "the volume is sent in full");
        let mut index = Self {
            state: State::default(),
            entries,
            state_file,
        };
        match state.filter(is_intact) {
            Some(state) => index.state = state,
            None => {
                let filled = aws_lc_rs::rand::fill(&mut index.state.key).ok();
                filled.context("cannot generate random bytes")?;
                // The old snapshots go before their entries do.
                index.state.unfinished = Some(MountId {
                    boot: String::new(),
                    sequence: None,
                });
                index.save()?;
                index.entries.set_len(0)?;
            }
        }
        Ok(index)
    }

    /// Starts a generation. Until [`Index::commit`], the stored state has no proof, because the scan takes marks.
    pub(crate) fn begin(&mut self, mount: MountId) -> Result<()> {
        self.state.generation += 1;
        self.state.unfinished = Some(mount);
        self.state.proof = None;
        self.save()
    }

    pub(crate) fn commit(&mut self) -> Result<()> {
        self.entries.sync_data()?;
        self.state.unfinished = None;
        self.save()
    }

    pub(crate) fn extend_to(&mut self, blocks: u64) -> Result<()> {
        ensure!(blocks >= self.state.blocks, "the image has shrunk");
        self.state.blocks = blocks;
        Ok(self.entries.set_len(blocks * ENTRY_BYTES as u64)?)
    }

    /// The blocks from `start` on that have changed after this generation.
    pub(crate) fn changed_since(&self, generation: u32, start: u64) -> Result<BlockSet> {
        let (mut changed, mut buffer) = (BlockSet::new(), Vec::new());
        for first in (start..self.state.blocks).step_by(ENTRIES_PER_READ as usize) {
            let count = ENTRIES_PER_READ.min(self.state.blocks - first);
            let entries = self.read(first, count, &mut buffer)?.iter().zip(first..);
            changed.append(
                entries
                    .filter(|it| generation_of(it.0) > generation)
                    .map(|it| it.1),
            )?;
        }
        Ok(changed)
    }

    /// Compares consecutive blocks with their entries, and updates those. Concurrent calls must not share a block.
    pub(crate) fn update(&self, first: u64, data: &[u8]) -> Result<Vec<Verdict>> {
        let (blocks, mut buffer) = (data.chunks(BLOCK_BYTES as usize), Vec::new());
        let entries = self.read(first, blocks.len() as u64, &mut buffer)?;
        let verdicts = Vec::from_iter(entries.iter_mut().zip(blocks).map(|(entry, block)| {
            let digest = match is_zero(block) {
                true => [0; _],
                false => *blake3::keyed_hash(&self.state.key, block).as_bytes(),
            };
            let has_changed = entry[..DIGEST_BYTES] != digest[..DIGEST_BYTES];
            if has_changed {
                entry[..DIGEST_BYTES].copy_from_slice(&digest[..DIGEST_BYTES]);
                entry[DIGEST_BYTES..].copy_from_slice(&self.state.generation.to_le_bytes());
            }
            Verdict {
                has_changed,
                generation: generation_of(entry),
            }
        }));
        if verdicts.iter().any(|it| it.has_changed) {
            self.entries
                .write_all_at(&buffer, first * ENTRY_BYTES as u64)?;
        }
        Ok(verdicts)
    }

    fn read<'a>(
        &self,
        first: u64,
        count: u64,
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a mut [[u8; ENTRY_BYTES]]> {
        buffer.resize(count as usize * ENTRY_BYTES, 0);
        self.entries
            .read_exact_at(buffer, first * ENTRY_BYTES as u64)?;
        Ok(buffer.as_chunks_mut().0)
    }

    fn save(&self) -> Result<()> {
        Ok(daemon::stored::write(&self.state_file, &self.state)?)
    }
}

pub(crate) fn is_zero(block: &[u8]) -> bool {
    *block == [0; BLOCK_BYTES as usize]
}

fn generation_of(&[.., a, b, c, d]: &[u8; ENTRY_BYTES]) -> u32 {
    u32::from_le_bytes([a, b, c, d])
}
