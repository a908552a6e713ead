//! Whether a node can reserve resources. A restarted kubelet admits its pods again and rejects those that no longer fit, so a
//! running node begins to reserve only once they do.

use agent::layout;
use config::plans::Size;

use super::capacity::lacks_for;
use crate::model::plan::{Seen, View};
use crate::model::render::reserved::{self, Resources};

/// kubelet's eviction threshold, which it keeps from pods too.
const EVICTION_MIB: u64 = 100;
/// What has to be left for pods on a host that is smaller than any size.
const MIN_ALLOCATABLE: Resources = Resources {
    cpu_millis: 250,
    memory_mib: 512,
};

/// The size whose reservations a node gets; `None`: none for now.
#[must_use]
pub(crate) fn size(view: &View<'_>, seen: &Seen<'_>) -> Option<Size> {
    decide(view, seen).ok()
}

/// Why a worker reserves nothing, and what to do about it.
pub(crate) fn warning(view: &View<'_>, seen: &Seen<'_>) -> Option<String> {
    let reason = decide(view, seen)
        .err()
        .filter(|_| view.runs_pods(seen.role))?;
    Some(format!(
        "it reserves no CPU or memory for its own units: {reason}"
    ))
}

fn decide(view: &View<'_>, seen: &Seen<'_>) -> Result<Size, String> {
    let (facts, machine) = (seen.facts, &seen.facts.machine);
    // A host that is about to grow keeps its reservations until it has.
    let has = |it: &Size| lacks_for(*it, machine.cpus, machine.memory_bytes).is_empty();
    let mut sizes = [Size::Large, Size::Medium].into_iter();
    let size = sizes.find(|it| *it <= seen.host.size && has(it));
    let size = size.unwrap_or(Size::Small);
    let kept = reserved::total(seen.role, size);
    let cpu_millis = (u64::from(machine.cpus) * 1000).saturating_sub(kept.cpu_millis);
    let memory_mib = (machine.memory_bytes >> 20).saturating_sub(kept.memory_mib + EVICTION_MIB);
    let fits = |it: Resources| it.cpu_millis <= cpu_millis && it.memory_mib <= memory_mib;
    if !fits(MIN_ALLOCATABLE) {
        return Err(format!(
            "the host is too small. Give it the resources of the size {size}"
        ));
    }
    let is_new = !facts.receipt.contains(&layout::program("kubelet"));
    if is_new || facts.receipt.contains(&reserved::mark()) {
        return Ok(size);
    }
    let requested = view.cluster.requests.as_ref();
    let requested = requested.and_then(|it| it.of(&seen.host.name));
    let requested = requested
        .ok_or("its pods' requests are unknown. Apply again once the API server responds")?;
    // The units use about half of what is reserved. If less than the other half is free, pods use more than they may keep.
    let has_room = facts.setup.available_memory_bytes >> 20 >= kept.memory_mib / 2 + EVICTION_MIB;
    if fits(requested) && has_room {
        return Ok(size);
    }
    Err(format!(
        "its pods request or use more than the {cpu_millis}m CPU and {memory_mib} MiB that would be left. Move some of them \
         and apply again"
    ))
}
