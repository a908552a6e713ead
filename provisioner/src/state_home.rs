//! What the provisioner notes on the operator's machine. No secret is in it.

use std::path::PathBuf;

use crate::identity::Identity;

/// Its folder: below `XDG_STATE_HOME`, or `~/.local/state`.
fn folder() -> PathBuf {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_else(|| "/root".into()));
    let state = state
        .filter(|path| path.is_absolute())
        .unwrap_or_else(|| home().join(".local/state"));
    state.join("gatehouse")
}

/// The journal of a cluster's last run.
pub(crate) fn journal(cluster: &str) -> PathBuf {
    folder().join(format!("{cluster}.journal"))
}

/// The [`inventory`](crate::inventory) of a cluster.
pub(crate) fn inventory(cluster: &Identity) -> PathBuf {
    folder().join(format!("{}.{}.hosts.json", cluster.name, cluster.id))
}

/// The folder of [`Checked`](crate::bundle::Checked).
pub(crate) fn checked() -> PathBuf {
    folder().join("checked")
}
