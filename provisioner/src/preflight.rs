//! What is wrong with hosts before anything is changed: everything at once. Pure.

mod etcd;
pub(crate) mod members;
mod versions;
mod workloads;

use config::plans::Size;
use config::ports;
use config::roles::Role;

use crate::facts::KERNEL;
use crate::plan::{Seen, View};
use crate::{phases, render};

pub use workloads::obstacles;

/// Certificates and leases are of no use between clocks that differ by more.
const MOST_SKEW_MS: i64 = 5_000;
/// A master or worker needs this much below /var/lib besides what is sent to it.
const LEAST_FREE_BYTES: u64 = 4 << 30;
/// Machines report a little less memory than they are sold with.
const MEMORY_TOLERANCE: f64 = 0.9;

/// What is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Problem {
    /// The host.
    pub host: String,
    /// What is wrong with it, and what would be right.
    pub what: String,
    /// Whether nothing can be done before it is mended; else it is told of only.
    pub fatal: bool,
}

/// Everything that is wrong. `now_ms` is the clock here when the hosts were asked.
#[must_use]
pub fn problems(view: &View<'_>, now_ms: i64) -> Vec<Problem> {
    let mut problems = Vec::new();
    for seen in &view.hosts {
        let mut wrong = |fatal: bool, what: String| {
            problems.push(Problem {
                host: seen.host.name.clone(),
                what,
                fatal,
            });
        };
        machine(seen, now_ms, &mut wrong);
        taken_ports(view, seen, &mut wrong);
        switched_off(view, seen, &mut wrong);
    }
    problems.extend(etcd::problems(view));
    problems.extend(workloads::silent_api(view));
    for (host, was) in phases::record::confused(view.spec, &view.hosts) {
        let (name, role, address) = (&was.name, was.role.as_str(), was.address);
        let what = format!(
            "the cluster knows the {role} {name} at {address}: a host cannot change its name or role, or get another one's \
             address. Take it out of the file, apply, and put it in anew"
        );
        let fatal = true;
        problems.push(Problem { host, what, fatal });
    }
    for record in view.between_addresses() {
        problems.push(Problem {
            host: record.name.clone(),
            what: format!(
                "it still has {}, from where it goes on to speak to the others: take that address away once nothing else has to \
                 be done, and apply again",
                record.address
            ),
            fatal: false,
        });
    }
    for phases::record::Changed { field, was, is } in phases::record::changed(view) {
        problems.push(Problem {
            host: "cluster.yaml".to_owned(),
            what: format!("`{field}` is {is}, and this cluster runs with {was}, which cannot be changed: put it back"),
            fatal: true,
        });
    }
    problems.extend(versions::problems(view));
    if view.spec.components.linkerd {
        let version = view.stack.versions.get("linkerd");
        problems.push(Problem {
            host: "Linkerd".to_owned(),
            what: format!(
                "{} is an edge release: there has been no open stable one since February 2024. Releases go with some versions of Kubernetes only; of \
                 this one it is 1.31 and newer",
                version.map_or("it", String::as_str)
            ),
            fatal: false,
        });
    }
    problems
}

fn machine(seen: &Seen<'_>, now_ms: i64, wrong: &mut impl FnMut(bool, String)) {
    let machine = &seen.facts.machine;
    if machine.architecture != std::env::consts::ARCH {
        let own = std::env::consts::ARCH;
        wrong(
            true,
            format!(
                "it is {}, the bundle's programs are {own}",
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
                "its clock is {seconds} s off: let it follow a time server (chrony, systemd-timesyncd)"
            ),
        );
    }
    if !machine.addresses.is_empty() && !machine.addresses.contains(&seen.host.address) {
        wrong(
            true,
            format!("none of its devices has the address {}", seen.host.address),
        );
    }
    if seen.role.is_worker() && machine.swap_bytes > 0 {
        wrong(
            true,
            "it has swap, with which limits of pods do not hold: `swapoff -a`, and take it out of /etc/fstab".to_owned(),
        );
    }
    for lack in &machine.lacks {
        wrong(true, format!("its kernel lacks {lack}"));
    }
    if machine.free_bytes < LEAST_FREE_BYTES {
        let free = machine.free_bytes >> 20;
        wrong(
            true,
            format!("only {free} MiB are free below /var/lib; 4096 are needed"),
        );
    }
    for lack in lacks(seen) {
        wrong(false, lack);
    }
}

/// What a host lacks for its size.
#[must_use]
pub fn lacks(seen: &Seen<'_>) -> Vec<String> {
    let machine = &seen.facts.machine;
    lacks_for(seen.host.size, machine.cpus, machine.memory_bytes)
}

/// What is missing for a size where this is there.
#[must_use]
pub fn lacks_for(size: Size, cpus: u32, memory: u64) -> Vec<String> {
    let mut lacks = Vec::new();
    let wanted = size.cpus();
    if cpus < wanted {
        lacks.push(format!("it has {cpus} CPUs, its size asks for {wanted}"));
    }
    let wanted = size.memory_bytes();
    #[allow(clippy::cast_precision_loss, reason = "a comparison with a tolerance")]
    if (memory as f64) < wanted as f64 * MEMORY_TOLERANCE {
        let (found, wanted) = (memory >> 20, wanted >> 20);
        lacks.push(format!(
            "it has {found} MiB of memory, its size asks for {wanted}"
        ));
    }
    lacks
}

/// Ports that are ours on this host, and that somebody else listens on.
fn taken_ports(view: &View<'_>, seen: &Seen<'_>, wrong: &mut impl FnMut(bool, String)) {
    let ours = |program: &str| {
        let components = render::components(&view.context(seen));
        components.iter().any(|component| {
            component.unit.is_some_and(|unit| {
                seen.facts.is_active(unit) && program.starts_with(unit.trim_end_matches(".service"))
            })
        })
    };
    for (port, program) in &seen.facts.ports {
        let program = program.as_str();
        // One of ours that ends at this moment still has its port, and is no process any more.
        let ends = program == KERNEL && !seen.facts.units.is_empty();
        let is_ours =
            ours(program) || program.starts_with("kube") || program.starts_with("provisioner");
        if !ends && !is_ours {
            wrong(true, format!("port {port} is taken by {program}"));
        }
    }
}

/// Parts that the file asks for no more, and that `apply` does not stop: without the guard the host is open, and without the
/// registrar nobody reaches it.
fn switched_off(view: &View<'_>, seen: &Seen<'_>, wrong: &mut impl FnMut(bool, String)) {
    for (name, unit) in [
        ("nodeguard", render::nodeguard::UNIT),
        ("registrar", render::registrar::UNIT),
    ] {
        let mut parts = view.stack.parts(view.spec, seen.role);
        if !parts.any(|it| it.name == name) && seen.facts.runs_own(unit) {
            let what = format!(
                "the file asks for no {name} here, but {unit} goes on with what it was told last, and learns of no new host"
            );
            wrong(false, what);
        }
    }
}

/// Ports that must be free or ours.
pub fn ports(role: Role) -> Vec<u16> {
    // NodePorts are no sockets.
    ports::of(role)
        .map(|entry| entry.port)
        .filter(|port| ![ports::INGRESS_HTTP, ports::INGRESS_HTTPS].contains(port))
        .collect()
}

#[cfg(test)]
mod tests;
