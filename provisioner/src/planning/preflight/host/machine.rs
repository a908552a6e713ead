//! The machine itself, and its ports: what is wrong with them whatever the plan is.

use agent::facts::KERNEL;

use crate::model::plan::capacity::lacks;
use crate::model::plan::{Seen, View};
use crate::model::render;

/// Certificates and leases are of no use between clocks that differ by more.
pub(crate) const MOST_SKEW_MS: i64 = 5_000;

pub(crate) fn machine(seen: &Seen<'_>, now_ms: i64, wrong: &mut impl FnMut(bool, String)) {
    let machine = &seen.facts.machine;
    if machine.architecture != std::env::consts::ARCH {
        let own = std::env::consts::ARCH;
        wrong(
            true,
            format!(
                "its architecture is {}, but the bundle's binaries are for {own}",
                machine.architecture
            ),
        );
    }
    let skew = machine.clock_ms - now_ms;
    if skew.abs() > MOST_SKEW_MS {
        let seconds = skew / 1000;
        wrong(
            true,
            format!(
                "its clock is {seconds} s off: synchronize it with NTP (chrony, \
                 systemd-timesyncd)"
            ),
        );
    }
    if !machine.addresses.is_empty() && !machine.addresses.contains(&seen.host.address) {
        wrong(
            true,
            format!(
                "none of its network interfaces has the address {}",
                seen.host.address
            ),
        );
    }
    for lack in &machine.lacks {
        wrong(true, format!("its kernel lacks {lack}"));
    }
    for lack in lacks(seen) {
        wrong(false, lack);
    }
}

/// Ports that are ours on this host, and that somebody else listens on.
pub(crate) fn taken_ports(view: &View<'_>, seen: &Seen<'_>, wrong: &mut impl FnMut(bool, String)) {
    let components = render::components(&view.context(seen));
    let units = components.iter().filter_map(|it| it.unit);
    let units: Vec<&str> = units.filter(|it| seen.facts.has_own(it)).collect();
    // A unit that is starting or stopping, as in a crash loop, has a process too.
    let has_process = |unit: &str| {
        let state = seen.facts.units.get(unit).map(|it| it.state.as_str());
        !matches!(state, None | Some("inactive" | "failed"))
    };
    let ours = |program: &str| {
        // The kernel cuts names short, and a balancer's is not its unit's.
        let is_cluster = program.starts_with("kube") || program.starts_with("provisioner");
        units.iter().any(|unit| {
            is_cluster
                || (has_process(unit)
                    && program.starts_with(
                        unit.trim_start_matches("gatehouse-")
                            .trim_end_matches(".service"),
                    ))
        })
    };
    for (port, program) in &seen.facts.ports {
        let program = program.as_str();
        // One of ours that ends at this moment still has its port, and is no process any more.
        let ends = program == KERNEL && !seen.facts.units.is_empty();
        if !ends && !ours(program) {
            wrong(true, format!("port {port} is in use by {program}: stop it"));
        }
    }
}
