//! A router whose binary can be replaced, and the processes that succeed it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::Edge;
use super::router::{Router, tool};
use crate::hosts::namespace::Namespace;
use crate::program::binary;
use crate::wait;

/// A router that was started through a symbolic link. Its successors are killed when this is dropped.
#[derive(Debug)]
pub struct Upgradable {
    /// The first process. Its log and its admin address are also those of its successors.
    pub first: Router,
    binary: PathBuf,
    namespace: Option<Namespace>,
    successors: Vec<u32>,
}

/// Whether a process exists and is not a zombie.
#[must_use]
pub fn is_running(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|it| !it.contains("State:\tZ"))
}

impl Upgradable {
    /// Writes `router.yaml` and starts a router.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(edge: &Edge) -> Result<Self> {
        let link = edge.folder().join("router");
        std::os::unix::fs::symlink(binary("router")?, &link)?;
        let mut command = Command::new(&link);
        command.args(Router::command(&edge.configuration())?.get_args());
        Ok(Self {
            first: edge.start_command(command)?,
            binary: link,
            namespace: edge.namespace.clone(),
            successors: Vec::new(),
        })
    }

    /// The path that an upgrade runs.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Puts the real router at [`Self::binary`].
    ///
    /// # Errors
    /// If the link cannot be replaced.
    pub fn install(&self) -> Result<()> {
        std::fs::remove_file(&self.binary)?;
        Ok(std::os::unix::fs::symlink(binary("router")?, &self.binary)?)
    }

    /// The process that accepts connections.
    #[must_use]
    pub fn pid(&self) -> u32 {
        let newest = self.successors.last().copied();
        newest.unwrap_or(self.first.process.pid())
    }

    /// Sends a signal to [`Self::pid`].
    pub fn signal(&self, signal: Signal) {
        let _ = kill(Pid::from_raw(self.pid().cast_signed()), signal);
    }

    /// Runs `router upgrade`.
    ///
    /// # Errors
    /// With the command's message, if it fails.
    pub fn upgrade(&mut self) -> Result<()> {
        let output = tool(&["upgrade", "--pid", &self.pid().to_string()])?
            .namespace(self.namespace.as_ref())
            .run()?;
        ensure!(output.status.success(), "{}", output.stderr);
        let pid = output.stdout.split(' ').nth(2).context("no process ID")?;
        self.successors.push(pid.parse()?);
        Ok(())
    }

    /// Reads the successor from the log, after the first process was upgraded in another way.
    ///
    /// # Errors
    /// If no upgrade is logged.
    pub fn adopt(&mut self) -> Result<()> {
        let line: Value = serde_json::from_str(&self.first.wait_for_log(&["\"upgraded\""])?)?;
        let pid = line["pid"].as_u64().context("no process ID")?;
        self.successors.push(pid.try_into()?);
        Ok(())
    }
}

impl Drop for Upgradable {
    fn drop(&mut self) {
        for &pid in &self.successors {
            // They are not our children, so an ID may have been reused.
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if command.starts_with(self.binary.as_os_str().as_encoded_bytes()) {
                let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
            }
            let _ = wait::until_true("a successor to exit", || !is_running(pid));
        }
    }
}
