//! Processes by their control group: containers outlive the runtime that has started them.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::super::unit;

/// How long the kernel may need until killed processes are gone.
const PATIENCE: Duration = Duration::from_secs(30);

/// A unit's control group while it runs: `/system.slice/containerd.service`.
pub(super) fn group_of(unit: &str) -> Option<String> {
    let group = unit::systemctl(&["show", "--property=ControlGroup", "--value", unit]).ok()?;
    // Never the root, in which everybody is.
    let group = group.trim().to_owned();
    (group.len() > 1).then_some(group)
}

/// Kills all processes whose control group is one of these, and waits for their end.
pub(super) fn end(is_own: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let begun = Instant::now();
    let mut names = Vec::new();
    loop {
        let left = members(&is_own);
        if left.is_empty() {
            return Ok(names);
        }
        if begun.elapsed() > PATIENCE {
            bail!("these processes do not exit: {left:?}");
        }
        for pid in left {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            if kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
                let name = format!("process {} ({pid})", name.trim());
                if !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Removes control groups whose names begin like this. Empty ones do no harm, so that a failure is none.
pub(super) fn remove_groups(prefix: &str) {
    let mut folders = vec![PathBuf::from("/sys/fs/cgroup")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            // Links are hierarchies by another name.
            if !entry.file_type().is_ok_and(|it| it.is_dir()) {
                continue;
            }
            let is_own = entry
                .file_name()
                .as_encoded_bytes()
                .starts_with(prefix.as_bytes());
            if is_own {
                remove_group(&entry.path());
            } else {
                folders.push(entry.path());
            }
        }
    }
}

/// Its files belong to it; only the groups inside have to go first.
fn remove_group(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            remove_group(&entry.path());
        }
    }
    let _ = fs::remove_dir(group);
}

fn members(is_own: &impl Fn(&str) -> bool) -> Vec<i32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = processes.filter_map(|it| it.file_name().to_str()?.parse::<i32>().ok());
    processes
        .filter(|pid| {
            let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            // `4:memory:/kubepods/burstable/pod1`, one for each hierarchy.
            let mut groups = groups.lines().filter_map(|it| it.splitn(3, ':').nth(2));
            groups.any(is_own) && !is_zombie(*pid)
        })
        .collect()
}

/// Ended, and waits for a parent to ask how.
fn is_zombie(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(") ").map(|it| it.1);
    state.is_some_and(|it| it.starts_with('Z'))
}
