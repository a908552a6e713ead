//! Sends volumes as they were at one instant, or a draft that brings the receiver close to that.
//!
//! Pods wait only for the last changes. The others are copied to a spool file while the pods write, in rounds that get shorter. If
//! the rounds get no shorter, pauses follow each other until the copy has caught up. No volume resumes before all are paused and
//! copied, so none has a write that depends on one that another lacks.

mod directory;
mod source;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use blocks::Settlement;

use self::source::Source;
use super::pause::Pause;
use super::snapshot::{Capture, Captured, Goal};
use super::space::{NO_ROOM, Space};
use super::{disk, stream};

/// How long the first pause copies. Each further one is an eighth longer, so that they end for any writer.
const SHORT_PAUSE: Duration = Duration::from_millis(200);
/// The longest time for which pods cannot write, besides that for reading what is pending at [`MIN_BYTES_PER_SECOND`]. Only a volume
/// without a tracker needs more than short pauses.
const MAX_PAUSE: Duration = Duration::from_secs(600);
const MIN_BYTES_PER_SECOND: u64 = 16 << 20;
/// The longest time for which a volume stays frozen if the caller has stopped its pods.
const MAX_TRANSFER: Duration = Duration::from_secs(7 * 86_400);
/// A round that is this quick leaves little for the pause.
const QUICK_ROUND: Duration = Duration::from_millis(100);
const MAX_ROUNDS: usize = 8;
/// A tracker that misses requests more often in one capture is no help, and the image is compared during the pause.
const MAX_RESTARTS: usize = 2;
/// More changes than these are sent as a draft first, which needs no space on the worker.
const MAX_SPOOLED_BYTES: u64 = 1 << 30;

/// Writes a result with a [`Captured`] for each volume, and then each one's data.
pub(super) fn capture(request: &Capture, mut output: impl Write) -> Result<()> {
    let (mut sources, captured, mut pauses) = match prepare(request) {
        Ok(prepared) => prepared,
        Err(error) => return stream::write_result::<()>(output, Err(error)),
    };
    stream::write_result(&mut output, Ok(captured))?;
    let mut direct = sources.iter().filter(|it| it.is_direct()).count();
    for index in 0..sources.len() {
        direct -= usize::from(sources[index].is_direct());
        stream::send(&mut output, None, |output| {
            sources[index].send(output)?;
            if direct == 0 {
                pauses.drain(..).try_for_each(Pause::end)?;
                sources.iter_mut().for_each(Source::unlock);
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// The pauses remain if a volume is read while it is sent.
fn prepare(request: &Capture) -> Result<(Vec<Source<'_>>, Vec<Captured>, Vec<Pause>)> {
    let (inventory, space) = (disk::inventory()?, Space::read()?);
    ensure!(request.owner.is_none() || !space.is_full(), NO_ROOM);
    let open = |it| Source::open(it, request.owner.as_deref(), &inventory);
    let mut sources: Vec<_> = request.volumes.iter().map(open).collect::<Result<_>>()?;
    // A scan that begins and does not end makes the next one compare everything, so all volumes are opened first.
    sources.iter_mut().try_for_each(Source::begin)?;
    let pending: u64 = sources.iter().map(Source::pending_bytes).sum();
    let is_draft = match request.goal {
        Goal::Draft { bytes } => {
            sources.iter_mut().for_each(|it| it.limit(bytes));
            true
        }
        Goal::ExactIfSmall => {
            !request.is_stopped && pending > MAX_SPOOLED_BYTES.min(space.spare() / 4)
        }
        Goal::Exact => false,
    };
    let mut pauses = Vec::new();
    if !is_draft {
        pauses = match request.is_stopped {
            true => pause(&mut sources, MAX_TRANSFER)?.0,
            false => spool(&mut sources)?,
        };
        let room = (!request.is_stopped).then(|| inventory.room / sources.len().max(1) as u64);
        sources.iter_mut().try_for_each(|it| it.seal(room))?;
        if !sources.iter().any(Source::is_direct) {
            pauses.drain(..).try_for_each(Pause::end)?;
            sources.iter_mut().for_each(Source::unlock);
            sources.iter_mut().try_for_each(Source::commit)?;
        }
    }
    let captured = Vec::from_iter(sources.iter().map(|it| it.describe(is_draft)));
    Ok((sources, captured, pauses))
}

/// Copies the images' changes to their spool files, and returns during the pause in which none was left.
fn spool(sources: &mut [Source<'_>]) -> Result<Vec<Pause>> {
    let (mut length, mut restarts) = (SHORT_PAUSE, 0);
    catch_up(sources)?;
    loop {
        let pending: u64 = sources.iter().map(Source::pending_bytes).sum();
        let limit = MAX_PAUSE + Duration::from_secs(pending / MIN_BYTES_PER_SECOND);
        let (pauses, settlements) = pause(sources, limit)?;
        if settlements.contains(&Settlement::Restarted) && restarts < MAX_RESTARTS {
            restarts += 1;
            drop(pauses);
            catch_up(sources)?;
            continue;
        }
        let is_tracked = settlements.iter().all(|it| *it == Settlement::Tracked);
        let deadline = is_tracked.then(|| Instant::now() + length);
        sources.iter_mut().try_for_each(|it| it.spool(deadline))?;
        if sources.iter().all(|it| it.pending_bytes() == 0) {
            return Ok(pauses);
        }
        length += length / 8;
    }
}

/// Copies changes while the pods write, until a round is quick or not much quicker than the one before.
fn catch_up(sources: &mut [Source<'_>]) -> Result<()> {
    let mut previous = Duration::MAX;
    for _ in 0..MAX_ROUNDS {
        let start = Instant::now();
        sources.iter_mut().try_for_each(Source::catch_up)?;
        let time = start.elapsed();
        if time < QUICK_ROUND || time > previous / 5 * 4 {
            break;
        }
        previous = time;
    }
    Ok(())
}

/// Stops the writes to all volumes, and then finds what is left to copy.
fn pause(sources: &mut [Source<'_>], limit: Duration) -> Result<(Vec<Pause>, Vec<Settlement>)> {
    sources.iter_mut().try_for_each(Source::lock)?;
    let pauses = sources.iter().filter_map(|it| it.pause(limit).transpose());
    let pauses = pauses.collect::<Result<_>>()?;
    let settlements = sources.iter_mut().filter_map(|it| it.settle().transpose());
    Ok((pauses, settlements.collect::<Result<_>>()?))
}
