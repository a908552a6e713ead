//! What is wrong with hosts before anything is changed: everything at once. Pure.

mod etcd;
mod host;
pub(crate) mod members;
pub mod reserved;
mod versions;
mod workloads;

use config::ports;
use config::roles::Role;

use crate::plan::{Seen, View};
use crate::{phases, render};

pub use host::{lacks, lacks_for, problems as host_problems, setup_query};
pub use workloads::obstacles;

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
        host::machine(seen, now_ms, &mut wrong);
        host::taken_ports(view, seen, &mut wrong);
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
