//! Identifies a process, also after its ID was reused.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// In clock ticks since boot. It tells the process from a later one with the same ID.
    pub(super) started: u64,
}

impl Process {
    /// `None` if it has exited. See proc_pid_stat(5), fields 3 and 22.
    pub(super) fn find(pid: u32) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let is_zombie = fields.next()? == "Z";
        let started = fields.nth(18)?.parse().ok()?;
        (!is_zombie).then_some(Self { pid, started })
    }

    pub(super) fn is_running(self) -> bool {
        Self::find(self.pid) == Some(self)
    }
}
