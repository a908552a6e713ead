//! Takes the machine's own delays out of latency measurements.
//!
//! On a virtual machine, waking an idle core can take milliseconds, and so can waiting for another
//! thread's time slice. Either would hide the differences between contenders.

use std::path::Path;

use anyhow::Result;

use crate::process::{self, Cores, Process};

/// While this lives, both cores stay awake and the measured processes have real-time priority.
pub(crate) struct Quiet {
    pids: Vec<u32>,
    _busy_loops: [Process; 2],
}

impl Quiet {
    /// Covers `pids`, this process, and the processes that it starts meanwhile. Needs root.
    pub(crate) fn begin(mut pids: Vec<u32>, cores: Cores, home: &Path) -> Result<Self> {
        let mut command = process::command("chrt");
        command.args(["--idle", "0", "sh", "-c", "while :; do :; done"]);
        let start = |core| Process::start("busy loop", &command, core, home);
        pids.push(std::process::id());
        let quiet = Quiet {
            pids,
            _busy_loops: [start(cores.rig)?, start(cores.contender)?],
        };
        for pid in &quiet.pids {
            process::schedule(&["--all-tasks", "--fifo", "--pid", "1"], *pid)?;
        }
        Ok(quiet)
    }
}

impl Drop for Quiet {
    fn drop(&mut self) {
        for pid in &self.pids {
            // Fails only for a process that has exited.
            let _ = process::schedule(&["--all-tasks", "--other", "--pid", "0"], *pid);
        }
    }
}
