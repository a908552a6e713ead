//! What is wrong with hosts before anything is changed: everything at once. Pure.

pub(crate) mod binaries;
mod blame;
mod etcd;
mod host;
mod isolation;
pub(crate) mod members;
mod ssh_ports;
mod versions;
mod workloads;

pub(crate) use blame::unfit;
use config::ports;
use config::roles::Role;
pub(crate) use host::{
    defects as host_defects, notices as host_notices, problems as host_problems, setup_query,
};
pub(crate) use workloads::obstacles;

use crate::installers;
use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render;
use crate::model::state::{self, records};
use crate::phases;

/// Everything that is wrong. `now_ms` is the clock here when the hosts were asked.
#[must_use]
pub(crate) fn problems(view: &View<'_>, now_ms: i64) -> Vec<Problem> {
    let mut problems = Vec::new();
    for seen in &view.hosts {
        let mut wrong = |fatal: bool, what: String| {
            problems.push(Code::HostRequirement.at(&seen.host.name, fatal, what));
        };
        host::machine(seen, now_ms, &mut wrong);
        host::taken_ports(view, seen, &mut wrong);
        switched_off(view, seen, &mut wrong);
        for file in state::damaged_records(seen.facts) {
            wrong(
                false,
                format!(
                    "{file} is damaged, so the next apply writes it again from what the hosts report"
                ),
            );
        }
    }
    problems.extend(etcd::problems(view));
    problems.extend(workloads::silent_api(view));
    for (host, was) in records::confused(view.spec, &view.cluster.records) {
        let (name, role, address) = (&was.name, was.role.as_str(), was.address);
        let what = format!(
            "the cluster has the {role} {name} at {address}: a host cannot change its name or \
             role, or take another host's address. Remove it from the file, apply, and \
             add it again"
        );

        problems.push(Code::HostList.at(host, true, what));
    }
    for record in view.between_addresses() {
        problems.push(Code::HostList.at(
            &record.name,
            false,
            format!(
                "it still has its old address {}, and uses it to reach the other hosts: once no \
                 steps are left, remove that address and apply again",
                record.address
            ),
        ));
    }
    for phases::record::Changed { field, was, is } in phases::record::changed(view) {
        problems.push(Code::Configuration.at(
            view.target.file(),
            true,
            format!(
                "`{field}` is {is}, but the cluster was created with {was}, and it cannot be \
                 changed: restore the old value"
            ),
        ));
    }
    problems.extend(isolation::problems(view));
    problems.extend(ssh_ports::problems(view));
    problems.extend(versions::problems(view));
    problems.extend(installers::enabled(view.spec, view.stack).flat_map(|it| (it.preflight)(view)));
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
                "the cluster file disables {name} here, but {unit} still runs with its last \
                 configuration and does not learn of new hosts"
            );
            wrong(false, what);
        }
    }
}

/// Ports that must be free or ours.
pub(crate) fn ports(role: Role) -> Vec<u16> {
    // NodePorts are no sockets.
    ports::of(role)
        .map(|entry| entry.port)
        .filter(|port| ![ports::INGRESS_HTTP, ports::INGRESS_HTTPS].contains(port))
        .collect()
}

#[cfg(test)]
mod tests;
