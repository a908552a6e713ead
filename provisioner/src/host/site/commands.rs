//! Commands, units and waits on one host.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::call::Call;
use agent::edge::Task;
use agent::facts::CommandFact;
use agent::protocol::{Answer, Command, Request, UnitAction};
use anyhow::{Result, bail, ensure};

use super::{COMMAND_SECONDS, Site};
use crate::host::wait::{self, Wait};
use crate::model::untrusted;

/// How long a command may take that a wait repeats.
const PROBE_SECONDS: u64 = 10;

/// A command or a call that has failed, with its status and its message.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(crate) struct Refusal(Option<i32>, String);

impl Refusal {
    /// The exit status, HTTP status or gRPC status behind an error.
    pub(crate) fn status(error: &anyhow::Error) -> Option<i32> {
        error.downcast_ref::<Self>()?.0
    }
}

impl Site<'_> {
    /// The output of a call that must succeed.
    pub(crate) fn ask(&self, host: &str, call: Call, seconds: u64) -> Result<String> {
        let end = self.try_ask(host, call, seconds)?;
        ensure!(
            end.status == Some(0),
            Refusal(end.status, untrusted::message(&end.stderr))
        );
        Ok(end.stdout)
    }

    pub(crate) fn try_ask(&self, host: &str, call: Call, seconds: u64) -> Result<CommandFact> {
        self.complete(host, "a response", Request::Call(call, seconds))
    }

    /// Runs a command; gives its standard output.
    ///
    /// # Errors
    /// Also if it fails, with what it said.
    pub(crate) fn run(&self, host: &str, line: &[&str], input: &str) -> Result<String> {
        self.run_for(host, line, input, COMMAND_SECONDS)
    }

    pub(crate) fn perform(&self, host: &str, task: Task) -> Result<String> {
        match self.call(host, Request::Edge(task))? {
            Answer::Text(text) => Ok(text),
            _ => bail!("{host} did not report the result of a task"),
        }
    }

    /// As [`Site::run`], for commands that may take this many seconds.
    ///
    /// # Errors
    /// As [`Site::run`].
    pub(crate) fn run_for(
        &self,
        host: &str,
        line: &[&str],
        input: &str,
        seconds: u64,
    ) -> Result<String> {
        let owned = line.iter().map(|&it| it.to_owned()).collect();
        output(binary(line), self.try_run(host, owned, input, seconds)?)
    }

    /// Runs a command that may fail; gives how it ended.
    ///
    /// # Errors
    /// As [`Site::call`].
    pub(crate) fn try_run(
        &self,
        host: &str,
        line: Vec<String>,
        input: &str,
        seconds: u64,
    ) -> Result<CommandFact> {
        let what = summary(&line);
        let command = Command {
            line,
            input: input.to_owned(),
            environment: BTreeMap::new(),
            seconds,
        };
        self.complete(host, &what, Request::Run(command))
    }

    fn complete(&self, host: &str, what: &str, request: Request) -> Result<CommandFact> {
        match wait::reporting(self.environment, host, what, || self.call(host, request))? {
            Answer::Ended(end) => Ok(end),
            _ => bail!("{host} did not report the result of a command"),
        }
    }

    /// Waits until a command on a host succeeds.
    ///
    /// # Errors
    /// With the last reason, if it does not in time.
    pub(crate) fn wait(
        &self,
        host: &str,
        what: &str,
        line: Vec<String>,
        seconds: u64,
    ) -> Result<()> {
        self.poll(host, what, Duration::from_secs(seconds))
            .require(|| {
                let end = self.try_run(host, line.clone(), "", PROBE_SECONDS)?;
                Ok(Vec::from_iter(
                    output(binary(&line), end).err().map(|it| it.to_string()),
                ))
            })
    }

    /// A wait for any other condition.
    pub(crate) fn poll<'a>(&'a self, host: &'a str, what: &'a str, timeout: Duration) -> Wait<'a> {
        Wait::new(self.environment, host, what, timeout)
    }

    /// Starts a unit, unless it runs.
    ///
    /// # Errors
    /// If it does not start.
    pub(crate) fn start(&self, host: &str, unit: &str) -> Result<()> {
        self.unit(host, unit, UnitAction::Start)
    }

    /// Stops a unit; fine if there is none.
    ///
    /// # Errors
    /// If it does not stop.
    pub(crate) fn stop(&self, host: &str, unit: &str) -> Result<()> {
        self.unit(host, unit, UnitAction::Stop)
    }

    /// Starts, restarts or stops a unit.
    pub(crate) fn unit(&self, host: &str, unit: &str, action: UnitAction) -> Result<()> {
        let request = Request::Unit {
            name: unit.to_owned(),
            action,
        };
        wait::reporting(self.environment, host, unit, || self.call(host, request)).map(drop)
    }
}

fn binary(line: &[impl AsRef<str>]) -> &str {
    line.first()
        .and_then(|it| it.as_ref().rsplit('/').next())
        .unwrap_or_default()
}

/// A command without its flags and paths: `kubectl drain w1`.
fn summary(line: &[String]) -> String {
    let is_word = |it: &&str| !it.starts_with('-') && !it.contains([' ', '/']);
    let words = line
        .iter()
        .skip(1)
        .map(String::as_str)
        .filter(is_word)
        .take(2);
    format!(
        "`{}`",
        Vec::from_iter([binary(line)].into_iter().chain(words)).join(" ")
    )
}

/// The standard output of a command that has succeeded.
fn output(binary: &str, end: CommandFact) -> Result<String> {
    // etcdctl logs its retries as JSON.
    let stderr = end.stderr.lines().filter(|it| !it.starts_with('{'));
    let stderr = untrusted::message(&Vec::from_iter(stderr).join("\n"));
    match end.status {
        Some(0) => Ok(end.stdout),
        Some(status) => bail!("{binary} exited with status {status}: {stderr}"),
        None => bail!("{binary} did not complete: {stderr}"),
    }
}
