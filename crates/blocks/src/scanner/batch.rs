//! Turns pending blocks into the frames of a diff.

use std::iter;
use std::ops::Range;

use anyhow::Result;

use crate::diff::{Change, Records};
use crate::image::ImageReader;
use crate::index::{Coverage, Index, is_zero};
use crate::{BLOCK_BYTES, BlockSet};

/// Batches end where these regions of 1 MiB do, so that a change in one region moves no frame of another.
const REGION_BLOCKS: u64 = 256;
/// A batch with fewer blocks continues in the next region, because small frames compress badly.
const MIN_BLOCKS: u64 = 64;

/// Ascending runs of blocks.
pub(super) type Batch = Vec<Range<u64>>;

/// The result of one batch.
pub(super) struct Frame {
    /// It has no records if the receiver needs none of the blocks. It then shows that the sender is at work.
    pub data: Vec<u8>,
    pub expanded_bytes: u64,
    /// The block after the batch.
    pub end: u64,
    /// The blocks that differed from the index.
    pub changed: Vec<u64>,
}

#[derive(Clone, Copy)]
pub(super) struct BatchReader<'a> {
    pub image: &'a ImageReader,
    pub index: Option<&'a Index>,
    pub parent: Coverage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    Zeros,
    Data,
}

/// Pure.
pub(super) fn split(blocks: &BlockSet) -> impl Iterator<Item = Batch> + Send {
    let mut blocks = blocks.iter().peekable();
    iter::from_fn(move || {
        let (mut batch, mut count, mut region) = (Batch::new(), 0, 0);
        while let Some(block) =
            blocks.next_if(|it| count < MIN_BLOCKS || it / REGION_BLOCKS == region)
        {
            (count, region) = (count + 1, block / REGION_BLOCKS);
            match batch.last_mut() {
                Some(run) if run.end == block => run.end += 1,
                _ => batch.push(block..block + 1),
            }
        }
        (count > 0).then_some(batch)
    })
}

impl BatchReader<'_> {
    /// Reads a batch, updates its entries, and compresses the blocks that the parent lacks.
    pub(super) fn read(&self, batch: &Batch) -> Result<Frame> {
        let (mut records, mut changed, mut buffer) = (Records::default(), Vec::new(), Vec::new());
        for run in batch {
            let data = self
                .image
                .read(run.start, run.end - run.start, &mut buffer)?;
            let verdicts = self
                .index
                .map(|it| it.update(run.start, data))
                .transpose()?;
            let blocks = run.clone().zip(data.chunks(BLOCK_BYTES as usize));
            let needs = Vec::from_iter(blocks.enumerate().map(|(position, (block, data))| {
                let verdict = verdicts.as_ref().map(|it| it[position]);
                changed.extend(verdict.filter(|it| it.has_changed).map(|_| block));
                let known = if block < self.parent.end {
                    self.parent.generation
                } else {
                    0
                };
                match (verdict.map(|it| it.generation > known), is_zero(data)) {
                    (Some(false), _) | (None, true) => Need::Nothing,
                    (_, true) => Need::Zeros,
                    (_, false) => Need::Data,
                }
            }));
            let mut start = 0;
            for same in needs.chunk_by(Need::eq) {
                let offset = run.start * BLOCK_BYTES + start;
                let length = same.len() as u64 * BLOCK_BYTES;
                let data = &data[start as usize..][..length as usize];
                match same[0] {
                    Need::Nothing => {}
                    Need::Zeros => records.push(Change::Zero { offset, length }),
                    Need::Data => records.push(Change::Write { offset, data }),
                }
                start += length;
            }
        }
        Ok(Frame {
            data: records.compress()?,
            expanded_bytes: records.bytes(),
            end: batch.last().map_or(0, |run| run.end),
            changed,
        })
    }
}
