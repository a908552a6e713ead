//! One volume during a capture.

use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use blocks::device::Attachment;
use blocks::{Scanner, Settlement, diff};

use super::directory;
use crate::storage::pause::Pause;
use crate::storage::snapshot::{self, Captured, Request, Snapshot};
use crate::storage::space::{self, NO_ROOM, Space};
use crate::storage::volume::{self, Image, Inventory, Location, ROOT, Store, mount_point};
use crate::storage::{disk, history, stream};

/// Names the snapshots that no index remembers.
const NO_OWNER: &str = "once";

pub(super) struct Source<'a> {
    request: &'a Request,
    owner: Option<&'a str>,
    /// The path of the image or the directory.
    path: String,
    /// `None` for a static volume.
    image: Option<Image>,
    /// The device of a mounted image.
    device: Option<Attachment>,
    /// It keeps the volume frozen, or unmounted. A mounted image needs it only from its pause on.
    lock: Option<File>,
    /// From [`Source::begin`] until the snapshot is recorded.
    scanner: Option<Scanner>,
    /// The data that has been copied on the worker.
    spool: Option<File>,
    /// Whether [`Source::seal`] has run. A draft has no data of a static volume.
    is_sealed: bool,
    captured: Captured,
}

/// Fails before the disk is so full that pods are evicted.
struct Spool<'a>(&'a File);

impl<'a> Source<'a> {
    pub(super) fn open(
        request: &'a Request,
        owner: Option<&'a str>,
        inventory: &Inventory,
    ) -> Result<Self> {
        let mut source = Self {
            request,
            owner,
            path: String::new(),
            image: None,
            device: None,
            lock: None,
            scanner: None,
            spool: None,
            is_sealed: false,
            captured: Captured::default(),
        };
        if let Store::Directory(number) = request.location.store {
            source.path = volume::directory(number);
            return source.lock().map(|()| source);
        }
        let image = find(inventory, &request.location)?;
        let mut others = inventory.images.iter().filter(|it| !it.is_staged);
        let is_superseded = others.any(|it| it.volume == image.volume && it.copy > image.copy);
        // One that cannot be mounted, or would take the place of a later copy, is sent as it is.
        source.captured.is_damaged = image.used.is_none()
            && !is_superseded
            && disk::publish(image).is_err_and(|it| it.is::<disk::Damaged>());
        let published = Image {
            is_staged: false,
            ..image.clone()
        };
        source.path = published.path();
        source.lock()?;
        // Under the lock, it stays mounted or unmounted.
        let image = find(&disk::inventory()?, &request.location)?.clone();
        if image.used.is_some() {
            source.device = Some(Attachment::of_mount(mount_point(&image.volume).as_ref())?);
            disk::thaw(&image.volume);
            source.unlock();
        }
        source.image = Some(image);
        Ok(source)
    }

    /// Begins the scan of an image.
    pub(super) fn begin(&mut self) -> Result<()> {
        let Some(image) = &self.image else {
            return Ok(());
        };
        let mut random = [0; 4];
        let filled = aws_lc_rs::rand::fill(&mut random).ok();
        filled.context("cannot generate random bytes")?;
        let owner = self.owner.unwrap_or(NO_OWNER);
        let name = snapshot::name(owner, SystemTime::now(), u32::from_le_bytes(random));
        ensure!(snapshot::is_valid(&name), "invalid snapshot owner");
        let (file, parent) = (disk::ext4_file(image)?, self.request.parent.as_deref());
        if self.is_writable() {
            self.flush()?;
            // An increment would carry the freed blocks as zeros.
            if parent.is_none() && self.owner.is_some() {
                disk::trim(image, blocks::written_bytes(file.as_ref())?);
            }
        }
        let device = self.device.clone();
        let history = self.owner.map(|it| history::of(image, device.as_ref(), it));
        let scanner = Scanner::open(file.as_ref(), device, history, parent)?;
        self.captured.bytes = blocks::written_bytes(file.as_ref())?;
        self.captured.snapshot = Some(Snapshot {
            name,
            size: scanner.size(),
            is_incremental: scanner.is_incremental(),
        });
        self.scanner = Some(scanner);
        Ok(())
    }

    pub(super) fn pending_bytes(&self) -> u64 {
        self.scanner.as_ref().map_or(0, Scanner::pending_bytes)
    }

    /// As [`Scanner::limit`].
    pub(super) fn limit(&mut self, bytes: u64) {
        self.scanner.iter_mut().for_each(|it| it.limit(bytes));
    }

