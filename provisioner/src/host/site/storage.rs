//! Jobs on a worker's volumes.

use std::io::{BufRead, BufReader, Write};
use std::time::{Duration, Instant};

use agent::storage::jobs::Job;
use agent::storage::stream;
use agent::storage::volume::Inventory;
use anyhow::{Context as _, Result, anyhow, ensure};
use indicatif::HumanBytes;
use serde::de::DeserializeOwned;

use super::Site;
use crate::host::remote::Pipe;
use crate::host::wait;
use crate::model::untrusted;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

impl Site<'_> {
    /// Runs a job that has no bulk data.
    pub(crate) fn storage<T: DeserializeOwned>(&self, host: &str, job: &Job) -> Result<T> {
        let output = self.run(
            host,
            &Vec::from_iter(job.command().iter().map(String::as_str)),
            "",
        )?;
        stream::read_result(output.as_bytes())
            .map_err(|it| anyhow!("{host}: {}", untrusted::line(&format!("{it:#}"))))
    }

    pub(crate) fn inventory(&self, host: &str) -> Result<Inventory> {
        self.storage(host, &Job::List)
    }

    /// Runs an export. `consume` gets the volume's approximate size and the stream.
    pub(crate) fn export<T>(
        &self,
        host: &str,
        job: &Job,
        consume: impl FnOnce(u64, &mut dyn BufRead) -> Result<T>,
    ) -> Result<T> {
        let mut input = BufReader::new(self.pipe(host, &job.arguments())?);
        let size = wait::reporting(self.environment, host, "a snapshot of the volume", || {
            stream::read_result(&mut input)
        });
        let result = size.and_then(|it| consume(it, &mut input));
        input.into_inner().finish(result)
    }

    /// Runs an import of the stream that `produce` writes.
    pub(crate) fn import(
        &self,
        host: &str,
        job: &Job,
        produce: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        let mut pipe = self.pipe(host, &job.arguments())?;
        let sent = produce(&mut pipe);
        pipe.close_input();
        let received = wait::reporting(self.environment, host, "the copy to be verified", || {
            stream::read_result(BufReader::new(&mut pipe))
        });
        // If the worker has closed the pipe, it knows the cause.
        let is_closed = |it: &anyhow::Error| {
            it.downcast_ref::<std::io::Error>()
                .is_some_and(|it| it.kind() == std::io::ErrorKind::BrokenPipe)
        };
        let result = match sent {
            Err(error) if !is_closed(&error) => Err(error),
            _ => received.with_context(|| host.to_owned()),
        };
        pipe.finish(result)
    }

    /// A check for [`stream::copy`] that shows progress, and rejects far more data than was announced.
    pub(crate) fn progress(
        &self,
        host: &str,
        what: &str,
        total: u64,
    ) -> impl FnMut(u64) -> Result<()> {
        let mut due = Instant::now();
        move |bytes| {
            // Empty files take space in an archive, but none on the disk.
            ensure!(
                bytes / 2 <= total.saturating_add(1 << 30),
                "the volume has far more data than its worker announced"
            );
            if Instant::now() >= due {
                due = Instant::now() + PROGRESS_INTERVAL;
                self.say(
                    host,
                    &format!(
                        "{what}: {} of {}",
                        HumanBytes(bytes.min(total)),
                        HumanBytes(total)
                    ),
                );
            }
            Ok(())
        }
    }

    /// Starts the agent with these arguments, for bulk data.
    pub(crate) fn pipe(&self, host: &str, arguments: &[String]) -> Result<Pipe> {
        let connected = self
            .host(host)
            .ok()
            .with_context(|| format!("{host} is unreachable"))?;
        let command = self
            .environment
            .transport
            .agent_command(connected, arguments);
        Pipe::start(
            command.context("this transport cannot carry bulk data")?,
            &self.environment.cancel,
        )
    }
}
