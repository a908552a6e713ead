//! Runs the operator's `reimage` and `resize` commands.
//!
//! A hook has its own process group, so it survives when the pool is killed. It therefore inherits the host's lock, which the
//! kernel keeps until the last such process has exited. Its parent is timeout(1), which holds the lock even if the hook closes
//! its descriptors, as ssh does, and ends an orphan that hangs.

use std::fs::File;
use std::time::Duration;

use config::broker::Program;
use config::plans::Size;
use config::pool::parse_host_key;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};

use super::leases::Record;
use crate::hosts::program;

const SUPERVISOR: &str = "timeout";
/// Lets a pool that is alive kill the hook first, and report the timeout.
const GRACE: Duration = Duration::from_secs(5);
/// Far more than an RSA key of 16,384 bits needs.
const MAX_KEY_LINE_BYTES: usize = 8 * 1024;

/// Runs a hook under the host's `lock`, and returns its standard output or why it failed.
pub(super) fn run(
    hook: &Program,
    host: &Record,
    size: Size,
    lock: &File,
    more_variables: &[(&str, &str)],
) -> Result<Vec<u8>, String> {
    let name = &hook.command[0];
    fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))
        .map_err(|it| format!("{name} cannot inherit the host's lock: {it}"))?;
    let seconds = hook.timeout.saturating_add(GRACE).as_secs().to_string();
    let supervisor = Program {
        command: [SUPERVISOR, "--signal=KILL", &seconds]
            .map(str::to_owned)
            .into(),
        ..hook.clone()
    };
    let command: Vec<&str> = hook.command.iter().map(String::as_str).collect();
    let environment: [(&str, &str); 5] = [
        ("GATEHOUSE_HOST", &host.name),
        ("GATEHOUSE_ADDRESS", &host.address.to_string()),
        ("GATEHOUSE_SIZE", size.as_str()),
        ("GATEHOUSE_CPUS", &size.cpus().to_string()),
        (
            "GATEHOUSE_MEMORY_MIB",
            &(size.memory_bytes() >> 20).to_string(),
        ),
    ];
    let environment = [&environment, more_variables].concat();
    program::run(&supervisor, &command, &environment, b"").map_err(|error| {
        // The reason becomes one line of a table.
        let message = error.to_string().replacen(SUPERVISOR, name, 1);
        let words: Vec<&str> = message.split_whitespace().collect();
        words.join(" ").trim_end_matches(':').to_owned()
    })
}

/// The last public SSH key in a hook's output, on a line as in a `.pub` file or from ssh-keyscan.
pub(super) fn host_key(output: &[u8]) -> Option<String> {
    let output = String::from_utf8_lossy(output);
    let lines = output.lines().rev();
    lines
        .filter(|it| it.len() <= MAX_KEY_LINE_BYTES)
        .flat_map(|it| [Some(it), it.split_once(' ').map(|it| it.1)])
        .find_map(|it| parse_host_key(it?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_key_is_found_among_log_lines() {
        for line in ["ssh-ed25519 AAAAnew root@a", "10.0.0.1 ssh-ed25519 AAAAnew"] {
            let output = format!("ssh-rsa AAAAold\n{line}\ninstallation finished\n");
            let key = host_key(output.as_bytes());
            assert_eq!(key.as_deref(), Some("ssh-ed25519 AAAAnew"));
        }
        assert_eq!(host_key(b"installation finished\n\xff"), None);
    }
}
