//! The host's programs, loop devices and directories.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FcntlArg, fcntl};

use crate::host::run::{self, SYSTEM_PATH};

pub(super) const COMMAND_SECONDS: u64 = 3600;

pub(super) fn run(line: &[&str]) -> Result<String> {
    run::system(line, COMMAND_SECONDS).map_err(anyhow::Error::msg)
}

/// Runs a command, and passes its output to `read`.
pub(super) fn read_command<T>(
    line: &[&str],
    read: impl FnOnce(ChildStdout) -> Result<T>,
) -> Result<T> {
    let mut command = command(line);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    piped(command, |_, output| read(output.expect("it is piped")))
}

/// Runs a command with the input that `write` produces.
pub(super) fn write_command<T>(
    line: &[&str],
    write: impl FnOnce(ChildStdin) -> Result<T>,
) -> Result<T> {
    let mut command = command(line);
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    piped(command, |input, _| write(input.expect("it is piped")))
}

fn command(line: &[&str]) -> Command {
    let mut command = Command::new(line[0]);
    command
        .args(&line[1..])
        .env_clear()
        .env("PATH", SYSTEM_PATH)
        .stderr(Stdio::piped());
    command
}

/// Lets the two ends of a pipe work at the same time. It is only an optimization.
pub(super) fn enlarge_pipe(pipe: impl AsFd) {
    let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(1 << 20));
}

fn piped<T>(
    mut command: Command,
    transfer: impl FnOnce(Option<ChildStdin>, Option<ChildStdout>) -> Result<T>,
) -> Result<T> {
    let program = command.get_program().display().to_string();
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    child.stdin.iter().for_each(enlarge_pipe);
    child.stdout.iter().for_each(enlarge_pipe);
    let stderr = child.stderr.take().expect("it is piped");
    let last_line = thread::spawn(move || {
        let lines = io::BufRead::lines(io::BufReader::new(stderr));
        lines.map_while(Result::ok).last().unwrap_or_default()
    });
    let value = transfer(child.stdin.take(), child.stdout.take());
    let (status, complaint) = (child.wait()?, last_line.join().unwrap_or_default());
    // A closed pipe is a consequence of the command's failure. Any other error is its cause.
    let is_cause = |error: &anyhow::Error| {
        let error = error.downcast_ref::<io::Error>();
        error.is_none_or(|it| it.kind() != ErrorKind::BrokenPipe)
    };
    ensure!(
        status.success() || value.as_ref().is_err_and(is_cause),
        "{program} failed with {status}: {complaint}"
    );
    value
}

/// A file's loop device.
pub(super) fn device(file: &str) -> Result<Option<String>> {
    let listed = run(&[
        "losetup",
        "--noheadings",
        "--output=NAME",
        "--associated",
        file,
    ])?;
    Ok(listed.split_whitespace().next().map(str::to_owned))
}

pub(super) fn create_directory(path: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// The entries of a directory. A missing one is empty.
pub(super) fn names(directory: &str) -> Result<Vec<String>> {
    let mut names = Vec::new();
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        entries => {
            for entry in entries.with_context(|| format!("cannot list {directory}"))? {
                names.push(entry?.file_name().to_string_lossy().into_owned());
            }
        }
    }
    names.retain(|it| it != "lost+found");
    Ok(names)
}

pub(super) fn unless_missing(result: io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
