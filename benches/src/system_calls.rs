//! Counts system calls with a kernel tracepoint. Unlike strace it does not stop the process, which would change how many
//! requests each wake-up finds.

use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result};

use crate::process;

const EVENT: &str = "raw_syscalls:sys_enter";

/// The system calls of all threads of `pids` while `work` runs, and its result.
pub(crate) fn during<T>(pids: &[u32], work: impl FnOnce() -> Result<T>) -> Result<(u64, T)> {
    let pids = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
    // perf counts while `cat` runs: an echo shows that it has started, and closing its input stops it.
    let mut perf = process::command("perf")
        .args(["stat", "-x,", "-e", EVENT, "-p", &pids, "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("perf (package linux-perf)")?;
    let input = perf.stdin.as_mut().expect("it is piped");
    let echo = perf.stdout.as_mut().expect("it is piped");
    let started = input
        .write_all(b"\n")
        .and_then(|()| echo.read_exact(&mut [0]));
    let result = started.map(|()| work());
    let output = perf.wait_with_output().context("perf")?;
    let text = String::from_utf8_lossy(&output.stderr);
    let failure = || format!("perf cannot count {EVENT}; it needs root and tracefs: {text}");
    let result = result.with_context(failure)??;
    Ok((count(&text).with_context(failure)?, result))
}

fn count(output: &str) -> Option<u64> {
    let line = output.lines().find(|it| it.contains(EVENT))?;
    line.split(',').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_count_is_not_zero() {
        assert_eq!(count("29,,raw_syscalls:sys_enter,51,100.00,,\n"), Some(29));
        assert_eq!(
            count("<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n"),
            None
        );
    }
}
