//! The socket's protocol, which is private: one JSON request, ended by a shutdown, then one JSON `Result`.

use std::fs::File;
use std::io;
use std::num::NonZeroU16;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use config::broker::{Release, Template};
use serde::{Deserialize, Serialize};

use crate::decisions::commands::Command;
use crate::model::record::Subject;

/// The socket, in the state directory.
pub(super) const SOCKET_FILE: &str = "broker.sock";
/// The longest that the broker takes for a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// `cluster` is a name or an instance ID.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Request {
    Fleet,
    Cluster { cluster: String },
    Target { cluster: String },
    Credentials { cluster: String },
    Command { cluster: String, command: Command },
    SetPaused(bool),
    Roll(RolloutOptions),
    Cancel(Subject),
    BackUpStore,
    ResolveStore,
}

/// A rollout that the operator asks for.
#[derive(Serialize, Deserialize)]
pub struct RolloutOptions {
    /// What it changes.
    pub subject: Subject,
    /// How many clusters it changes at a time, after the first.
    pub parallel: NonZeroU16,
    /// The clusters to leave out.
    pub skip: Vec<String>,
    /// The last release of the plans file on disk, which the broker may not have read yet.
    pub release: Release,
    /// The shared settings of that file.
    pub shared: Template,
    /// Only report what it would do.
    pub is_dry_run: bool,
}

/// Calls `action` with a path to the socket that fits a socket address, which holds 107 bytes.
pub(super) fn with_address<T>(
    state: &Path,
    action: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let path = state.join(SOCKET_FILE);
    if SocketAddr::from_pathname(&path).is_ok() {
        return action(&path);
    }
    let directory = File::open(state)?;
    action(format!("/proc/self/fd/{}/{SOCKET_FILE}", directory.as_raw_fd()).as_ref())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn the_state_directory_may_have_a_long_path() {
        let root = tempfile::tempdir().unwrap();
        let state = root.path().join("x".repeat(200));
        std::fs::create_dir(&state).unwrap();
        let _listener = with_address(&state, |it| UnixListener::bind(it)).unwrap();
        assert!(state.join(SOCKET_FILE).exists());
        with_address(&state, |it| UnixStream::connect(it)).unwrap();
    }
}
