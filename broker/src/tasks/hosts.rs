//! Acquires and releases the hosts of a cluster's slots.

use std::collections::BTreeSet;
use std::thread;

use super::session::Session;
use crate::clock;
use crate::failure::Failure;
use crate::provider::{Acquire, Listed, Release};
use crate::record::{Slot, SlotState};

/// Acquires a host for every active slot that has none.
pub(super) fn acquire(session: &Session<'_>) -> Result<(), Failure> {
    let mut missing = session.cluster().slots;
    missing.retain(|it| it.state == SlotState::Active && it.host.is_none());
    if missing.is_empty() {
        return Ok(());
    }
    let cluster = session.progress("Acquiring hosts")?;
    in_parallel(&missing, |slot| {
        let host = session.provider().acquire(&Acquire {
            cluster: cluster.name.clone(),
            key: cluster.key_of(&slot.name),
            tenant: cluster.tenant.clone(),
            role: slot.role,
            size: slot.initial_size,
        })?;
        let recorded = session.update(|cluster| {
            let slots = cluster.slots.iter_mut();
            slots
                .filter(|it| it.name == slot.name)
                .for_each(|it| it.host = Some(host.clone()));
        });
        recorded.map(drop)
    })
}

/// Releases the hosts of releasing slots, and any that the provider lists and no slot wants.
pub(super) fn release(session: &Session<'_>) -> Result<(), Failure> {
    let (cluster, started) = (session.cluster(), clock::now());
    let is_released = |slot: &&Slot| slot.state == SlotState::Releasing;
    let kept = cluster.slots.iter().filter(|it| !is_released(it));
    let kept: Vec<String> = kept.map(|it| cluster.key_of(&it.name)).collect();
    let mut unwanted: BTreeSet<Listed> = session
        .provider()
        .list(&cluster.name)?
        .into_iter()
        .collect();
    unwanted.retain(|it| !kept.contains(&it.key));
    // A cloud's listing may lag behind.
    unwanted.extend(cluster.slots.iter().filter(is_released).filter_map(|slot| {
        Some(Listed {
            key: cluster.key_of(&slot.name),
            id: slot.host.as_ref()?.id.clone(),
        })
    }));
    if !unwanted.is_empty() {
        session.progress("Releasing hosts")?;
    }
    in_parallel(&Vec::from_iter(unwanted), |host| {
        session.provider().release(&Release {
            cluster: cluster.name.clone(),
            key: host.key.clone(),
            id: host.id.clone(),
        })
    })?;
    let timeout = session.broker.config.provider.timeout;
    let recorded = session.update(|cluster| {
        cluster.sweep_at = cluster.sweep_at.filter(|it| *it > started);
        // The `acquire` of a killed broker may still be running, and create its host after this listing.
        if cluster
            .slots
            .iter()
            .filter(is_released)
            .any(|it| it.host.is_none())
        {
            cluster.sweep_at = Some(clock::after(started, timeout));
        }
        cluster.slots.retain(|it| it.state != SlotState::Releasing);
    });
    recorded.map(drop)
}

/// Waits for all calls, and returns the first failure.
fn in_parallel<T: Sync>(
    items: &[T],
    call: impl Fn(&T) -> Result<(), Failure> + Sync,
) -> Result<(), Failure> {
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .iter()
            .map(|item| scope.spawn(|| call(item)))
            .collect();
        threads.into_iter().try_for_each(|it| {
            it.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}
