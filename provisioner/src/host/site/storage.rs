//! Jobs on a worker's volumes.

use std::io::{BufRead, BufReader, Write};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent::storage::jobs::Job;
use agent::storage::stream;
use agent::storage::volume::Inventory;
use anyhow::{Context as _, Result, anyhow, ensure};
use config::cluster::Host;
use indicatif::HumanBytes;
use serde::de::DeserializeOwned;

use super::{COMMAND_SECONDS, Connected, Site, held};
use crate::host::remote::Pipe;
use crate::host::wait;
use crate::model::untrusted;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// An older one would leave its job too little of a pipe's time.
const MAX_STANDBY: Duration = Duration::from_secs(120);

/// An agent that waits for a job with bulk data.
pub(super) struct Standby {
    host: String,
    since: Instant,
    pipe: Pipe,
}

impl Site<'_> {
    /// Runs a job that has no bulk data.
    pub(crate) fn storage<T: DeserializeOwned>(&self, host: &str, job: &Job) -> Result<T> {
        self.storage_within(host, job, COMMAND_SECONDS)
    }

    /// The same, for one that may take this many seconds.
    pub(crate) fn storage_within<T: DeserializeOwned>(
        &self,
        host: &str,
        job: &Job,
        seconds: u64,
    ) -> Result<T> {
        let command = job.command();
        let line = Vec::from_iter(command.iter().map(String::as_str));
        let output = self.run_for(host, &line, "", seconds)?;
        stream::read_result(output.as_bytes())
            .map_err(|it| anyhow!("{host}: {}", untrusted::line(&format!("{it:#}"))))
    }

    pub(crate) fn inventory(&self, host: &str) -> Result<Inventory> {
        self.storage(host, &Job::List)
    }

    /// The inventory of a worker outside the file, if it responds and still belongs to this cluster.
    pub(crate) fn peek(&self, host: &Host) -> Result<Option<Inventory>> {
        let Ok(remote) = self.log_in(host) else {
            return Ok(self.environment.cancel.check().map(|()| None)?);
        };
        let mut site = Site::new(self.spec, None, self.environment)?;
        let connected = Connected {
            host: host.clone(),
            remote: Mutex::new(Some(Arc::from(remote))),
        };
        site.hosts.insert(host.name.clone(), connected);
        let owner = site.owner(&host.name).ok().flatten();
        let is_own = owner.is_some_and(|it| self.identity.owns(&it).is_ok());
        let inventory = is_own.then(|| site.inventory(&host.name).ok()).flatten();
        self.environment.cancel.check()?;
        Ok(inventory)
    }

    /// Runs a job that sends data. `consume` gets its first result and the stream.
    pub(crate) fn export<H: DeserializeOwned + Send, T>(
        &self,
        host: &str,
        job: &Job,
        consume: impl FnOnce(H, &mut dyn BufRead) -> Result<T>,
    ) -> Result<T> {
        let mut input = BufReader::new(self.start_job(host, job)?);
        if let Job::Capture(capture)
        | Job::Fetch {
            capture: Some(capture),
            ..
        } = job
        {
            input
                .get_ref()
                .allow(Pipe::allowance_for(capture.capacity()));
        }
        let header = wait::reporting(self.environment, host, "a snapshot of the volume", || {
            stream::read_result(&mut input)
        });
        let result = header.and_then(|it| consume(it, &mut input));
        input.into_inner().finish(result)
    }

    /// Runs an import of the stream that `produce` writes.
    pub(crate) fn import(
        &self,
        host: &str,
        job: &Job,
        produce: impl FnOnce(&mut dyn Write) -> Result<()>,
    ) -> Result<()> {
        let mut pipe = self.start_job(host, job)?;
        if let Job::Receive(request) = job {
            pipe.allow(Pipe::allowance_for(request.snapshot.size));
        }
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

    /// Logs in to each host ahead of one transfer in `action`, which then does not wait for SSH.
    pub(crate) fn with_standby<T>(&self, hosts: &[&str], action: impl FnOnce() -> T) -> T {
        let connect = |&host: &&str| {
            Some(Standby {
                host: host.to_owned(),
                since: Instant::now(),
                pipe: self.pipe(host, &Job::standby_arguments()).ok()?,
            })
        };
        held(&self.standby).extend(hosts.iter().filter_map(connect));
        let result = action();
        held(&self.standby).retain(|it| !hosts.contains(&&*it.host));
        result
    }

    fn start_job(&self, host: &str, job: &Job) -> Result<Pipe> {
        let is_usable = |it: &mut Standby| it.host == host && it.since.elapsed() < MAX_STANDBY;
        let standby = held(&self.standby).extract_if(.., is_usable).next();
        if let Some(Standby { mut pipe, .. }) = standby
            && writeln!(pipe, "{}", serde_json::json!(job)).is_ok()
        {
            return Ok(pipe);
        }
        self.pipe(host, &job.arguments())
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
