//! Runs a command in a process group of its own, so that whatever it starts can be killed with it.
//!
//! The caller sets up standard input and output. The [`Command`] is dropped once it has started, which closes this process's
//! copies of the command's pipe ends.

use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use tokio::sync::oneshot;

/// How often the timeout and the caller's condition are checked. An exit is noticed at once.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// By itself.
    Exited(ExitStatus),
    /// Its group was killed at the timeout.
    TimedOut,
    /// Its group was killed at the caller's request.
    Stopped,
}

/// What happens to the background processes of a command that exits by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Background {
    /// They are killed, unless they have left the group.
    Kill,
    /// They keep running.
    Keep,
}

/// A command for a program that gets only the CPU time that the other processes of its cgroup leave unused.
///
/// The policy is set after an exec. A child that waited for the CPU before that would keep this process's files open, and so keep a
/// program that has just been written from running.
#[must_use]
pub fn idle_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("chrt");
    command.args(["-i", "0"]).arg(program);
    command
}

/// Runs `command` until it exits, `timeout` passes, or `stop` returns true.
///
/// # Errors
/// The command cannot be started, or cannot be killed.
pub fn run(
    command: Command,
    background: Background,
    timeout: Duration,
    mut stop: impl FnMut() -> bool,
) -> io::Result<Outcome> {
    let (started, (sender, exit)) = (Instant::now(), mpsc::channel());
    let group = Group::spawn(command, background, move |it| drop(sender.send(it)))?;
    let outcome = loop {
        match exit.recv_timeout(POLL_INTERVAL) {
            Ok(status) => return status.map(Outcome::Exited),
            Err(_) if started.elapsed() >= timeout => break Outcome::TimedOut,
            Err(_) if stop() => break Outcome::Stopped,
            Err(_) => {}
        }
    };
    group.kill()?;
    exit.recv().map_err(io::Error::other)?.map(|_| outcome)
}

/// Runs `command` until it exits. Dropping the future kills its group at once.
///
/// # Errors
/// The command cannot be started.
pub async fn run_async(command: Command, background: Background) -> io::Result<ExitStatus> {
    let (sender, exit) = oneshot::channel();
    let _group = Group::spawn(command, background, move |it| drop(sender.send(it)))?;
    exit.await.map_err(io::Error::other)?
}

/// A process group's ID. It is cleared before the leader is reaped, because another process can get it afterwards.
struct Group(Arc<Mutex<Option<Pid>>>);

impl Group {
    fn spawn(
        mut command: Command,
        background: Background,
        on_exit: impl FnOnce(io::Result<ExitStatus>) + Send + 'static,
    ) -> io::Result<Self> {
        // Only this process may tell systemd that it is ready.
        command.env_remove("NOTIFY_SOCKET").process_group(0);
        let mut child = command.spawn()?;
        let leader = Pid::from_raw(child.id().cast_signed());
        let id = Arc::new(Mutex::new(Some(leader)));
        let group = Self(Arc::clone(&id));
        thread::Builder::new().spawn(move || {
            let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            while waitid(Id::Pid(leader), flags) == Err(Errno::EINTR) {}
            if background == Background::Keep {
                *group.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
            }
            drop(group);
            on_exit(child.wait());
        })?;
        Ok(Self(id))
    }

    fn kill(&self) -> nix::Result<()> {
        // The lock keeps the leader from being reaped until the signal is sent.
        let mut id = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        id.take().map_or(Ok(()), |it| killpg(it, Signal::SIGKILL))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::debug!(%error, "cannot kill a command's process group");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_background_process_survives_only_a_normal_exit_and_only_if_it_is_kept() {
        let (exited, minute) = (
            Outcome::Exited(ExitStatus::default()),
            Duration::from_secs(60),
        );
        for (end, background, timeout, outcome, echoed) in [
            ("exit", Background::Keep, minute, exited, "alive"),
            ("exit", Background::Kill, minute, exited, ""),
            (
                "wait",
                Background::Keep,
                Duration::ZERO,
                Outcome::TimedOut,
                "",
            ),
            ("wait", Background::Keep, minute, Outcome::Stopped, ""),
        ] {
            let ((stdin, mut input), (output, stdout)) = (io::pipe().unwrap(), io::pipe().unwrap());
            let script = format!("printf %s $NOTIFY_SOCKET; exec 3<&0; cat <&3 & {end}");
            let mut command = Command::new("sh");
            command.args(["-c", &script]).env("NOTIFY_SOCKET", "leaked");
            command.stdin(stdin).stdout(stdout);
            let result = run(command, background, timeout, || outcome == Outcome::Stopped);
            assert_eq!(result.unwrap(), outcome);
            // This fails if `cat` is gone.
            let _ = input.write_all(b"alive");
            drop(input);
            assert_eq!(io::read_to_string(output).unwrap(), echoed, "{outcome:?}");
        }
    }
}
