//! Sends volumes as they were at one instant.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use deletion::{Expiry, Reason};

use super::container::Container;
use super::pause::Pause;
use super::snapshot::{self, Capture, Captured, Request, Snapshot};
use super::volume::{self, Image, Inventory, Location, ROOT, Store, mount_point};
use super::{blocks, disk, stream, system};

/// The longest time for which pods cannot write, if every volume has snapshots.
const MAX_SNAPSHOT_PAUSE: Duration = Duration::from_secs(30);
/// The same if one has to be copied.
const MAX_COPY_PAUSE: Duration = Duration::from_secs(600);
/// The same if the caller has stopped them.
const MAX_TRANSFER: Duration = Duration::from_secs(7 * 86_400);
/// A flush that is this quick leaves little for the freeze to write.
const QUICK_FLUSH: Duration = Duration::from_millis(100);
const MAX_FLUSHES: usize = 8;

type Producer = Box<dyn FnOnce(&mut dyn Write) -> Result<()> + Send>;

/// A locked volume.
struct Source<'a> {
    request: &'a Request,
    kind: Kind<'a>,
    /// Whether it is an image that takes writes.
    is_writable: bool,
    is_damaged: bool,
    lock: File,
}

enum Kind<'a> {
    Snapshot {
        container: Container,
        owner: &'a str,
        parent: Option<String>,
    },
    /// The path of an ext4 file.
    Image(String),
    Directory(String),
}

/// A volume's data, ready to be sent.
struct Prepared {
    captured: Captured,
    produce: Producer,
    /// Whether `produce` reads the volume itself, which must then stay paused.
    is_direct: bool,
}

/// Writes a result with a [`Captured`] for each volume, and then each one's data.
///
/// Pods wait for the snapshots. A volume without snapshots makes them wait for a local copy, or for the whole transfer if there
/// is no room for one.
pub(super) fn capture(request: &Capture, output: impl Write) -> Result<()> {
    respond(request, output, <[_]>::to_vec)
}

/// Writes a result with one volume's approximate size, and then its data as a tar archive.
pub(super) fn archive(location: Location, is_stopped: bool, output: impl Write) -> Result<()> {
    let request = Capture {
        volumes: vec![Request::whole(location)],
        owner: None,
        is_stopped,
    };
    respond(&request, output, |it| it[0].bytes)
}

/// Writes a result with a [`Captured`], and then the rest of an existing snapshot's full stream.
pub(super) fn resume(
    location: &Location,
    name: &str,
    skip: u64,
    mut output: impl Write,
) -> Result<()> {
    let open = || {
        let container = Container::open(find(&disk::inventory()?, location)?)?;
        anyhow::Ok((describe(&container, name, false)?, container))
    };
    match open() {
        Ok((captured, container)) => {
            let _transfer = container.begin_transfer()?;
            stream::write_result(&mut output, Ok(captured))?;
            stream::send(output, None, |it| {
                container.send(name, None, skip, it).map_err(explain)
            })
        }
        Err(error) => stream::write_result::<()>(output, Err(error)),
    }
}

fn respond<T: serde::Serialize>(
    request: &Capture,
    mut output: impl Write,
    header: impl FnOnce(&[Captured]) -> T,
) -> Result<()> {
    let (all, pauses, mut locks) = match prepare(request) {
        Ok(prepared) => prepared,
        Err(error) => return stream::write_result::<()>(output, Err(error)),
    };
    let mut pauses = Some(pauses);
    let mut resume = || {
        let resumed = pauses.take().into_iter().flatten().try_for_each(Pause::end);
        locks.clear();
        resumed
    };
    let mut direct = all.iter().filter(|it| it.is_direct).count();
    if direct == 0
        && let Err(error) = resume()
    {
        return stream::write_result::<()>(output, Err(error));
    }
    let captured = Vec::from_iter(all.iter().map(|it| it.captured.clone()));
    stream::write_result(&mut output, Ok(header(&captured)))?;
    for prepared in all {
        direct -= usize::from(prepared.is_direct);
        stream::send(&mut output, None, |output| {
            (prepared.produce)(output)?;
            if direct == 0 { resume() } else { Ok(()) }
        })?;
    }
    Ok(())
}

