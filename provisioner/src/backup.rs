//! Backups of a cluster: what etcd holds, the keys without which nobody reads it, and `cluster.yaml`.
//!
//! ```text
//! take: a master's etcd --snapshot, piece by piece--> archive (tar) --age--> destination: a file, or another program
//! volumes: each worker --a snapshot of each volume--> restic on this machine; the archive lists the snapshots
//! trial: archive --> a temporary etcd in a sandbox        restore: archive --> every master
//! ```
//!
//! Nothing of it lies unencrypted on the operator's machine, but for the moments of a [`trial`].

pub(crate) mod archive;
pub(crate) mod copy;
pub(crate) mod destination;
pub(crate) mod kept;
pub(crate) mod key_files;
pub(crate) mod restic;
pub(crate) mod secrets;
pub(crate) mod store;
pub(crate) mod take;
pub(crate) mod trial;

use agent::layout;
use anyhow::{Context as _, Result};

use crate::host::site::Site;

/// Arguments of etcdctl that ask for the number of all keys; [`counted`] reads the answer.
/// etcd 3.4 has no `--count-only`, and counts those beyond the limit as well.
const COUNT: [&str; 7] = [
    "get",
    "",
    "--from-key",
    "--keys-only",
    "--limit=1",
    "-w",
    "fields",
];

/// etcdctl tells it in this form only.
fn counted(fields: &str) -> Result<u64> {
    let count = fields.lines().find_map(|it| it.strip_prefix("\"Count\" :"));
    let count = count.and_then(|it| it.trim().parse().ok());
    count.with_context(|| format!("etcdctl did not report the number of keys: {fields}"))
}

/// The path of the binary that inspects and restores snapshots on a master. Only etcd 3.6 and newer come with `etcdutl` there.
fn snapshot_tool(site: &Site<'_>, master: &str) -> Result<String> {
    let etcdutl = layout::program("etcdutl");
    let test = ["test", "-x", &etcdutl].map(str::to_owned);
    Ok(match site.try_run(master, test.into(), "", 10)?.status {
        Some(0) => etcdutl,
        _ => layout::program("etcdctl"),
    })
}
