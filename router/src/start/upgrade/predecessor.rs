//! The old process's side of an upgrade. It blocks, so it runs on a thread of its own.

use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use daemon::notify::try_notify;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::super::listeners::Listeners;
use super::super::registry_api::RegistryApi;
use super::channel::{Channel, Message};
use super::draining::Draining;
use super::reload::StartFiles;
use super::usage::Outgoing;
use super::{Upgraded, command, served_files};
use crate::control::Control;
use crate::observe::access_log::recent;

/// How long the new process may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new process that failed may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a wait checks its deadline and whether the upgrade was cancelled.
const POLL: Duration = Duration::from_millis(50);

/// What an upgrade hands over.
#[derive(Clone)]
pub(in crate::start) struct Upgrader {
    pub(in crate::start) control: Arc<Control>,
    pub(in crate::start) listeners: Arc<Listeners>,
    pub(in crate::start) registry: Option<Arc<RegistryApi>>,
    pub(in crate::start) start_files: StartFiles,
    pub(in crate::start) draining: Draining,
}

/// What the new process says of itself.
struct Greeting {
    pid: u32,
    version: String,
    takes_recent_requests: bool,
}

/// One attempt.
struct Attempt<'a> {
    channel: Channel,
    launcher: Child,
    /// Known from its first message on.
    successor: Option<Pid>,
    /// Whether the successor has reported a failure, and so exits by itself.
    exiting: bool,
    deadline: Instant,
    cancelled: &'a AtomicBool,
}

impl Upgrader {
    /// Starts the new binary and hands over to it. After an error this process serves as before.
    pub(in crate::start) fn upgrade(&self, cancelled: &AtomicBool) -> anyhow::Result<Upgraded> {
        let is_set = |name| std::env::var_os(name).is_some();
        let exec_pid = std::env::var("SYSTEMD_EXEC_PID").ok();
        let exec_pid = exec_pid.and_then(|it| it.parse().ok());
        if let Some(reason) = obstacle(std::process::id(), exec_pid, is_set("NOTIFY_SOCKET")) {
            bail!(reason);
        }
        let mut attempt = Attempt::start(cancelled)?;
        let result = self.hand_over(&mut attempt);
        if result.is_err() {
            attempt.abandon();
            if let Err(error) = self.listeners.udp.reclaim() {
                tracing::error!(%error, "cannot receive new HTTP/3 connections again: restart the router");
            }
            if let Some(registry) = &self.registry {
                registry.resume();
            }
        }
        result
    }

    fn hand_over(&self, attempt: &mut Attempt<'_>) -> anyhow::Result<Upgraded> {
        let Greeting {
            pid,
            version,
            takes_recent_requests,
        } = attempt.greet()?;
        let udp = self.listeners.udp.hand_over()?;
        let (udp, udp_owners): (Vec<_>, _) = udp.into_iter().unzip();
        let (draining, surplus) = self.draining.with_this_process();
        let offer = Message::Offer {
            served: served_files(&self.control),
            draining,
            udp_owners,
            has_recent_requests: takes_recent_requests,
        };
        let channel = &mut attempt.channel;
        channel
            .send_sockets(&self.listeners.all()?)
            .and_then(|()| channel.send(&offer))
            .and_then(|()| {
                if udp.is_empty() {
                    Ok(())
                } else {
                    channel.send_sockets(&udp)
                }
            })
            .context("cannot pass the listeners to the new process")?;
        let mut recent_requests = None;
        if takes_recent_requests {
            let (ours, theirs) = UnixStream::pair()?;
            channel.send_sockets(&[theirs])?;
            recent_requests = Some(ours);
        }
        attempt.expect(&Message::Prepared)?;
        if let Some(registry) = &self.registry {
            registry.release()?;
        }
        let (outgoing, usage) = Outgoing::list(&self.control.published().load_full());
        // If it has exited, the next read says so.
        let _ = attempt.channel.send(&Message::Released { usage });
        attempt.expect(&Message::Ready)?;
        try_notify(&format!("MAINPID={pid}\nSTATUS="))
            .context("cannot notify the service manager of the new main process")?;
        // It is the main process now, whether or not it reads this.
        let _ = attempt.channel.send(&Message::Done);
        outgoing.report(&attempt.channel);
        if let Some(Err(error)) = recent_requests.map(recent::hand_over) {
            tracing::warn!(%error, "cannot pass the tenants' recent requests to the new process");
        }
        surplus.stop();
        Ok(Upgraded { pid, version })
    }
}

