//! What a node keeps from its pods for the system, kubelet, the runtime and, on a single host, the control plane.

use agent::layout;
use config::plans::Size;
use config::roles::Role;
use serde_json::{Value, json};

/// Processes that are kept for the system, and as many for the cluster's units.
const PIDS: u32 = 1000;
/// For systemd, sshd and the journal, on hosts of every size.
const SYSTEM: Resources = Resources {
    cpu_millis: 50,
    memory_mib: 256,
};

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub cpu_millis: u64,
    /// Memory.
    pub memory_mib: u64,
}

/// Everything that a node of this role and size reserves.
#[must_use]
pub fn total(role: Role, size: Size) -> Resources {
    let units = units(role, size);
    Resources {
        cpu_millis: SYSTEM.cpu_millis + units.cpu_millis,
        memory_mib: SYSTEM.memory_mib + units.memory_mib,
    }
}

/// For the cluster's units, which grow with the number of pods that a size has room for.
fn units(role: Role, size: Size) -> Resources {
    let (cpu_millis, memory_mib) = match (role.is_master(), size) {
        (false, Size::Small) => (50, 256),
        (false, Size::Medium) => (100, 512),
        (false, Size::Large) => (150, 768),
        (true, Size::Small) => (300, 1280),
        (true, Size::Medium) => (500, 2048),
        (true, Size::Large) => (750, 2816),
    };
    Resources {
        cpu_millis,
        memory_mib,
    }
}

/// Adds the reservations to kubelet's configuration.
pub(super) fn configure(config: &mut Value, role: Role, size: Size) {
    for (field, amount) in [
        ("systemReserved", SYSTEM),
        ("kubeReserved", units(role, size)),
    ] {
        config[field] = json!({
            "cpu": format!("{}m", amount.cpu_millis),
            "memory": format!("{}Mi", amount.memory_mib),
            "pid": PIDS.to_string(),
        });
    }
}

/// Made together with a kubelet that reserves.
#[must_use]
pub fn mark() -> String {
    format!("{}/reserves", layout::STATE)
}
