//! A running psql or ssh, whose server echoes one line at a time.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::servers::postgres;

/// Ends a client that hangs.
const LIFETIME_SECONDS: &str = "3000";

/// One connection, which the client never opens again. It runs in the network namespace of the thread that starts it.
#[derive(Debug)]
pub struct Session {
    client: Child,
    request: fn(&str) -> String,
}

impl Session {
    /// Starts psql with a connection string.
    ///
    /// # Errors
    /// If the program does not start.
    pub fn psql(target: &str) -> Result<Self> {
        let line = [&postgres::program("psql")?, "-XqAt", target];
        Self::start(&line, |text| format!("select '{text}';"))
    }

    /// Starts an `ssh` command line that ends with its destination.
    ///
    /// # Errors
    /// If the program does not start.
    pub fn ssh(line: &[impl AsRef<str>]) -> Result<Self> {
        let line = Vec::from_iter(line.iter().map(AsRef::as_ref).chain(["cat"]));
        Self::start(&line, str::to_owned)
    }

    fn start(line: &[&str], request: fn(&str) -> String) -> Result<Self> {
        let client = Command::new("timeout")
            .arg(LIFETIME_SECONDS)
            .args(line)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self { client, request })
    }

    /// Sends a text without quotes or line breaks that fits into a pipe, and reads it back.
    ///
    /// # Errors
    /// If anything else comes back.
    pub fn echo(&mut self, text: &str) -> Result<()> {
        let Child {
            stdin: Some(input),
            stdout: Some(output),
            ..
        } = &mut self.client
        else {
            unreachable!("both are piped until the drop");
        };
        writeln!(input, "{}", (self.request)(text)).context("the session is closed")?;
        let mut reply = String::new();
        BufReader::new(output).read_line(&mut reply)?;
        ensure!(reply.trim() == text, "the session replied \"{reply:.80}\"");
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Waiting closes its input.
        let _ = self.client.wait();
    }
}
