//! One scan of an image, which sends a receiver the blocks that it lacks.
//!
//! The scan keeps a set of pending blocks. Its invariant: every block in which the image differs from what the receiver will have is
//! pending or marked, unless the tracker has missed a request. [`Scanner::settle`] rules that out while the image takes no writes.
//! If all pending blocks are then sent before writes resume, the receiver has the image of that moment.

mod batch;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result};
use daemon::timestamp::unix_seconds;

use self::batch::{BatchReader, Frame};
use crate::device::Attachment;
use crate::image::ImageReader;
use crate::index::{Coverage, Index, MountId, Proof};
use crate::tracker::Tracker;
use crate::{BLOCK_BYTES, BlockSet};

/// A daily backup then compares the whole image at least once a week.
const COMPARE_AFTER_SECONDS: u64 = 6 * 86_400;
/// Scattered reads wait for the disk, so there are more threads than a small worker has cores.
const THREADS: usize = 8;
/// The batches that are read between two looks at the deadline.
const BATCHES_PER_WAVE: usize = 16;
/// The unmarked changes that are remembered for the report.
const MAX_UNMARKED: usize = 1000;
/// The end of a snapshot that has the whole image, however that grows.
const WHOLE: u64 = u64::MAX;

/// Where a worker keeps what it knows about one receiver's snapshots of one image.
pub struct History {
    /// The directory of the index.
    pub index: PathBuf,
    /// The directory of the tracker's pins. A BPF file system is mounted at its parent.
    pub pins: PathBuf,
}

/// See the module's documentation.
pub struct Scanner {
    image: ImageReader,
    blocks: u64,
    /// `None` if the image is not mounted. The caller then keeps everything from changing it.
    device: Option<Attachment>,
    index: Option<Index>,
    pins: Option<PathBuf>,
    mount: MountId,
    tracking: Option<(Tracker, Proof)>,
    tracking_error: Option<String>,
    parent: Option<Coverage>,
    /// The scan leaves out the blocks from this one on.
    end: u64,
    pending: BlockSet,
    /// The blocks before this one have had a mark for each change.
    marked_end: u64,
    marked: BlockSet,
    unmarked: BlockSet,
}

/// What [`Scanner::settle`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The marks were complete.
    Tracked,
    /// The tracker has missed a request, or the image has grown. The whole image is pending, and tracking has started again.
    Restarted,
    /// The whole image is pending, as it is each time.
    Untracked,
}

impl Scanner {
    /// Begins a scan that builds on the snapshot `parent`, if the history has it. Without a history, all data is sent.
    ///
    /// # Errors
    /// If another scan uses the history, or a file cannot be read or written.
    pub fn open(
        image: &Path,
        device: Option<Attachment>,
        history: Option<History>,
        parent: Option<&str>,
    ) -> Result<Self> {
        let mount = MountId {
            boot: fs::read_to_string("/proc/sys/kernel/random/boot_id")?,
            sequence: device.as_ref().map(|it| it.sequence),
        };
        let image = ImageReader::open(image)?;
        let (directory, pins) = history.map(|it| (it.index, it.pins)).unzip();
        let mut scanner = Self {
            blocks: image.blocks()?,
            image,
            device,
            index: directory.map(|it| Index::open(&it, &mount)).transpose()?,
            pins,
            mount,
            tracking: None,
            tracking_error: None,
            parent: None,
            end: WHOLE,
            pending: BlockSet::new(),
            marked_end: 0,
            marked: BlockSet::new(),
            unmarked: BlockSet::new(),
        };
        let Some(index) = &mut scanner.index else {
            scanner.restart()?;
            return Ok(scanner);
        };
        let state = &mut index.state;
        scanner.parent = parent.and_then(|it| state.snapshots.get(it).copied());
        let (proof, newest) = (state.proof.take(), state.generation);
        let is_due = state.compared.abs_diff(now()) > COMPARE_AFTER_SECONDS;
        scanner.unmarked.extend(std::mem::take(&mut state.unmarked));
        index.begin(scanner.mount.clone())?;
        let Some((tracker, proof)) = proof.and_then(|it| scanner.tracker_of(it)) else {
            scanner.restart()?;
            return Ok(scanner);
        };
        scanner.marked_end = proof.end;
        scanner.tracking = Some((tracker, proof));
        scanner.take_marks();
        let parent = scanner.parent.unwrap_or_default();
        scanner.add_written(if is_due { 0 } else { parent.end })?;
        if let Some(index) = scanner
            .index
            .as_ref()
            .filter(|_| parent.generation < newest)
        {
            scanner.pending |= index.changed_since(parent.generation, 0)?;
        }
        Ok(scanner)
    }

