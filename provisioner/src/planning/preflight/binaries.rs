//! Whether the binaries that a plan uploads can start on their hosts.

use std::collections::{BTreeMap, BTreeSet};

use agent::call::Call;
use agent::facts::Facts;

use crate::model::bundle::{Item, Linkage};
use crate::model::plan::{Action, Plan, View};
use crate::model::problem::{Code, Problem};
use crate::model::stack;

const QUERY: &str = "shared-libraries";
/// Prints `glibc VERSION`, the names of the shared libraries, and those arguments that exist.
const SCRIPT: &str =
    r#"getconf GNU_LIBC_VERSION; ldconfig -p | cut -d ' ' -f 1; ls -dL -- "$@"; :"#;

/// The command that asks a host for what these binaries need, with its name.
pub(crate) fn query(linkage: &BTreeMap<String, Linkage>) -> Option<(String, Call)> {
    let interpreters: BTreeSet<&str> = linkage.values().map(|it| &*it.interpreter).collect();
    let line = ["sh", "-c", SCRIPT, "sh"].into_iter().chain(interpreters);
    (!linkage.is_empty()).then(|| {
        (
            QUERY.to_owned(),
            Call::Command(line.map(str::to_owned).collect()),
        )
    })
}

pub(crate) fn problems(
    view: &View<'_>,
    plan: &Plan,
    items: &[Item],
    linkage: &BTreeMap<String, Linkage>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for seen in &view.hosts {
        for step in plan.steps.iter().filter(|it| it.host == seen.host.name) {
            let Action::Send(sent) = &step.action else {
                continue;
            };
            for item in items.iter().filter(|it| sent.contains(&it.name)) {
                let obstacle = obstacle(item, linkage.get(&*item.name), seen.facts);
                problems.extend(obstacle.map(|it| {
                    Code::Bundle.at(
                        &step.host,
                        true,
                        format!(
                            "the bundle's {} cannot start here, because it {it}",
                            item.name
                        ),
                    )
                }));
            }
        }
    }
    problems
}

fn obstacle(item: &Item, linkage: Option<&Linkage>, facts: &Facts) -> Option<String> {
    const REBUILD: &str = "create the bundle with a static binary, or with one built for this host";
    let architecture = item.architecture.as_ref()?;
    if *architecture != facts.machine.architecture {
        return Some(format!(
            "is built for {architecture}: create the bundle with binaries for this host"
        ));
    }
    let linkage = linkage?;
    let output = facts
        .commands
        .get(QUERY)
        .filter(|it| it.status == Some(0))?;
    let found: BTreeSet<&str> = output.stdout.lines().map(str::trim).collect();
    if !found.contains(&*linkage.interpreter) {
        return Some(format!(
            "needs the loader {}: {REBUILD}",
            linkage.interpreter
        ));
    }
    // Other C libraries have no list of libraries either.
    let glibc = found
        .iter()
        .find_map(|it| stack::numbers(it.strip_prefix("glibc ")?))?;
    if let Some(needed) = linkage.glibc.filter(|it| *it > glibc) {
        return Some(format!(
            "needs glibc {}.{} and the host has {}.{}: {REBUILD}",
            needed.major, needed.minor, glibc.major, glibc.minor
        ));
    }
    let libraries = linkage.libraries.iter().map(String::as_str);
    let missing: Vec<&str> = libraries.filter(|it| !found.contains(it)).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "needs {}: install the missing libraries, or {REBUILD}",
            missing.join(", ")
        )
    })
}
