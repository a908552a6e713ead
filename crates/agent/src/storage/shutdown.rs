//! Unmounts the volumes when the host shuts down.
//!
//! systemd does not know that a volume's loop device reads from a container. It would unmount both at once, and the container would
//! be busy. It stops services before it unmounts local file systems, so the controller's unit runs this when it has stopped.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::container::Container;
use super::mounts::Mounts;
use super::volume::mount_point;
use super::{disk, pause, system};
use crate::host::run::SYSTEM_PATH;

/// Kubernetes' default for `terminationGracePeriodSeconds`.
const GRACE: Duration = Duration::from_secs(30);

/// Does nothing if only the controller stops, because pods keep their volumes then.
pub(crate) fn run() -> Result<()> {
    let mounts = Mounts::read()?;
    match mounts.has_volumes() && is_shutting_down()? {
        true => unmount_volumes(),
        false => Ok(()),
    }
}

/// Stops kubelet and the pods with volumes, and unmounts those. Does nothing on a host that has none.
pub(super) fn unmount_volumes() -> Result<()> {
    let mounts = Mounts::read()?;
    if !mounts.has_volumes() {
        return Ok(());
    }
    // A process that writes to a frozen file system cannot exit.
    for volume in mounts.images.keys() {
        disk::thaw(volume);
    }
    let mut result = pause::stop_pods_within(GRACE);
    for volume in mounts.images.keys() {
        // kubelet has stopped, and has left the pods' bind mounts.
        let unmounted = system::run(&["umount", "--all-targets", &mount_point(volume)]);
        result = result.and(unmounted.and_then(|_| disk::unmount(volume)));
    }
    for stem in &mounts.containers {
        result = result.and(Container::at(stem).close());
    }
    result
}

fn is_shutting_down() -> Result<bool> {
    // Its exit status is the same for every state but `running`.
    let state = Command::new("systemctl")
        .arg("is-system-running")
        .env("PATH", SYSTEM_PATH)
        .output()
        .context("cannot run systemctl")?;
    Ok(state.stdout.trim_ascii() == b"stopping")
}
