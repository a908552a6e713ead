//! Replaces the running binary without closing a listener.
//!
//! ```text
//! old process (`predecessor`)                       new process (`successor`)
//!   starts the binary at its own path  ---------->    forks, so that init or systemd is its parent
//!                                      <-- Hello
//!   listening sockets, Offer           ---------->    loads the configuration, binds new addresses
//!                                      <-- Prepared
//!   embedded store: stops API, closes it
//!                             Released ---------->    opens the store, starts API and workers
//!                                      <-- Ready
//!   tells systemd the new main PID
//!                                 Done ---------->    is the main process
//!   recent requests, on their own socket ------->    keeps them for the tenants
//!   stops accepting, drains
//!                             InFlight ---------->    counts those requests against the limits
//! ```
//!
//! The old process accepts clients until `Ready`. After any failure before that, it ends the new process, opens the
//! store again and keeps serving. `requests` is how an operator starts an upgrade.

mod channel;
mod draining;
mod predecessor;
mod reload;
mod requests;
mod successor;
mod usage;

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

pub(super) use predecessor::Upgrader;
pub(super) use reload::{StartFiles, try_reload};
pub(super) use requests::Requests;
pub use requests::{
    RequestError, Upgraded, request_reload_or_upgrade, request_renewal, request_upgrade,
};
pub use successor::launch_successor;
pub(super) use successor::{Predecessor, wait_for_routes};

use crate::control::Control;
use crate::route::Origin;

/// The hidden option of `router run` that marks a process started by an upgrade.
const STAGE_OPTION: &str = "--upgrade-stage=";

/// Which of the two processes that an upgrade starts this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum UpgradeStage {
    /// Starts the successor and exits.
    Launcher,
    /// The new router.
    Successor,
}

/// This process's command line, for the given stage. The program is `argv[0]` and not `/proc/self/exe`, which stays
/// the old file after the binary or a symbolic link to it is replaced.
fn command(stage: &str) -> std::process::Command {
    let mut arguments = std::env::args_os();
    let mut command = std::process::Command::new(arguments.next().unwrap_or_default());
    let is_stage = |it: &std::ffi::OsString| it.to_string_lossy().starts_with(STAGE_OPTION);
    command.args(arguments.filter(|it| !is_stage(it)));
    command.arg(format!("{STAGE_OPTION}{stage}"));
    command
}

/// The route files and certificate chains that something active comes from.
fn served_files(control: &Control) -> BTreeSet<String> {
    let snapshot = control.published().load_full();
    let routes = snapshot.routes.iter().filter_map(|it| match &it.origin {
        Origin::File { file, .. } => Some(&**file),
        Origin::Registry => None,
    });
    let certificates = snapshot.certificates.iter().map(|it| it.file());
    let files: HashSet<&Path> = routes.chain(certificates).collect();
    files.iter().map(|it| it.display().to_string()).collect()
}
