//! Running commands: no shell, a deadline, and no more output than is of use.

use std::io::{self, Read, Write};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use daemon::process::{self, Background, Outcome};

use crate::facts::CommandFact;
use crate::layout;
use crate::protocol;

/// Bytes of standard output that are kept, from its beginning. `kubectl get pods -A -o json` may be large.
pub(super) const MOST_OUTPUT: usize = 16 << 20;
/// Bytes of standard error that are kept, from its end.
const MOST_COMPLAINT: usize = 16 << 10;

/// Where the host's own programs are.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a command to its end, its deadline, or until `stop` says so. Whatever it has started ends with it.
pub(crate) fn run(command: &protocol::Command, stop: impl FnMut() -> bool) -> CommandFact {
    try_run(command, stop).unwrap_or_else(|error| not_run(format!("cannot be run: {error}")))
}

pub(super) fn try_run(
    command: &protocol::Command,
    stop: impl FnMut() -> bool,
) -> io::Result<CommandFact> {
    let mut child = prepare(command)?;
    let (mut stdin, stdout, stderr) = (io::pipe()?, io::pipe()?, io::pipe()?);
    child.stdin(stdin.0).stdout(stdout.1).stderr(stderr.1);
    let input = command.input.clone().into_bytes();
    // On a thread of its own: a command may write much before it reads. One that reads nothing is no failure.
    thread::spawn(move || stdin.1.write_all(&input));
    let stdout = collect(stdout.0, MOST_OUTPUT, false);
    let stderr = collect(stderr.0, MOST_COMPLAINT, true);
    let timeout = Duration::from_secs(command.seconds);
    let outcome = process::run(child, Background::Kill, timeout, stop)?;
    let (stdout, stderr) = (text(&stdout), text(&stderr).unwrap_or_default());
    let killed = |why: &str| (None, format!("{stderr}\n{why}").trim_start().to_owned());
    let (status, stderr) = match outcome {
        // Missing or partial output must not pass for a short result.
        Outcome::Exited(status) => match &stdout {
            None => killed("its output could not be read in time"),
            Some(text) if text.len() >= MOST_OUTPUT => killed("its output is too large"),
            Some(_) => (status.code(), stderr),
        },
        Outcome::TimedOut => killed(&format!("timed out after {} s", command.seconds)),
        Outcome::Stopped => killed("was stopped because the lock was lost"),
    };
    Ok(CommandFact {
        status,
        stdout: stdout.unwrap_or_default(),
        stderr,
    })
}

/// A short command of the system. Its standard output, or what it complained of.
pub(crate) fn system(line: &[&str], seconds: u64) -> Result<String, String> {
    let command = protocol::Command {
        line: line.iter().map(|&it| it.to_owned()).collect(),
        seconds,
        ..Default::default()
    };
    let fact = run(&command, || false);
    match fact.status {
        Some(0) => Ok(fact.stdout),
        _ => Err(format!("`{}`: {}", line.join(" "), complaint(&fact))),
    }
}

/// Runs `ip` with arguments that are separated by spaces.
pub(crate) fn ip(arguments: &str) -> anyhow::Result<String> {
    let line = Vec::from_iter(["ip"].into_iter().chain(arguments.split(' ')));
    system(&line, 30).map_err(anyhow::Error::msg)
}

/// Why a command failed, in a line.
pub(crate) fn complaint(fact: &CommandFact) -> String {
    let said = [&fact.stderr, &fact.stdout];
    let said = said.iter().map(|it| it.trim()).find(|it| !it.is_empty());
    match (said, fact.status) {
        (Some(said), _) => said.to_owned(),
        (None, Some(status)) => format!("exited with status {status}"),
        (None, None) => "was killed".to_owned(),
    }
}