    /// The size of the image in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.blocks * BLOCK_BYTES
    }

    /// Whether the scan builds on the parent.
    #[must_use]
    pub fn is_incremental(&self) -> bool {
        self.parent.is_some()
    }

    /// Whether the scan has the whole image.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.end == WHOLE
    }

    /// Whether the scan learns of writes. Otherwise it compares the whole image each time that it settles.
    #[must_use]
    pub fn is_tracked(&self) -> bool {
        self.tracking.is_some()
    }

    /// Why the tracker could not be started.
    #[must_use]
    pub fn tracking_error(&self) -> Option<&str> {
        self.tracking_error.as_deref()
    }

    /// The bytes that are still to be read. At most these are sent.
    #[must_use]
    pub fn pending_bytes(&self) -> u64 {
        self.pending.len() * BLOCK_BYTES
    }

    /// Ends the scan after about so many bytes that the parent does not cover. A scan that builds on this one continues there.
    pub fn limit(&mut self, bytes: u64) {
        let start = self.parent.unwrap_or_default().end;
        let covered = start.checked_sub(1).map_or(0, |it| self.pending.rank(it));
        if let Some(end) = self.pending.select(covered + bytes.div_ceil(BLOCK_BYTES)) {
            self.end = end;
            self.pending.remove_range(end..);
        }
    }

    /// Makes the blocks pending that have been written since the last call.
    pub fn take_marks(&mut self) {
        if let Some((tracker, _)) = &self.tracking {
            let mut marks = tracker.take();
            self.marked |= &marks;
            marks.remove_range(self.end.min(self.blocks)..);
            self.pending |= marks;
        }
    }

    /// Makes every block pending in which the receiver may differ. The image must take no writes.
    ///
    /// # Errors
    /// If the image was unmounted since the scan began, or a file cannot be read.
    pub fn settle(&mut self) -> Result<Settlement> {
        let Some(device) = &self.device else {
            return Ok(Settlement::Tracked);
        };
        let Some((tracker, proof)) = &self.tracking else {
            device.changed_sectors()?;
            self.add_written(0)?;
            return Ok(Settlement::Untracked);
        };
        if untracked_sectors(device, tracker)? != proof.untracked_sectors
            || self.image.blocks()? != self.blocks
        {
            self.restart()?;
            return Ok(Settlement::Restarted);
        }
        self.take_marks();
        Ok(Settlement::Tracked)
    }

    /// After [`Scanner::settle`]: the number of blocks that have changed although the counters agree, and that are not yet reported.
    pub fn take_unmarked_changes(&mut self) -> u64 {
        (std::mem::take(&mut self.unmarked) - &self.marked).len()
    }

    /// Writes the frames for the pending blocks, or for those that are read by the deadline. Returns the bytes that they expand to.
    ///
    /// # Errors
    /// The output's, or if a file cannot be read or written. The scan cannot continue then.
    pub fn send(&mut self, output: &mut dyn Write, deadline: Option<Instant>) -> Result<u64> {
        let reader = BatchReader {
            image: &self.image,
            index: self.index.as_ref(),
            parent: self.parent.unwrap_or_default(),
        };
        let mut batches = batch::split(&self.pending);
        let (mut bytes, mut end) = (0, 0);
        thread::scope(|scope| {
            // The next wave is read while this thread writes.
            let (sender, waves) = sync_channel(0);
            scope.spawn(move || {
                loop {
                    let wave = Vec::from_iter(batches.by_ref().take(BATCHES_PER_WAVE));
                    let frames = daemon::parallel::map(&wave, THREADS, |it| reader.read(it));
                    let is_late = deadline.is_some_and(|it| Instant::now() > it);
                    if frames.is_empty() || sender.send(frames).is_err() || is_late {
                        break;
                    }
                }
            });
            for frame in waves.into_iter().flatten() {
                let frame: Frame = frame.context("cannot read the volume")?;
                output.write_all(&frame.data)?;
                (bytes, end) = (bytes + frame.expanded_bytes, frame.end);
                let is_unmarked = |it: &u64| *it < self.marked_end && !self.marked.contains(*it);
                self.unmarked
                    .extend(frame.changed.into_iter().filter(is_unmarked));
            }
            anyhow::Ok(())
        })?;
        self.pending.remove_range(..end);
        Ok(bytes)
    }

    /// Records what has been sent as a snapshot, and forgets the others but those in `keep`.
    ///
    /// # Errors
    /// If the index cannot be written.
    ///
    /// # Panics
    /// If blocks are pending.
    pub fn commit(self, name: &str, keep: &[&str]) -> Result<()> {
        assert!(self.pending.is_empty(), "a snapshot would lack blocks");
        let (Some(mut index), end) = (self.index, self.end) else {
            return Ok(());
        };
        let state = &mut index.state;
        state.snapshots.retain(|name, _| keep.contains(&&**name));
        // The marks beyond the end are gone, so every later scan must read that part.
        for snapshot in state.snapshots.values_mut() {
            snapshot.end = snapshot.end.min(end);
        }
        let generation = state.generation;
        let coverage = Coverage { generation, end };
        state.snapshots.insert(name.to_owned(), coverage);
        state.proof = self.tracking.map(|(_, proof)| Proof { end, ..proof });
        let unmarked = self.unmarked - self.marked;
        state.unmarked = unmarked.into_iter().take(MAX_UNMARKED).collect();
        index.commit()
    }

    /// The pinned tracker, unless it is known to have missed something since the proof was stored.
    fn tracker_of(&self, proof: Proof) -> Option<(Tracker, Proof)> {
        let tracker = Tracker::open(self.pins.as_ref()?).ok()?;
        let untracked = untracked_sectors(self.device.as_ref()?, &tracker).ok()?;
        let holds = (&proof.mount, proof.tracker) == (&self.mount, tracker.id)
            && proof.blocks == self.blocks
            && untracked <= proof.untracked_sectors;
        holds.then_some((tracker, proof))
    }

    /// Starts a new tracker if possible, and makes the whole image pending.
    fn restart(&mut self) -> Result<()> {
        self.blocks = self.image.blocks()?;
        (self.tracking, self.marked_end) = (None, 0);
        self.unmarked.clear();
        if let (Some(pins), Some(device)) = (&self.pins, &self.device) {
            match Tracker::start(pins, device, self.blocks) {
                Ok(tracker) => {
                    let proof = Proof {
                        mount: self.mount.clone(),
                        tracker: tracker.id,
                        blocks: self.blocks,
                        untracked_sectors: untracked_sectors(device, &tracker)?,
                        end: 0,
                    };
                    self.tracking = Some((tracker, proof));
                }
                Err(error) => self.tracking_error = Some(format!("{:.300}", format!("{error:#}"))),
            }
        }
        self.add_written(0)
    }

    /// Makes the blocks from `start` on pending that are or have been other than zero.
    fn add_written(&mut self, start: u64) -> Result<()> {
        if start == WHOLE {
            return Ok(());
        }
        if self.tracking.is_none() {
            self.blocks = self.image.blocks()?;
        }
        let mut written = self.image.written()?;
        if let Some(index) = &mut self.index {
            index.extend_to(self.blocks)?;
            written |= index.changed_since(0, start)?;
            if start == 0 {
                index.state.compared = now();
            }
        }
        written.remove_range(..start);
        written.remove_range(self.end.min(self.blocks)..);
        self.pending |= written;
        Ok(())
    }
}

/// The sectors that the device has counted and the tracker has not. The result is exact while no request completes, and otherwise
/// at worst too low: the tracker counts first and is read last. A proof with too low a number only fails.
fn untracked_sectors(device: &Attachment, tracker: &Tracker) -> Result<i64> {
    const READINGS: usize = 8;
    (0..READINGS).try_fold(i64::MIN, |highest, _| {
        let difference = device.changed_sectors()?.wrapping_sub(tracker.sectors());
        Ok(highest.max(difference.cast_signed()))
    })
}

fn now() -> u64 {
    unix_seconds(SystemTime::now())
}
