//! Stops writes to volumes.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};

use super::mounts::{self, Mounts};
use super::volume::mount_point;
use crate::host::run::{self, SYSTEM_PATH};

/// How long pods get to shut down, and then to die.
const GRACE: Duration = Duration::from_secs(10);

/// A pause of one volume. A shell of its own ends it when its input closes or its time is up, even if this process is killed.
pub(super) struct Pause {
    shell: Child,
    deadline: Instant,
    limit: Duration,
}

impl Pause {
    /// Freezes a mounted image.
    pub(super) fn file_system(volume: &str, limit: Duration) -> Result<Self> {
        const SCRIPT: &str =
            r#"fsfreeze --freeze "$1" || exit; echo; timeout "$0" cat; fsfreeze --unfreeze "$1""#;
        Self::start(SCRIPT, &mount_point(volume), limit).context("cannot freeze the file system")
    }

    /// Suspends the pods that use a static volume, which shares the host's file system.
    pub(super) fn pods(volume: &str, limit: Duration) -> Result<Self> {
        let mut pause = Self::start(
            r#"echo; kill -CONT $(timeout "$0" cat) 2>/dev/null"#,
            "",
            limit,
        )?;
        let pods = Mounts::read()?.pods.remove(volume).unwrap_or_default();
        let mut suspended = BTreeSet::new();
        loop {
            let new = &mounts::processes(&pods)? - &suspended;
            if new.is_empty() {
                return Ok(pause);
            }
            for pid in new {
                writeln!(pause.shell.stdin.as_mut().expect("it is piped"), "{pid}")?;
                // It may have exited.
                let _ = kill(pid, Signal::SIGSTOP);
                suspended.insert(pid);
            }
        }
    }

    fn start(script: &str, argument: &str, limit: Duration) -> Result<Self> {
        let deadline = Instant::now() + limit;
        let shell = Command::new("sh")
            .args([
                "-c",
                &format!("trap : HUP INT TERM PIPE; {script}"),
                &limit.as_secs().to_string(),
                argument,
            ])
            .env("PATH", SYSTEM_PATH)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut pause = Self {
            shell,
            deadline,
            limit,
        };
        ensure!(
            pause
                .shell
                .stdout
                .as_mut()
                .expect("it is piped")
                .read(&mut [0])?
                == 1,
            "the command failed"
        );
        Ok(pause)
    }

    /// Fails if writes may have resumed before.
    pub(super) fn end(mut self) -> Result<()> {
        ensure!(
            Instant::now() < self.deadline && self.shell.try_wait()?.is_none(),
            "the volume could not be copied within {} s, so its pods were resumed: free some space on the worker, or use a faster disk",
            self.limit.as_secs()
        );
        Ok(())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.shell.wait();
    }
}

/// Stops kubelet, and then all pods that use a local volume.
pub(super) fn stop_pods() -> Result<()> {
    stop_pods_within(GRACE)
}

/// The same, if the pods get this long to shut down.
pub(super) fn stop_pods_within(grace: Duration) -> Result<()> {
    run::system(&["systemctl", "stop", "kubelet.service"], 120).map_err(anyhow::Error::msg)?;
    let pods = Mounts::read()?.pods.into_values().flatten().collect();
    for (signal, timeout) in [(Signal::SIGTERM, grace), (Signal::SIGKILL, GRACE)] {
        for pid in mounts::processes(&pods)? {
            let _ = kill(pid, signal);
        }
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if mounts::processes(&pods)?.is_empty() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
    anyhow::bail!("the pods with volumes do not stop: check the worker's disks")
}

/// Starts kubelet, which starts the pods.
pub(super) fn start_pods() -> Result<()> {
    super::system::run(&["systemctl", "start", "--no-block", "kubelet.service"]).map(drop)
}
