//! How a backup reaches the workers: over SSH, or from a master through their storage controllers.

use std::io::BufRead;
use std::net::SocketAddr;
use std::time::SystemTime;

use agent::storage::jobs::Job;
use agent::storage::snapshot::{Capture, Captured};
use agent::storage::volume::Inventory;
use anyhow::{Context as _, Result};
use config::ports::VOLUME_EXPORT;
use daemon::timestamp::unix_seconds;

use crate::host::site::Site;
use crate::model::render::admin;

/// Takes a worker's description of the captured volumes, and then their data.
pub(super) type CaptureConsumer<'a> = dyn FnMut(Vec<Captured>, &mut dyn BufRead) -> Result<()> + 'a;

/// All that a backup needs from outside its repository.
pub(super) trait Workers {
    fn inventory(&self, worker: &str) -> Result<Inventory>;
    fn capture(
        &self,
        worker: &str,
        request: Capture,
        consume: &mut CaptureConsumer<'_>,
    ) -> Result<()>;
    /// Stops kubelet, and the pods that use volumes.
    fn stop_pods(&self, worker: &str) -> Result<()>;
    fn start_pods(&self, worker: &str) -> Result<()>;
    /// As [`Site::progress`].
    fn progress<'a>(
        &'a self,
        worker: &'a str,
        what: &'a str,
        total: u64,
    ) -> Box<dyn FnMut(u64) -> Result<()> + 'a>;
    fn say(&self, worker: &str, text: &str);
    /// Fails if the operation was cancelled.
    fn check_cancellation(&self) -> Result<()>;
    /// The seconds since 1970.
    fn now(&self) -> u64;
}

/// A cluster's real workers.
#[derive(Clone, Copy)]
pub(super) struct SiteWorkers<'a> {
    pub site: &'a Site<'a>,
    /// Whether this machine is a master, which has no SSH access to workers.
    pub is_scheduled: bool,
}

impl Workers for SiteWorkers<'_> {
    fn inventory(&self, worker: &str) -> Result<Inventory> {
        let (host, job) = self.job(worker, None)?;
        self.site.storage(host, &job)
    }

    fn capture(
        &self,
        worker: &str,
        request: Capture,
        consume: &mut CaptureConsumer<'_>,
    ) -> Result<()> {
        let (host, job) = self.job(worker, Some(request))?;
        self.site.export(host, &job, consume)
    }

    fn stop_pods(&self, worker: &str) -> Result<()> {
        self.site.storage(worker, &Job::StopPods)
    }

    fn start_pods(&self, worker: &str) -> Result<()> {
        self.site.storage(worker, &Job::StartPods)
    }

    fn progress<'a>(
        &'a self,
        worker: &'a str,
        what: &'a str,
        total: u64,
    ) -> Box<dyn FnMut(u64) -> Result<()> + 'a> {
        Box::new(self.site.progress(worker, what, total))
    }

    fn say(&self, worker: &str, text: &str) {
        self.site.say(worker, text);
    }

    fn check_cancellation(&self) -> Result<()> {
        Ok(self.site.environment.cancel.check()?)
    }

    fn now(&self) -> u64 {
        unix_seconds(SystemTime::now())
    }
}

impl<'a> SiteWorkers<'a> {
    /// The host and the job for a worker's capture, or else for its inventory.
    fn job(&self, worker: &str, capture: Option<Capture>) -> Result<(&'a str, Job)> {
        let mut hosts = self.site.spec.hosts();
        let (_, host) = hosts
            .find(|(role, it)| role.is_worker() && it.name == worker)
            .with_context(|| format!("its worker {worker} is not in the cluster"))?;
        Ok(
            match self.site.masters().next().filter(|_| self.is_scheduled) {
                Some(master) => {
                    let (worker, identity) = (
                        SocketAddr::new(host.address, VOLUME_EXPORT),
                        admin::STEM.to_owned(),
                    );
                    (
                        master,
                        Job::Fetch {
                            capture,
                            worker,
                            identity,
                        },
                    )
                }
                None => (&host.name, capture.map_or(Job::List, Job::Capture)),
            },
        )
    }
}