/// Why the exit of this process would also end its successor.
fn obstacle(pid: u32, systemd_exec_pid: Option<u32>, can_notify: bool) -> Option<&'static str> {
    if pid == 1 {
        Some(
            "the router is process 1 and its exit would stop the container: replace the container instead",
        )
    } else if systemd_exec_pid == Some(pid) && !can_notify {
        Some(
            "systemd would stop the service when this process exits: set Type=notify in the unit and restart it",
        )
    } else {
        None
    }
}

impl<'a> Attempt<'a> {
    fn start(cancelled: &'a AtomicBool) -> anyhow::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let channel = Channel::new(ours, POLL)?;
        let mut command = command("launcher");
        // WATCHDOG_PID names this process, and would turn off the successor's watchdog.
        command
            .stdin(OwnedFd::from(theirs))
            .env_remove("WATCHDOG_PID");
        let launcher = command
            .spawn()
            .with_context(|| format!("cannot run {}", command.get_program().display()))?;
        Ok(Self {
            channel,
            launcher,
            successor: None,
            exiting: false,
            deadline: Instant::now() + START_TIMEOUT,
            cancelled,
        })
    }

    fn greet(&mut self) -> anyhow::Result<Greeting> {
        let Message::Hello {
            pid,
            version,
            takes_recent_requests,
            ..
        } = self.receive()?
        else {
            bail!("the new process did not start with a greeting");
        };
        // 0 and negative values would address process groups.
        let successor = i32::try_from(pid).ok().filter(|pid| *pid > 1);
        let successor = successor.context("the new process sent an invalid process ID")?;
        self.successor = Some(Pid::from_raw(successor));
        // systemd only notices the exit of a main process that is its own child.
        self.end_launcher();
        Ok(Greeting {
            pid,
            version,
            takes_recent_requests,
        })
    }

    fn expect(&mut self, expected: &Message) -> anyhow::Result<()> {
        match self.receive()? {
            message if message == *expected => Ok(()),
            other => bail!("the new process sent {other:?} instead of {expected:?}"),
        }
    }

    fn receive(&mut self) -> anyhow::Result<Message> {
        loop {
            match self.channel.receive() {
                Ok(Message::Failed { reason }) => {
                    self.exiting = true;
                    bail!("the new process failed to start: {reason}");
                }
                Ok(message) => return Ok(message),
                Err(error) if has_exited(error.kind()) => return Err(self.exited()),
                Err(error) if error.kind() != ErrorKind::WouldBlock => {
                    return Err(error).context("cannot read from the new process");
                }
                Err(_) if self.cancelled.load(Relaxed) => bail!("the router is stopping"),
                Err(_) if Instant::now() >= self.deadline => {
                    let seconds = START_TIMEOUT.as_secs();
                    bail!("the new process was not ready within {seconds} s");
                }
                Err(_) => {}
            }
        }
    }

    fn exited(&mut self) -> anyhow::Error {
        // Its process ID may belong to another process from now on.
        self.successor = None;
        let status = self.end_launcher().filter(|it| !it.success());
        let status = status.map(|it| format!(" ({it})")).unwrap_or_default();
        anyhow!("the new process exited before it was ready{status}: see the router's log")
    }

    /// Waits for the launcher to exit, and kills it if it does not.
    fn end_launcher(&mut self) -> Option<std::process::ExitStatus> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while matches!(self.launcher.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(2));
        }
        let _ = self.launcher.kill();
        self.launcher.wait().ok()
    }

    /// Ends the new process, so that it holds neither the sockets nor the store.
    fn abandon(mut self) {
        let _ = self.launcher.kill();
        let _ = self.launcher.wait();
        let Some(successor) = self.successor else {
            return;
        };
        // One that exits by itself gets time to write its log.
        if !(self.exiting && self.wait_for_exit()) {
            let _ = kill(successor, Signal::SIGKILL);
            self.wait_for_exit();
        }
    }

    fn wait_for_exit(&mut self) -> bool {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while Instant::now() < deadline {
            if (self.channel.receive()).is_err_and(|error| has_exited(error.kind())) {
                return true;
            }
        }
        false
    }
}

/// A peer that exits with unread data resets the connection.
fn has_exited(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use super::obstacle;

    #[test]
    fn no_upgrade_starts_where_the_old_exit_would_end_the_new_process() {
        assert!(obstacle(1, None, false).unwrap().contains("container"));
        assert!(obstacle(7, Some(7), false).unwrap().contains("Type=notify"));
        assert_eq!(obstacle(7, Some(7), true), None);
        // Started from a shell, which inherited the variable from its own service.
        assert_eq!(obstacle(7, Some(3), false), None);
    }
}