/// Returns the volumes' data, their pauses and their locks.
///
/// No volume resumes before all are paused, so none has a write that depends on one that another lacks.
fn prepare(request: &Capture) -> Result<(Vec<Prepared>, Vec<Pause>, Vec<File>)> {
    let inventory = disk::inventory()?;
    let open = |it| Source::open(it, request.owner.as_deref(), &inventory);
    let sources = request
        .volumes
        .iter()
        .map(open)
        .collect::<Result<Vec<_>>>()?;
    let limit = if request.is_stopped {
        MAX_TRANSFER
    } else if sources
        .iter()
        .all(|it| matches!(it.kind, Kind::Snapshot { .. }))
    {
        MAX_SNAPSHOT_PAUSE
    } else {
        MAX_COPY_PAUSE
    };
    for _ in 0..MAX_FLUSHES {
        let start = Instant::now();
        sources.iter().try_for_each(Source::flush)?;
        if start.elapsed() < QUICK_FLUSH {
            break;
        }
    }
    let mut pauses = Vec::new();
    for source in &sources {
        pauses.extend(source.pause(limit)?);
    }
    let room = (!request.is_stopped).then(|| inventory.room / sources.len().max(1) as u64);
    let mut prepared = thread::scope(|scope| {
        let threads = Vec::from_iter(
            sources
                .iter()
                .map(|it| scope.spawn(move || it.prepare(room))),
        );
        let results = threads
            .into_iter()
            .map(|it| it.join().ok().context("the capture panicked")?);
        results.collect::<Result<Vec<_>>>()
    })?;
    for (prepared, source) in prepared.iter_mut().zip(&sources) {
        prepared.captured.is_damaged = source.is_damaged;
    }
    Ok((
        prepared,
        pauses,
        sources.into_iter().map(|it| it.lock).collect(),
    ))
}

impl<'a> Source<'a> {
    fn open(request: &'a Request, owner: Option<&'a str>, inventory: &Inventory) -> Result<Self> {
        if let Store::Directory(number) = request.location.store {
            let path = volume::directory(number);
            return Ok(Self {
                request,
                lock: disk::lock(&path)?,
                kind: Kind::Directory(path),
                is_writable: false,
                is_damaged: false,
            });
        }
        let image = find(inventory, &request.location)?;
        let mut others = inventory.images.iter().filter(|it| !it.is_staged);
        let is_superseded = others.any(|it| it.volume == image.volume && it.copy > image.copy);
        // One that cannot be mounted, or would take the place of a later copy, is sent as it is.
        let is_damaged = image.used.is_none()
            && !is_superseded
            && disk::publish(image).is_err_and(|it| it.is::<disk::Damaged>());
        let lock = disk::lock(
            &Image {
                is_staged: false,
                ..image.clone()
            }
            .path(),
        )?;
        // Under the lock, it stays mounted or unmounted.
        let inventory = disk::inventory()?;
        let image = find(&inventory, &request.location)?;
        let is_writable = image.used.is_some() && !image.is_read_only;
        if is_writable {
            disk::thaw(&image.volume);
        }
        let kind = match owner.filter(|_| image.has_snapshots) {
            None => Kind::Image(disk::ext4_file(image)?),
            Some(owner) => {
                let container = Container::open(image)?;
                let existing = container.snapshots()?;
                let parent = request.parent.clone().filter(|it| existing.contains(it));
                let is_needed = |name: &str| {
                    request
                        .parent
                        .iter()
                        .chain(&request.keep)
                        .any(|it| it == name)
                };
                // One that is still being sent goes next time.
                let _ = container.delete_snapshots(Reason::Expired(Expiry::Unreferenced), |it| {
                    snapshot::owner(it) == Some(owner) && !is_needed(it)
                });
                ensure!(
                    disk::has_room_for_snapshot(image)?,
                    "the volume's worker has no room for a snapshot: free some space, or move a volume"
                );
                // An increment would carry the freed blocks as zeros.
                if parent.is_none() && is_writable {
                    disk::trim(&image.volume);
                }
                Kind::Snapshot {
                    container,
                    owner,
                    parent,
                }
            }
        };
        Ok(Self {
            request,
            kind,
            is_writable,
            is_damaged,
            lock,
        })
    }

    fn flush(&self) -> Result<()> {
        if self.is_writable {
            nix::unistd::syncfs(File::open(mount_point(&self.request.location.volume))?)?;
        }
        match &self.kind {
            Kind::Snapshot { container, .. } => container.sync(),
            _ => Ok(()),
        }
    }

