//! A child process that carries bulk data. It is killed if it is too slow, cancelled or dropped.

use std::io::{self, Read, Write};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use super::{CANCEL_INTERVAL, held, lines, ssh};
use crate::host::cancel::CancelToken;
use crate::model::untrusted;

/// Covers a worker's local copy of a volume.
const BASE_SECONDS: u64 = 900;
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;
const PIPE_BYTES: i32 = 1 << 20;

/// Writes go to its standard input, and reads come from its standard output.
pub(crate) struct Pipe {
    child: Child,
    cancel: CancelToken,
    bytes: Arc<AtomicU64>,
    stderr: Arc<Mutex<Vec<u8>>>,
    stderr_reader: JoinHandle<()>,
    /// The thread returns whether it has killed the process.
    watchdog: Option<(Sender<()>, JoinHandle<bool>)>,
}

impl Pipe {
    /// How long it may take to transfer so many bytes.
    pub(crate) fn time_for(bytes: u64) -> Duration {
        Duration::from_secs(BASE_SECONDS + bytes / MIN_BYTES_PER_SECOND)
    }

    /// The bytes whose time is allowed for comparing, compressing or expanding an image of this size, which may send very few.
    pub(crate) fn allowance_for(image_bytes: u64) -> u64 {
        // A tenant can claim any size.
        image_bytes.min(1 << 40) / 16
    }

    pub(crate) fn start(command: Command, cancel: &CancelToken) -> Result<Self> {
        Self::spawn(ssh::piped(command), cancel)
    }

    /// Starts a process whose output holds a single write, so that it waits whenever the caller stops reading. Each read must have
    /// room for a whole write.
    pub(crate) fn start_in_lockstep(command: Command, cancel: &CancelToken) -> Result<Self> {
        // With O_DIRECT, each write takes a page of its own, and the size is rounded up to one page (pipe(2)).
        let (reader, writer) = nix::unistd::pipe2(OFlag::O_DIRECT | OFlag::O_CLOEXEC)?;
        fcntl(&writer, FcntlArg::F_SETPIPE_SZ(1))?;
        let mut command = ssh::piped(command);
        command.stdout(writer);
        let mut pipe = Self::spawn(command, cancel)?;
        pipe.child.stdout = Some(reader.into());
        Ok(pipe)
    }

    fn spawn(mut command: Command, cancel: &CancelToken) -> Result<Self> {
        let start = Instant::now();
        let mut child = loop {
            match command.spawn() {
                // Another thread's child briefly holds a binary that was just written.
                Err(error)
                    if error.kind() == io::ErrorKind::ExecutableFileBusy
                        && start.elapsed().as_secs() < 5 =>
                {
                    thread::sleep(Duration::from_millis(20))
                }
                result => {
                    break result.with_context(|| {
                        format!("cannot run {}", command.get_program().display())
                    })?;
                }
            }
        };
        // Only an optimization, which a user's limit may deny.
        let _ = child
            .stdin
            .as_ref()
            .map(|it| fcntl(it, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES)));
        let _ = child
            .stdout
            .as_ref()
            .map(|it| fcntl(it, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES)));
        let (bytes, stderr) = (Arc::new(AtomicU64::new(0)), Arc::new(Mutex::default()));
        let (input, tail) = (
            child.stderr.take().expect("it is piped"),
            Arc::clone(&stderr),
        );
        let (running, stopped) = channel();
        let (count, token, group) = (Arc::clone(&bytes), cancel.clone(), pid(&child));
        let watchdog = thread::spawn(move || {
            while stopped.recv_timeout(CANCEL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if token.is_cancelled()
                    || start.elapsed() > Self::time_for(count.load(Ordering::Relaxed))
                {
                    return killpg(group, Signal::SIGKILL).is_ok();
                }
            }
            false
        });
        Ok(Self {
            child,
            cancel: cancel.clone(),
            bytes,
            stderr,
            stderr_reader: thread::spawn(move || lines::keep_tail(input, &tail)),
            watchdog: Some((running, watchdog)),
        })
    }

    /// Extends its time, for work that does not pass through the pipe.
    pub(crate) fn allow(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// Waits for its exit code, once its output has been read.
    pub(crate) fn exit_code(&mut self) -> Result<Option<i32>> {
        // It is not reaped, so its process group stays ours to kill.
        Ok(
            match waitid(
                Id::Pid(pid(&self.child)),
                WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT,
            )? {
                nix::sys::wait::WaitStatus::Exited(_, code) => Some(code),
                _ => None,
            },
        )
    }

    /// Ends the process, and adds its messages to an error.
    pub(crate) fn finish<T>(mut self, result: Result<T>) -> Result<T> {
        let Err(error) = result else { return result };
        let deadline = Instant::now() + CANCEL_INTERVAL;
        while !self.stderr_reader.is_finished() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(10));
        }
        let was_killed = self.stop_watchdog();
        self.cancel.check()?;
        ensure!(
            !was_killed,
            "the transfer is slower than 1 MiB/s: check the host and the network"
        );
        let log = untrusted::quoted(&String::from_utf8_lossy(&held(&self.stderr)));
        Err(anyhow!("{}{log}", untrusted::line(&format!("{error:#}"))))
    }

    fn stop_watchdog(&mut self) -> bool {
        self.watchdog.take().is_some_and(|(running, thread)| {
            drop(running);
            thread.join().unwrap_or_default()
        })
    }
}

fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let output = self.child.stdout.as_mut().expect("it is piped");
        output.read(buffer).inspect(|it| self.allow(*it as u64))
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let input = self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write(bytes).inspect(|it| self.allow(*it as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.stop_watchdog();
        // Before its input closes, which it could take for the end of the data.
        let _ = killpg(pid(&self.child), Signal::SIGKILL);
        let _ = self.child.wait();
    }
}
