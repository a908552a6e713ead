//! Runs an operator's command, bounded in time and output.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::process::Command;

use config::broker::Program;
use daemon::process::{self, Background, Outcome};
use tempfile::tempfile;

const MAX_OUTPUT_BYTES: u64 = 1024 * 1024;
/// How much of the end of standard error is reported.
const ERROR_BYTES: u64 = 1000;

/// Why a command did not succeed. It names the program, but not its arguments, which may hold secrets.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ProgramError {
    /// The exit status, if it exited.
    pub(crate) status: Option<i32>,
    message: String,
}

/// Runs `program` with further arguments and environment variables, and returns its standard output.
pub(crate) fn run(
    program: &Program,
    arguments: &[&str],
    environment: &[(&str, &str)],
    input: &[u8],
) -> Result<Vec<u8>, ProgramError> {
    let name = &program.command[0];
    let error = |status, what: String| ProgramError {
        status,
        message: format!("{name} {what}"),
    };
    let attempt = || -> io::Result<_> {
        // Files, not pipes: a background process of the command would keep a pipe open.
        let (mut stdin, stdout, stderr) = (tempfile()?, tempfile()?, tempfile()?);
        stdin.write_all(input)?;
        stdin.rewind()?;
        let directory = std::path::absolute(&program.directory)?;
        let path = if name.contains('/') {
            directory.join(name)
        } else {
            name.into()
        };
        let mut command = Command::new(path);
        command
            .args(&program.command[1..])
            .args(arguments)
            .envs(environment.iter().copied())
            .current_dir(directory)
            .stdin(stdin)
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?);
        // Installers log a lot; this only keeps a runaway from filling the disk.
        let floods = |file: &File| {
            file.metadata()
                .is_ok_and(|it| it.len() > 64 * MAX_OUTPUT_BYTES)
        };
        let stop = || floods(&stdout) || floods(&stderr);
        // A background process may be the machine that a provider has just started.
        let status = process::run(command, Background::Keep, program.timeout, stop)?;
        Ok((
            status,
            end_of(stdout, MAX_OUTPUT_BYTES + 1)?,
            end_of(stderr, ERROR_BYTES)?,
        ))
    };
    let (status, output, errors) =
        attempt().map_err(|it| error(None, format!("cannot be run: {it}")))?;
    let errors = String::from_utf8_lossy(&errors);
    let errors = errors.trim();
    match status {
        _ if output.len() as u64 > MAX_OUTPUT_BYTES => {
            Err(error(None, "printed more than 1 MiB".to_owned()))
        }
        Outcome::Exited(status) if status.success() => Ok(output),
        Outcome::Exited(status) => {
            Err(error(status.code(), format!("failed ({status}): {errors}")))
        }
        Outcome::TimedOut | Outcome::Stopped => Err(error(
            None,
            format!("exceeded its timeout or flooded its output, and was killed: {errors}"),
        )),
    }
}

fn end_of(mut file: File, bytes: u64) -> io::Result<Vec<u8>> {
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(bytes),
    ))?;
    let mut end = Vec::new();
    file.take(bytes).read_to_end(&mut end)?;
    Ok(end)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn shell(script: &str, timeout: Duration) -> Result<Vec<u8>, ProgramError> {
        let program = Program {
            command: ["sh", "-c", script, "sh"].map(str::to_owned).into(),
            directory: ".".into(),
            timeout,
        };
        run(&program, &["a b"], &[("NAME", "$(c)")], b"input")
    }

    #[test]
    fn a_command_gets_its_input_verbatim_and_is_bounded() {
        let minute = Duration::from_secs(60);
        assert_eq!(
            shell(r#"echo "$1 $NAME"; cat"#, minute).unwrap(),
            b"a b $(c)\ninput"
        );
        let failed = shell("echo no room >&2; exit 69", minute).unwrap_err();
        assert_eq!(failed.status, Some(69));
        assert!(failed.message.ends_with("no room"), "{failed}");
        let flood = shell("head -c 2000000 /dev/zero", minute).unwrap_err();
        assert!(flood.message.contains("more than 1 MiB"), "{flood}");
        let late = shell("sleep 600", Duration::from_millis(10)).unwrap_err();
        assert!(late.message.contains("was killed"), "{late}");
    }
}
