//! Bounds the number of old processes that drain after upgrades.

use nix::sys::signal::{Signal::SIGTERM, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::super::process::Process;

/// Each keeps its own copy of the routes, and its own buffers.
const MAX_PROCESSES: usize = 8;

/// The old processes, oldest first. Each upgrade passes the list on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::start) struct Draining(Vec<Process>);

impl Draining {
    /// Adds this process. Returns those that keep draining, and those that must stop to make room.
    pub(super) fn with_this_process(&self) -> (Self, Self) {
        let mut all = Vec::from_iter(self.running());
        all.extend(Process::find(std::process::id()));
        let kept = all.split_off(all.len().saturating_sub(MAX_PROCESSES));
        (Self(kept), Self(all))
    }

    pub(super) fn stop(&self) {
        for Process { pid, .. } in self.running() {
            tracing::warn!(
                pid,
                "too many old processes are draining: stopping the oldest"
            );
            let _ = kill(Pid::from_raw(pid.cast_signed()), SIGTERM);
        }
    }

    fn running(&self) -> impl Iterator<Item = Process> {
        self.0.iter().copied().filter(|it| it.is_running())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_process_id_is_not_taken_for_an_old_router() {
        let own = Process::find(std::process::id()).unwrap();
        let earlier = Process {
            started: own.started - 1,
            ..own
        };
        assert!(Draining(vec![earlier, own]).running().eq([own]));
    }
}