    /// Writes what the pods have left in memory to the image, and copies the changes so far.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        self.flush()?;
        match self.scanner.as_mut().filter(|it| it.is_tracked()) {
            Some(scanner) => scanner.take_marks(),
            None => return Ok(()),
        }
        self.spool(None)
    }

    /// Copies pending blocks to the spool file.
    pub(super) fn spool(&mut self, deadline: Option<Instant>) -> Result<()> {
        let Some(scanner) = &mut self.scanner else {
            return Ok(());
        };
        let file = self.spool.take();
        let file = file.map_or_else(|| tempfile::tempfile_in(ROOT), Ok)?;
        self.captured.stream_bytes += scanner.send(&mut Spool(&file), deadline)?;
        self.spool = Some(file);
        Ok(())
    }

    pub(super) fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            self.lock = Some(disk::lock(&self.path)?);
        }
        Ok(())
    }

    pub(super) fn pause(&self, limit: Duration) -> Result<Option<Pause>> {
        let volume = &self.request.location.volume;
        match self.image {
            None => Pause::pods(volume, limit).map(Some),
            Some(_) if self.is_writable() => Pause::file_system(volume, limit).map(Some),
            Some(_) => Ok(None),
        }
    }

    /// As [`Scanner::settle`]. `None` for a static volume.
    pub(super) fn settle(&mut self) -> Result<Option<Settlement>> {
        self.scanner.as_mut().map(Scanner::settle).transpose()
    }

    /// Called during the last pause. `room`: the bytes that the local copy of a static volume may take.
    pub(super) fn seal(&mut self, room: Option<u64>) -> Result<()> {
        self.is_sealed = true;
        if let Some(scanner) = &mut self.scanner {
            self.captured.unmarked_changes = scanner.take_unmarked_changes();
            return Ok(());
        }
        self.captured.bytes = directory::usage(&self.path)?;
        if room.is_some_and(|it| self.captured.bytes <= it) {
            self.spool = Some(directory::local_copy(&self.path)?);
        }
        Ok(())
    }

    /// Whether [`Source::send`] reads the volume itself.
    pub(super) fn is_direct(&self) -> bool {
        self.spool.is_none()
    }

    pub(super) fn unlock(&mut self) {
        self.lock = None;
    }

    pub(super) fn describe(&self, is_draft: bool) -> Captured {
        let mut captured = self.captured.clone();
        captured.is_draft = is_draft;
        if let (Some(scanner), Some(snapshot)) = (&self.scanner, &mut captured.snapshot) {
            snapshot.size = scanner.size();
            captured.stream_bytes += scanner.pending_bytes();
            captured.is_partial = !scanner.is_whole();
            captured.tracking_error = scanner.tracking_error().map(str::to_owned);
        }
        captured
    }

    /// Writes its data, and records its snapshot.
    pub(super) fn send(&mut self, output: &mut dyn Write) -> Result<()> {
        let snapshot = self.describe(false).snapshot;
        let mut produce = |output: &mut dyn Write| match (&mut self.spool, &mut self.scanner) {
            (Some(file), _) => {
                file.rewind()?;
                stream::copy(file, output, |_| Ok(())).map(drop)
            }
            (None, Some(scanner)) => scanner.send(output, None).map(drop),
            (None, None) if self.is_sealed => directory::archive(&self.path, output),
            (None, None) => Ok(()),
        };
        match snapshot {
            Some(snapshot) => diff::write(snapshot.size, output, produce)?,
            None => produce(output)?,
        }
        self.commit()
    }

    /// Records its snapshot, unless that is done. No block may be pending.
    pub(super) fn commit(&mut self) -> Result<()> {
        self.captured = self.describe(false);
        let (Some(scanner), Some(snapshot)) = (self.scanner.take(), &self.captured.snapshot) else {
            return Ok(());
        };
        let keep = self.request.parent.iter().chain(&self.request.keep);
        scanner.commit(&snapshot.name, &Vec::from_iter(keep.map(String::as_str)))
    }

    fn is_writable(&self) -> bool {
        self.device.is_some() && self.image.as_ref().is_some_and(|it| !it.is_read_only)
    }

    fn flush(&self) -> Result<()> {
        if self.is_writable() {
            nix::unistd::syncfs(File::open(mount_point(&self.request.location.volume))?)?;
        }
        Ok(())
    }
}

impl Write for Spool<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if Space::read().map_err(io::Error::other)?.is_full() {
            space::note_exhaustion();
            return Err(io::Error::other(NO_ROOM));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn find<'a>(inventory: &'a Inventory, location: &Location) -> Result<&'a Image> {
    let image = inventory.image(location);
    image.with_context(|| format!("the image of {} is missing", location.volume))
}
