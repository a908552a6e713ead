//! Free space, measured on the file systems that the plan writes to.

use std::collections::BTreeMap;

use agent::layout;

use super::Host;
use crate::model::plan::Action;

const GIB: u64 = 1 << 30;

/// A component, its data directory, and the room that it needs to begin with. etcd's log and database grow to that soon,
/// and kubelet evicts pods when less than 1 GiB is free on its own or the runtime's file system.
const DATA: [(&str, &str, u64); 4] = [
    ("etcd", "/var/lib/etcd", 2 * GIB),
    ("containerd", "/var/lib/containerd", GIB),
    ("docker", "/var/lib/docker", GIB),
    ("kubelet", "/var/lib/kubelet", GIB),
];

/// A running component with less than this is close to failing.
const LOW_BYTES: u64 = 2 * GIB;

/// What uses one file system.
#[derive(Default)]
struct Use<'a> {
    paths: Vec<&'a str>,
    needed_bytes: u64,
    free_bytes: u64,
}

pub(super) fn check(
    host: &Host<'_>,
    item_bytes: &dyn Fn(&str) -> u64,
    wrong: &mut impl FnMut(bool, String),
) {
    let sent = host.steps.iter().flat_map(|step| match &step.action {
        Action::Send(items) => items.as_slice(),
        _ => &[],
    });
    let (mut all, mut images) = (0, 0);
    for item in sent {
        all += item_bytes(item);
        images += item_bytes(item) * u64::from(item.starts_with("images/"));
    }
    let mut needs = Vec::from_iter((all > 0).then_some((layout::STORE, all)));
    for (name, path, bytes) in DATA.into_iter().filter(|it| host.has(it.0)) {
        // A runtime keeps each image twice: as it came, and unpacked.
        let copies = if matches!(name, "containerd" | "docker") {
            2
        } else {
            0
        };
        needs.push((
            path,
            bytes * u64::from(host.installs(name)) + copies * images,
        ));
    }
    let mut uses: BTreeMap<u64, Use<'_>> = BTreeMap::new();
    for (path, bytes) in needs {
        if let Some(place) = host.seen.facts.setup.places.get(path) {
            let found = uses.entry(place.file_system).or_default();
            found.paths.push(path);
            found.needed_bytes += bytes;
            found.free_bytes = place.free_bytes;
        }
    }
    for found in uses.into_values() {
        let (free, paths) = (found.free_bytes >> 20, found.paths.join(", "));
        let what = format!("only {free} MiB are free for {paths}");
        if found.free_bytes < found.needed_bytes {
            let needed = found.needed_bytes.div_ceil(1 << 20);
            wrong(
                true,
                format!(
                    "{what}, and this plan needs {needed}: free some space, or enlarge the disk"
                ),
            );
        } else if found.free_bytes < LOW_BYTES && found.paths != [layout::STORE] {
            wrong(
                false,
                format!("{what}: free some space, or enlarge the disk"),
            );
        }
    }
}