fn prepare(command: &protocol::Command) -> io::Result<Command> {
    let Some((program, arguments)) = command.line.split_first() else {
        return Err(io::Error::other("the command line is empty"));
    };
    let path = format!("{}:{SYSTEM_PATH}", layout::BIN);
    let mut child = Command::new(program);
    child
        .args(arguments)
        // What sudo or a login left behind has no part in this.
        .env_clear()
        .env("PATH", path)
        .env("HOME", "/root")
        .env("LANG", "C.UTF-8")
        .envs(&command.environment)
        .current_dir("/");
    Ok(child)
}

/// Reads to the end and keeps so many bytes of the beginning, or of the end.
fn collect(mut from: impl Read + Send + 'static, most: usize, end: bool) -> Receiver<Vec<u8>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut kept = Vec::new();
        let mut buffer = vec![0; 64 << 10];
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            if end {
                kept.extend_from_slice(&buffer[..read]);
                // Not at each read: that would copy everything each time.
                if kept.len() > most * 8 {
                    kept.drain(..kept.len() - most);
                }
            } else {
                let room = most - kept.len();
                kept.extend_from_slice(&buffer[..read.min(room)]);
            }
        }
        if end && kept.len() > most {
            kept.drain(..kept.len() - most);
        }
        let _ = sender.send(kept);
    });
    receiver
}

/// What was collected. A process that left the group may keep the pipe open: then there is nothing.
fn text(collected: &Receiver<Vec<u8>>) -> Option<String> {
    let bytes = collected.recv_timeout(Duration::from_secs(5)).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn not_run(stderr: String) -> CommandFact {
    CommandFact {
        status: None,
        stdout: String::new(),
        stderr,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn command(line: &[&str], seconds: u64) -> protocol::Command {
        protocol::Command {
            line: line.iter().map(|&it| it.to_owned()).collect(),
            seconds,
            ..Default::default()
        }
    }

    #[test]
    fn a_command_gets_its_input_and_environment_and_no_shell() {
        let mut cat = command(&["sh", "-c", "cat; echo \"$A $PATH\" >&2; exit 3"], 10);
        cat.input = "x".repeat(1 << 20);
        cat.environment.insert("A".into(), "$(b)".into());
        let fact = run(&cat, || false);
        assert_eq!((fact.status, fact.stdout.len()), (Some(3), 1 << 20));
        assert!(
            fact.stderr.starts_with("$(b) /opt/gatehouse/bin:"),
            "{fact:?}"
        );
        let echo = run(&command(&["echo", "a;b", "*"], 10), || false);
        assert_eq!(echo.stdout, "a;b *\n");
    }

    #[test]
    fn one_that_is_not_there_or_takes_too_long_has_no_status() {
        let fact = run(&command(&["/no/such/program"], 10), || false);
        assert!(fact.status.is_none() && fact.stderr.contains("cannot be run"));
        let begun = Instant::now();
        // The grandchild holds the pipes, and ends with the group.
        let fact = run(
            &command(&["sh", "-c", "echo a; sleep 60 & sleep 60"], 1),
            || false,
        );
        assert!(begun.elapsed() < Duration::from_secs(20));
        assert_eq!((fact.status, fact.stdout.as_str()), (None, "a\n"));
        assert!(fact.stderr.contains("timed out after 1 s"), "{fact:?}");
        let fact = run(&command(&["sleep", "60"], 60), || true);
        assert!(fact.status.is_none() && fact.stderr.contains("was stopped"));
    }

    #[test]
    fn what_is_kept_of_endless_output_is_bounded() {
        let noise = "head -c 40000000 /dev/zero | tr '\\0' a; head -c 1000000 /dev/zero | tr '\\0' b >&2; echo end >&2";
        let fact = run(&command(&["sh", "-c", noise], 60), || false);
        assert_eq!((fact.status, fact.stdout.len()), (None, MOST_OUTPUT));
        let stderr = fact
            .stderr
            .strip_suffix("\nits output is too large")
            .unwrap();
        assert_eq!(stderr.len(), MOST_COMPLAINT);
        assert!(stderr.ends_with("bend\n"));
    }
}
