//! What must hold before `restore` stops anything, and the revision at which the restored etcd continues. Pure.

use std::path::Path;

use agent::component::Shared;
use agent::facts::{Facts, FileFact};
use agent::layout;
use config::cluster::ClusterSpec;

use crate::backup::archive::Manifest;
use crate::model::plan::{Seen, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::etcd::{DATA, WAL};
use crate::model::stack::{numbers, steps};
use crate::model::state::ClusterState;

/// Room for the write-ahead log that etcd preallocates, and for the running cluster meanwhile.
const SPARE_BYTES: u64 = 256 << 20;

/// More writes than a cluster makes between a backup and its end.
const MARGIN: i64 = 1_000_000_000;

/// Why a backup does not fit the cluster's file. `saved`: the `cluster.yaml` in the backup.
#[must_use]
pub(crate) fn mismatches(manifest: &Manifest, saved: &str, spec: &ClusterSpec) -> Vec<Problem> {
    let mut found = Vec::new();
    let (wanted, taken) = (spec.version, &manifest.kubernetes);
    match numbers(taken) {
        Some(it) if steps::kubernetes(it.minor, wanted.minor).is_none() => {}
        _ => found.push(format!(
            "`version` is {wanted}, which cannot run on a backup of Kubernetes {taken}: set `version` and `bundle` to {taken}"
        )),
    }
    // A file that this provisioner cannot parse says nothing against the restore.
    if let Ok(saved) = ClusterSpec::parse(saved, Path::new("/cluster.yaml")) {
        for ((field, was), (_, is)) in fixed(&saved).into_iter().zip(fixed(spec)) {
            if was != is {
                found.push(format!(
                    "`{field}` is {is}, but the objects in the backup use {was}: set it to that \
                     value"
                ));
            }
        }
    }
    let problem = |what| Code::Configuration.at("cluster.yaml", true, what);
    found.into_iter().map(problem).collect()
}

/// Fields whose values are in stored objects.
fn fixed(spec: &ClusterSpec) -> [(&'static str, String); 3] {
    [
        ("networks.pods", spec.networks.pods.to_string()),
        ("networks.services", spec.networks.services.to_string()),
        ("dns.cluster_domain", spec.dns.cluster_domain.to_string()),
    ]
}

/// The free space that a master needs: for the snapshot, and for the data directory made from it.
#[must_use]
pub(crate) fn needed_bytes(manifest: &Manifest) -> u64 {
    manifest.bytes.saturating_mul(2).saturating_add(SPARE_BYTES)
}

/// What a master will report after the restore: it has data and keys, less free space, and no server that answers.
#[must_use]
pub(crate) fn foresee(facts: &Facts, manifest: &Manifest) -> Facts {
    let mut facts = facts.clone();
    facts.commands.retain(|name, _| !name.starts_with("etcd-"));
    for path in [DATA, WAL] {
        let folder = FileFact::Folder { empty: false };
        facts.files.insert(path.to_owned(), folder);
    }
    let free = &mut facts.machine.free_bytes;
    *free = free.saturating_sub(manifest.bytes.saturating_add(SPARE_BYTES));
    facts
}

/// The view that `apply` will have after the restore. `facts` are those of [`foresee`], in the order of the hosts.
#[must_use]
pub(crate) fn after<'a>(view: &View<'a>, facts: &'a [Facts]) -> View<'a> {
    let mut after = view.clone();
    let hosts = view.hosts.iter().zip(facts);
    after.hosts = hosts.map(|(seen, facts)| Seen { facts, ..*seen }).collect();
    after.cluster = ClusterState::parse(&after.hosts);
    for shared in Shared::ALL {
        // The backup supplies the keys that the masters may have lost.
        let placeholder = || layout::shared(shared).to_owned();
        after.known.shared.entry(shared).or_insert_with(placeholder);
    }
    after
}

/// Those of preflight's problems that will stop `apply` after the restore. The step from the cluster's current version does not
/// count: the backup's version replaces it.
#[must_use]
pub(crate) fn blockers(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.retain(|it| it.fatal && it.code != Code::UpgradePath);
    problems
}

/// By how much to raise the snapshot's revision so that it exceeds every revision that any client has seen.
///
/// The new revision is the time in microseconds. No etcd makes a million writes a second, so that is above the revisions of all
/// earlier restores, even where no member is left to ask. `seen` covers a clock that was wrong.
#[must_use]
pub(crate) fn bump(snapshot: i64, seen: Option<i64>, now_micros: i64) -> i64 {
    let highest = seen.unwrap_or_default().max(snapshot);
    let target = match now_micros > highest {
        true => now_micros,
        false => highest.saturating_add(MARGIN),
    };
    target.saturating_sub(snapshot)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "name: acme\nplan: single\nversion: \"1.34.3\"\nmasters: [{name: m1, address: 10.0.7.1}]\n\
                        dns: {zone: k8s.example.org}\nrouters: [{name: edge-1, addresses: [10.0.0.11]}]\n";

    fn refusals(kubernetes: &str, saved: &str) -> Vec<String> {
        let manifest = Manifest {
            format: 1,
            cluster: "acme".to_owned(),
            taken: String::new(),
            kubernetes: kubernetes.to_owned(),
            revision: 9,
            keys: 3,
            bytes: 0,
            sha256: String::new(),
        };
        let spec = ClusterSpec::parse(FILE, Path::new("/cluster.yaml")).unwrap();
        let problems = mismatches(&manifest, saved, &spec);
        problems.into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn a_backup_needs_its_own_release_or_the_next_and_its_own_networks() {
        for version in ["1.33.4", "1.34.1", "1.34.9"] {
            assert_eq!(refusals(version, FILE), [""; 0], "{version}");
        }
        for version in ["1.32.0", "1.35.0", "unknown"] {
            assert!(refusals(version, FILE)[0].contains("`version`"));
        }
        let other = format!("{FILE}networks: {{services: 172.20.0.0/16}}\n");
        assert!(refusals("1.34.3", &other)[0].contains("172.20.0.0/16"));
    }

    #[test]
    fn no_restore_lowers_the_revision() {
        const SECOND: i64 = 1_000_000;
        let now = 1_800_000_000 * SECOND;
        let first = 500 + bump(500, Some(900), now);
        let seen = first + 50_000;
        // The same backup and an older one, with a member to ask and without.
        for (snapshot, asked) in [(500, Some(seen)), (500, None), (20, None)] {
            assert!(snapshot + bump(snapshot, asked, now + 10 * SECOND) > seen);
        }
        // The clock has gone back.
        assert!(500 + bump(500, Some(seen), now - 3600 * SECOND) > seen);
        assert!(bump(seen, None, now - 3600 * SECOND) > 0);
    }
}
