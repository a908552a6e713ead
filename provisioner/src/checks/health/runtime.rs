//! Whether each worker can start a container, and which processes still run a replaced binary.

use std::collections::{BTreeMap, BTreeSet};

use agent::call::Call;
use agent::facts::FileFact;
use agent::layout;

use crate::host::site::Site;
use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::images;
use crate::model::untrusted;

const TIMEOUT_SECONDS: u64 = 60;
/// A worker chooses how many names it reports.
const MAX_NAMES: usize = 8;
/// Prints the binary and the name of each process from the store. A shim starts itself again by its checksum, so only its
/// first argument identifies it; `read` drops the separators.
const PROCESSES: &str = r#"find /proc/[0-9]*/exe -maxdepth 0 -lname "$1/*" -printf '%h %l\n' 2>/dev/null |
while read -r process binary _; do
    read -r name <"$process/comm" || continue
    read -r line <"$process/cmdline"
    case $line in "$binary-namespace"*) name=containerd-shim ;; esac
    echo "$binary $name"
done; :"#;

/// What one host's checks found.
pub(crate) struct Findings {
    pub problem: Option<Problem>,
    pub notice: Option<String>,
}

/// By host.
pub(crate) fn check(site: &Site<'_>, view: &View<'_>) -> BTreeMap<String, Findings> {
    let hosts = BTreeMap::from_iter(view.hosts.iter().map(|it| (it.host.name.clone(), it)));
    let names = Vec::from_iter(hosts.keys().cloned());
    let findings = site.on_all(&names, |host| {
        let seen = hosts[host];
        let list = ["sh", "-c", PROCESSES, "sh", layout::STORE].map(str::to_owned);
        let processes = site.ask(host, Call::Command(list.into()), TIMEOUT_SECONDS);
        Findings {
            problem: start_container(site, view, seen),
            notice: processes
                .ok()
                .and_then(|it| outdated(host, &it, &seen.facts.files)),
        }
    });
    names.into_iter().zip(findings).collect()
}

/// A runtime that is stopped is reported as a component.
fn start_container(site: &Site<'_>, view: &View<'_>, seen: &Seen<'_>) -> Option<Problem> {
    let is_active = ["containerd.service", "docker.service"]
        .iter()
        .any(|it| seen.facts.is_active(it));
    if !is_active || !view.runs_pods(seen.role) {
        return None;
    }
    let command = images::start_container(&view.context(seen), false);
    let error = site
        .ask(&seen.host.name, Call::Command(command), TIMEOUT_SECONDS)
        .err()?;
    Some(Code::Runtime.problem(format!("the runtime cannot start a container: {error:#}")))
}

fn outdated(host: &str, processes: &str, files: &BTreeMap<String, FileFact>) -> Option<String> {
    let installed = BTreeSet::from_iter(files.values().filter_map(|it| match it {
        FileFact::Link(target) => Some(target.as_str()),
        _ => None,
    }));
    let mut counts = BTreeMap::<&str, usize>::new();
    for (binary, name) in processes.lines().filter_map(|it| it.split_once(' ')) {
        // A provisioner's agent is started by its checksum, and is not installed.
        let is_agent = binary
            .rsplit('/')
            .next()
            .is_some_and(|it| it.starts_with(name));
        if !is_agent && !installed.contains(binary) {
            *counts.entry(name).or_default() += 1;
        }
    }
    let names = Vec::from_iter(
        counts
            .iter()
            .take(MAX_NAMES)
            .map(|(name, count)| format!("{} ({count})", untrusted::line(name))),
    );
    (!names.is_empty()).then(|| format!("{host} still runs replaced binaries, without their fixes: {}; restart its pods, or reboot it", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_of_a_replaced_binary_are_named() {
        let files = BTreeMap::from([("shim".to_owned(), FileFact::Link("/store/new".to_owned()))]);
        let current = "/store/new containerd-shim\n/store/abc123 abc1\n";
        assert_eq!(outdated("w1", current, &files), None);
        let old = "/store/old containerd-shim\n".repeat(2) + current;
        assert!(
            outdated("w1", &old, &files)
                .unwrap()
                .contains(": containerd-shim (2);")
        );
    }
}