    fn pause(&self, limit: Duration) -> Result<Option<Pause>> {
        let volume = &self.request.location.volume;
        match self.kind {
            Kind::Directory(_) => Pause::pods(volume, limit).map(Some),
            _ if self.is_writable => Pause::file_system(volume, limit).map(Some),
            _ => Ok(None),
        }
    }

    /// `room`: the bytes that a local copy may take.
    fn prepare(&self, room: Option<u64>) -> Result<Prepared> {
        match &self.kind {
            Kind::Snapshot {
                container,
                owner,
                parent,
            } => {
                let transfer = container.begin_transfer()?;
                let name = container.snapshot(owner)?;
                let (container, parent) = (container.clone(), parent.clone());
                Ok(Prepared {
                    captured: describe(&container, &name, parent.is_some())?,
                    produce: Box::new(move |it| {
                        let _transfer = transfer;
                        container
                            .send(&name, parent.as_deref(), 0, it)
                            .map_err(explain)
                    }),
                    is_direct: false,
                })
            }
            Kind::Image(path) => image(path, self.is_writable, room),
            Kind::Directory(path) => directory(path.clone(), room),
        }
    }
}

impl Prepared {
    fn archive(bytes: u64, is_direct: bool, produce: Producer) -> Result<Self> {
        let captured = Captured {
            bytes,
            ..Captured::default()
        };
        Ok(Self {
            captured,
            produce,
            is_direct,
        })
    }
}

fn find<'a>(inventory: &'a Inventory, location: &Location) -> Result<&'a Image> {
    match inventory.image(location) {
        Some(image) => Ok(image),
        None => bail!("the image of {} is missing", location.volume),
    }
}

fn describe(container: &Container, name: &str, is_incremental: bool) -> Result<Captured> {
    let (size, bytes) = container.measure(name)?;
    let snapshot = Snapshot {
        name: name.to_owned(),
        size,
        is_incremental,
    };
    Ok(Captured {
        bytes,
        snapshot: Some(snapshot),
        is_damaged: false,
    })
}

fn image(path: &str, is_frozen: bool, room: Option<u64>) -> Result<Prepared> {
    let mut file = File::open(path)?;
    let map = blocks::used_parts(&file, path, is_frozen)?;
    let bytes = map.bytes();
    if room.is_none_or(|it| bytes > it) {
        return Prepared::archive(bytes, true, Box::new(move |it| map.archive(&file, it)));
    }
    let mut copy = tempfile::tempfile_in(ROOT)?;
    for range in &map.ranges {
        file.seek(SeekFrom::Start(range.start))?;
        copy.seek(SeekFrom::Start(range.start))?;
        // This is copy_file_range, which shares the blocks on XFS and Btrfs.
        io::copy(&mut (&file).take(range.end - range.start), &mut copy)
            .context("cannot make a local copy")?;
    }
    Prepared::archive(bytes, false, Box::new(move |it| map.archive(&copy, it)))
}

fn directory(path: String, room: Option<u64>) -> Result<Prepared> {
    // du fails if a file is deleted meanwhile, and still prints the sum.
    let usage = system::run(&["sh", "-c", r#"cd "$0" && du -sxB1 . | cut -f1"#, &path])?;
    let bytes: u64 = usage.trim().parse()?;
    let archive = move |output: &mut dyn Write| {
        // The order and the headers are stable, so that unchanged files deduplicate.
        let flags = "tar --create --sparse --xattrs --numeric-owner --one-file-system --sort=name --format=posix \
                     --pax-option=exthdr.name=%d/PaxHeaders/%f,delete=atime,delete=ctime --directory";
        system::read_command(
            &Vec::from_iter(flags.split(' ').chain([&*path, "."])),
            |it| stream::copy(it, output, |_| Ok(())).map(drop),
        )
    };
    if room.is_none_or(|it| bytes > it) {
        return Prepared::archive(bytes, true, Box::new(archive));
    }
    let mut copy = tempfile::tempfile_in(ROOT).or_else(|_| tempfile::tempfile_in("/var/lib"))?;
    archive(&mut copy)?;
    copy.rewind()?;
    Prepared::archive(
        bytes,
        false,
        Box::new(|it| stream::copy(copy, it, |_| Ok(())).map(drop)),
    )
}

/// A lack of space kills `btrfs send`, whose own error would not say why.
fn explain(error: anyhow::Error) -> anyhow::Error {
    if disk::Space::read().is_ok_and(|it| it.is_crowded()) {
        error.context("the volume's worker is short of space, and deletes its snapshots: free some, and try again")
    } else {
        error
    }
}
