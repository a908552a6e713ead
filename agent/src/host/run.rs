//! Running commands: no shell, a deadline, and no more output than is of use.

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use crate::facts::CommandFact;
use crate::layout;
use crate::protocol;

/// Bytes of standard output that are kept, from its beginning. `kubectl get pods -A -o json` may be large.
const MOST_OUTPUT: usize = 16 << 20;
/// Bytes of standard error that are kept, from its end.
const MOST_COMPLAINT: usize = 16 << 10;

/// Where the host's own programs are.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How often it is looked whether a command may go on.
const LOOK: Duration = Duration::from_millis(50);

/// Runs a command to its end, its deadline, or until `stop` says so. Whatever it has started ends with it.
pub(crate) fn run(command: &protocol::Command, mut stop: impl FnMut() -> bool) -> CommandFact {
    let begun = Instant::now();
    let limit = Duration::from_secs(command.seconds);
    let mut child = match start(command) {
        Ok(child) => child,
        Err(error) => return not_run(format!("cannot be run: {error}")),
    };
    if let Some(mut stdin) = child.stdin.take() {
        let input = command.input.clone().into_bytes();
        // On a thread of its own: a command may write much before it reads. One that reads nothing is no failure.
        thread::spawn(move || stdin.write_all(&input));
    }
    let stdout = child
        .stdout
        .take()
        .map(|it| collect(it, MOST_OUTPUT, false));
    let stderr = child
        .stderr
        .take()
        .map(|it| collect(it, MOST_COMPLAINT, true));
    let group = Pid::from_raw(child.id().cast_signed());
    let (ends, end) = channel::<()>();
    let watch = thread::spawn(move || {
        wait_for_end(group);
        drop(ends);
    });
    let mut cut = None;
    while end.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
        if begun.elapsed() >= limit {
            cut = Some(format!("timed out after {} s", command.seconds));
        } else if stop() {
            cut = Some("was stopped because the provisioner disconnected".to_owned());
        }
        if cut.is_some() {
            break;
        }
    }
    // Its process has not been waited for yet, so that the number cannot be another group's.
    let _ = killpg(group, Signal::SIGKILL);
    let _ = watch.join();
    let status = child.wait().ok().and_then(|it| it.code());
    let mut fact = CommandFact {
        status: if cut.is_some() { None } else { status },
        stdout: text(stdout),
        stderr: text(stderr),
    };
    if let Some(cut) = cut {
        fact.stderr = format!("{}\n{cut}", fact.stderr).trim_start().to_owned();
    }
    fact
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

fn start(command: &protocol::Command) -> std::io::Result<Child> {
    let Some((program, arguments)) = command.line.split_first() else {
        return Err(std::io::Error::other("the command line is empty"));
    };
    let path = format!("{}:{SYSTEM_PATH}", layout::BIN);
    Command::new(program)
        .args(arguments)
        // What sudo or a login left behind has no part in this.
        .env_clear()
        .env("PATH", path)
        .env("HOME", "/root")
        .env("LANG", "C.UTF-8")
        .envs(&command.environment)
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Returns once a child has ended. It is left to be waited for.
fn wait_for_end(child: Pid) {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
    while waitid(Id::Pid(child), flags) == Err(Errno::EINTR) {}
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
fn text(collected: Option<Receiver<Vec<u8>>>) -> String {
    let patience = Duration::from_secs(2);
    let bytes = collected.and_then(|it| it.recv_timeout(patience).ok());
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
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
        assert_eq!((fact.status, fact.stdout.len()), (Some(0), MOST_OUTPUT));
        assert_eq!(fact.stderr.len(), MOST_COMPLAINT);
        assert!(fact.stderr.ends_with("b\nend\n") || fact.stderr.ends_with("bend\n"));
    }
}
