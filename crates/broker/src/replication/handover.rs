//! Passes the leadership to a broker that has room for backups.
//!
//! The leader names its successor in the store and ends its own lease, so the term ends as any other does. The successor must have
//! much more room than the leader, so brokers that are all short of it do not take turns.

use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::connection::Call;
use super::environment::{Environment, PeerConnection as _};
use super::roster::{Roster, is_current_term, successor_key};
use crate::storage::disk::BackupDisk;

/// The room above the reserve that a leader needs for any backup.
const MIN_ROOM_BYTES: u64 = 64 << 20;
/// A backup that fits on no disk fills that of each new leader in turn. This many handovers in [`PERIOD`] let it fail instead.
const MAX_HANDOVERS: usize = 2;
const PERIOD: Duration = Duration::from_hours(1);

/// Ends this broker's term if it has no room for `wanted_bytes` and another has much more. Returns whether the term is over.
pub(crate) async fn step(broker: &impl Environment, wanted_bytes: u64) -> Result<bool> {
    let Some(term) = broker.view().lease().filter(|_| broker.view().is_leader()) else {
        return Ok(false);
    };
    let own = broker.disk();
    let is_short = own.room_bytes() < wanted_bytes.saturating_add(MIN_ROOM_BYTES);
    // No backup takes the reserve, so a disk that cannot be written at all has another cause.
    if !is_short || (own.is_writable && recent_handovers(broker).len() >= MAX_HANDOVERS) {
        return Ok(false);
    }
    let roster = Roster::read(&mut broker.transaction()).await?;
    let mut candidates = Vec::new();
    for (id, (member, lease)) in &roster.members {
        if *lease != Some(term)
            && member.has_manifests
            && roster.is_in_sync(id)
            && let Ok(mut connection) = broker.connect(member)
            && let Ok(disk) = connection.request::<BackupDisk>(&Call::Disk).await
        {
            candidates.push((disk.room_bytes(), member, *lease));
        }
    }
    let best = candidates.into_iter().max_by_key(|(room, ..)| *room);
    let Some((_, successor, lease)) =
        best.filter(|(room, ..)| room / 2 >= own.room_bytes() + MIN_ROOM_BYTES)
    else {
        return Ok(false);
    };
    let mut transaction = broker.transaction();
    if !is_current_term(&mut transaction, term).await? {
        return Ok(true);
    }
    transaction.put(successor_key(), &successor.id, lease);
    ensure!(
        transaction.commit().await?.is_some(),
        "this broker is no longer the leader"
    );
    tracing::warn!(
        successor = successor.name,
        free_bytes = own.free_bytes,
        is_writable = own.is_writable,
        "handing the leadership over, because the backups' disk has no room"
    );
    broker.end_lease(term).await?;
    recent_handovers(broker).push(broker.now());
    Ok(true)
}

fn recent_handovers(broker: &impl Environment) -> MutexGuard<'_, Vec<Instant>> {
    let now = broker.now();
    let mut times = broker
        .handovers()
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    times.retain(|time| now - *time < PERIOD);
    times
}
