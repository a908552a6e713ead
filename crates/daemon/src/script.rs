//! Runs a program that the operator configured: a registrar's check, or the DNS-01 hook.

use std::io;
use std::pin::pin;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::time::timeout;

use crate::process::{self, Background};

/// Bytes of a program's output that are logged; the rest is read and dropped, so that it is not
/// held up.
const OUTPUT: u64 = 4096;
/// How long to read on after the program has ended: a process that has left its group may hold its
/// output open.
const REST: Duration = Duration::from_millis(50);

/// Runs a program, without a shell, in a process group of its own. When it has ended, or when nobody
/// waits for it any more, the whole group is killed: what it leaves behind would add up.
/// Returns its status and the beginning of its output.
pub async fn run(command: &[String]) -> io::Result<(ExitStatus, String)> {
    let (program, arguments) = command
        .split_first()
        .expect("the configuration holds no empty command");
    let (reader, writer) = io::pipe()?;
    let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut output = Vec::new();
    let status = {
        let mut reading = pin!(async {
            (&mut reader).take(OUTPUT).read_to_end(&mut output).await?;
            tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
        });
        let mut running = pin!(process::run_async(command, Background::Kill));
        tokio::select! {
            status = &mut running => {
                let _ = timeout(REST, reading).await;
                status?
            }
            _ = &mut reading => running.await?,
        }
    };
    Ok((status, String::from_utf8_lossy(&output).into_owned()))
}
