//! Whether a machine has the CPUs and memory of a size.

use config::plans::Size;

use super::Seen;

/// Machines report a little less memory than they are sold with.
const MEMORY_TOLERANCE: f64 = 0.9;

/// What a host lacks for its size.
#[must_use]
pub(crate) fn lacks(seen: &Seen<'_>) -> Vec<String> {
    let machine = &seen.facts.machine;
    lacks_for(seen.host.size, machine.cpus, machine.memory_bytes)
}

/// What is missing for a size where this is there.
#[must_use]
pub(crate) fn lacks_for(size: Size, cpus: u32, memory: u64) -> Vec<String> {
    let mut lacks = Vec::new();
    let wanted = size.cpus();
    if cpus < wanted {
        lacks.push(format!(
            "it has {cpus} CPUs, but its size requires {wanted}"
        ));
    }
    let wanted = size.memory_bytes();
    #[allow(clippy::cast_precision_loss, reason = "a comparison with a tolerance")]
    if (memory as f64) < wanted as f64 * MEMORY_TOLERANCE {
        let (found, wanted) = (memory >> 20, wanted >> 20);
        lacks.push(format!(
            "it has {found} MiB of memory, but its size requires {wanted}"
        ));
    }
    lacks
}
