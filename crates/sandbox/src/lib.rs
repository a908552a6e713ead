//! Runs a binary on untrusted input, confined to one directory.
//!
//! Landlock hides all other files but the system's libraries. A seccomp filter leaves no way to open a connection, start a
//! process or signal one. Neither needs a privilege or a namespace, so both work in a hardened systemd unit.

mod confine;
mod syscalls;
#[cfg(test)]
mod tests;
mod usage;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// How often to call [`Process::poll`].
pub const POLL: Duration = Duration::from_millis(50);
const OUTPUT_TAIL_BYTES: u64 = 4096;

/// What a process may use.
#[derive(Clone, Copy, Debug)]
pub struct Sandbox<'a> {
    /// Its working directory, and the only one that it can write to.
    pub directory: &'a Path,
    /// Its memory, without the page cache.
    pub memory_bytes: u64,
    /// The directory's files, and its output.
    pub disk_bytes: u64,
    /// When it must have finished.
    pub deadline: Instant,
    /// Whether to run it with only these limits where [`check`] fails.
    pub allows_unconfined: bool,
}

/// A process in a sandbox. It is killed when this is dropped, or when the thread that started it exits.
#[derive(Debug)]
pub struct Process<'a> {
    sandbox: Sandbox<'a>,
    child: Child,
    output: File,
}

/// Why a process did not start, or must be stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This system cannot confine a process.
    #[error(
        "the sandbox is unavailable ({0}): it needs Linux 5.13 or newer with Landlock enabled, and the system calls landlock_* and seccomp"
    )]
    Unavailable(String),
    /// It uses too much of the named resource.
    #[error("the sandbox's {0} limit is exceeded")]
    Limit(&'static str),
    /// It cannot be started or inspected.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Checks that this system can confine a process.
///
/// # Errors
/// [`Error::Unavailable`].
pub fn check() -> Result<(), Error> {
    confine::Rules::new(Path::new("/")).map(drop)
}

impl<'a> Sandbox<'a> {
    /// Starts a binary, which must be in the directory. It inherits no environment variable and no file descriptor.
    ///
    /// # Errors
    /// If it cannot be confined or executed.
    pub fn spawn(self, binary: &str, arguments: &[&str]) -> Result<Process<'a>, Error> {
        let rules = match confine::Rules::new(self.directory) {
            Err(Error::Unavailable(_)) if self.allows_unconfined => None,
            rules => Some(rules?),
        };
        let output = tempfile::tempfile_in(self.directory)?;
        let mut command = Command::new(Path::new(".").join(binary));
        command
            .args(arguments)
            .env_clear()
            .current_dir(self.directory);
        // Each thread's stack counts towards the memory limit, and Go starts a thread for each CPU.
        command.env("GOMAXPROCS", "2");
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        confine::before_exec(&mut command, &self, rules);
        loop {
            match command.spawn() {
                // Another thread has forked while the binary was being written.
                Err(error)
                    if error.kind() == ErrorKind::ExecutableFileBusy
                        && Instant::now() < self.deadline =>
                {
                    thread::sleep(POLL)
                }
                child => {
                    return Ok(Process {
                        sandbox: self,
                        child: child?,
                        output,
                    });
                }
            }
        }
    }
}

impl Process<'_> {
    /// Checks the limits, and returns the exit status if there is one.
    ///
    /// # Errors
    /// If a limit is exceeded or cannot be checked. Drop the process then.
    pub fn poll(&mut self) -> Result<Option<ExitStatus>, Error> {
        let status = self.child.try_wait()?;
        if status.is_none() {
            usage::check(&self.sandbox, self.child.id())?;
        }
        Ok(status)
    }

    /// The end of its standard output and standard error, which is untrusted.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn output(&self) -> io::Result<String> {
        let start = self
            .output
            .metadata()?
            .len()
            .saturating_sub(OUTPUT_TAIL_BYTES);
        let mut tail = [0; OUTPUT_TAIL_BYTES as usize];
        let length = self.output.read_at(&mut tail, start)?;
        Ok(String::from_utf8_lossy(&tail[..length]).into_owned())
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
