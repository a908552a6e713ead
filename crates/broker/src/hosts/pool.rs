//! The built-in provider: a pool of SSH hosts.
//!
//! Every call is a process of its own. It changes the leases under the directory's lock, and runs a hook under the host's lock
//! alone. What a hook is about to do is recorded first, so a kill at any point leaves the host unavailable rather than dirty.

mod adoption;
mod directory;
mod error;
mod etcd;
mod hook;
mod known_hosts;
mod leases;
mod reimage;
mod status;

use std::fmt::Display;
use std::fs::File;
use std::io::Read;

use config::broker::Program;
use config::plans::Size;
use config::pool::PoolFile;
use serde::de::DeserializeOwned;

use self::directory::Directory;
pub use self::error::PoolError;
use self::known_hosts::KnownHosts;
use self::leases::{Leases, Record, State};
pub use self::status::HostStatus;
use crate::hosts::first_boot::FirstBoot;
use crate::hosts::provider::{Acquire, Host, List, Listing, Release, Resize};

const MAX_REQUEST_BYTES: u64 = 64 * 1024;
const MAX_NAME_BYTES: usize = 253;

/// The hosts of a `pool.yaml`. A process makes one call at a time, since all its children inherit the lock of a running hook.
#[derive(Debug)]
pub struct Pool(pub PoolFile);

/// A hook that is recorded and about to run.
struct Job<'a> {
    hook: &'a Program,
    host: Record,
    lock: File,
}

impl<'a> Job<'a> {
    fn new(hook: &'a Program, record: &mut Record, lock: File, directory: &Directory<'_>) -> Self {
        record.hook = directory.announce(hook);
        let host = record.clone();
        Self { hook, host, lock }
    }
}

/// The number of leased hosts in a backup of the leases.
///
/// # Errors
/// If it is damaged.
pub fn count_leases(file: &[u8]) -> Result<usize, PoolError> {
    let leases =
        directory::decode(file).map_err(|it| PoolError::Storage(format!("the file {it}")))?;
    Ok(leases
        .0
        .iter()
        .filter(|it| matches!(it.state, State::Leased(_)))
        .count())
}

/// Reads a request of the provider protocol.
///
/// # Errors
/// If it is too long or not valid JSON for the verb.
pub fn read_request<T: DeserializeOwned>(input: impl Read) -> Result<T, PoolError> {
    let invalid =
        |it: &dyn Display| PoolError::Rejected(format!("invalid request on standard input: {it}"));
    let mut bytes = Vec::new();
    let read = input.take(MAX_REQUEST_BYTES + 1).read_to_end(&mut bytes);
    if read.map_err(|it| invalid(&it))? as u64 > MAX_REQUEST_BYTES {
        return Err(invalid(&format!("more than {MAX_REQUEST_BYTES} bytes")));
    }
    serde_json::from_slice(&bytes).map_err(|it| invalid(&it))
}

impl Pool {
    /// Leases a host, or returns the one that the key already has.
    ///
    /// # Errors
    /// If no host is available, the request is invalid, or the host had to be resized and that failed.
    pub fn acquire(&self, request: &Acquire) -> Result<Host, PoolError> {
        let names = [&request.cluster, &request.key, &request.tenant];
        if names.iter().any(|it| it.len() > MAX_NAME_BYTES) || request.key.is_empty() {
            return Err(PoolError::Rejected(format!(
                "invalid request: the key is empty, or it, the cluster or the tenant exceeds {MAX_NAME_BYTES} bytes"
            )));
        }
        let can_resize = self.0.resize.is_some();
        let (host, job) = self.update(|leases, directory| {
            let record = leases.acquire(request, can_resize)?;
            let job = match can_resize && record.size < Some(request.size) {
                true => self.begin_resize(record, request.size, directory)?,
                false => None,
            };
            Ok((record.host(can_resize), job))
        })?;
        job.map_or(Ok(()), |it| self.run_resize(&it, request.size))?;
        Ok(host)
    }

    /// The hosts whose SSH key neither the file, a hook nor `mark-clean` has given. Writes nothing.
    #[must_use]
    pub fn hosts_without_key(&self) -> Vec<&config::pool::PoolHost> {
        let mut leases = directory::peek(&self.0.state).unwrap_or_default();
        leases.reconcile(&self.0.hosts);
        leases.0.retain(|it| it.is_listed && it.host_key.is_none());
        self.0
            .hosts
            .iter()
            .filter(|host| leases.0.iter().any(|it| it.name == host.name))
            .collect()
    }

    /// The hosts that a cluster has leased.
    ///
    /// # Errors
    /// If the leases cannot be read.
    pub fn list(&self, request: &List) -> Result<Listing, PoolError> {
        self.update(|leases, _| {
            Ok(Listing {
                hosts: leases.list(&request.cluster),
                zones: leases.zones(),
                stopped: Vec::new(),
                lost: Vec::new(),
                offers_disks: false,
                disks: Vec::new(),
            })
        })
    }

    /// Gives a leased host another size.
    ///
    /// # Errors
    /// If the key does not have the host, the size is not available, or the hook fails.
    pub fn resize(&self, request: &Resize) -> Result<(), PoolError> {
        let Resize {
            cluster, key, id, ..
        } = request;
        let job = self.update(|leases, directory| match leases.held(cluster, key, id) {
            Some(record) if matches!(record.state, State::Leased(_)) => {
                self.begin_resize(record, request.size, directory)
            }
            _ => Err(PoolError::Rejected(format!(
                "the host {id:?} is not leased with the key {key:?}"
            ))),
        })?;
        job.map_or(Ok(()), |it| self.run_resize(&it, request.size))
    }

    /// Ends a lease and reimages the host if it was used. One that is unfit or cannot be reimaged is quarantined, which is not an error.
    ///
    /// # Errors
    /// If the leases cannot be read or written.
    pub fn release(&self, request: &Release, first_boot: &dyn FirstBoot) -> Result<(), PoolError> {
        let hook = self.0.reimage.as_ref();
        let job = self.update(|leases, directory| {
            let latest = leases.0.iter().map(|it| it.released).max().unwrap_or(0);
            let Some(record) = leases.held(&request.cluster, &request.key, &request.id) else {
                return Ok(None);
            };
            let lock = directory.lock_host(&record.name)?;
            record.released = latest.saturating_add(1);
            record.release_if_unused(request, lock.is_none());
            let is_due = record.release(hook.is_some(), lock.is_none());
            let due = hook.zip(lock).filter(|_| is_due);
            Ok(due.map(|(hook, lock)| Job::new(hook, record, lock, directory)))
        })?;
        match job.map(|it| self.run_reimage(&it, first_boot)) {
            None | Some(Err(PoolError::Hook(_))) => Ok(()),
            Some(result) => result,
        }
    }

    /// Runs the reimage hook for a quarantined host, and frees it on success.
    ///
    /// # Errors
    /// If the host is not quarantined, there is no hook, or the hook fails.
    pub fn reimage(&self, name: &str, first_boot: &dyn FirstBoot) -> Result<(), PoolError> {
        let rejected = |it: &str| PoolError::Rejected(format!("cannot reimage {name}: {it}"));
        let hook = self.0.reimage.as_ref();
        let hook = hook.ok_or_else(|| rejected("the pool file has no `reimage` hook"))?;
        let job = self.update(|leases, directory| {
            leases.check_name(name)?;
            let record = leases.used(name);
            let record = record.ok_or_else(|| rejected("it is not quarantined"))?;
            record.begin_reimage()?;
            let lock = directory.lock_idle_host(name)?;
            Ok(Job::new(hook, record, lock, directory))
        })?;
        self.run_reimage(&job, first_boot)
    }

    /// Frees a host that the operator has reinstalled, or forgets one that `pool.yaml` no longer has.
    ///
    /// # Errors
    /// If the host is unknown or leased, or one of its hooks is running.
    pub fn mark_clean(&self, name: &str, host_key: Option<String>) -> Result<(), PoolError> {
        self.update(|leases, directory| {
            leases.check_name(name)?;
            leases.mark_clean(name, host_key)?;
            directory.lock_idle_host(name).map(drop)
        })
    }

    /// Keeps a host that is not leased from being leased, until it is reimaged or marked clean.
    ///
    /// # Errors
    /// If the host is unknown or leased.
    pub fn quarantine(&self, name: &str, reason: &str) -> Result<(), PoolError> {
        self.update(|leases, _| {
            leases.check_name(name)?;
            leases.quarantine(name, reason)
        })
    }

    /// Leases exactly these hosts to a cluster that already runs on them, each under its key. Returns those that it did not have.
    ///
    /// # Errors
    /// If the pool lacks one of them, or another cluster has it and `may_take` is false.
    pub(crate) fn adopt(
        &self,
        cluster: &str,
        tenant: &str,
        hosts: &[(String, Host)],
        may_take: bool,
    ) -> Result<Vec<String>, PoolError> {
        self.update(|leases, _| adoption::adopt(leases, cluster, tenant, hosts, may_take))
    }

    /// The leases, in the format of their file.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn export(&self) -> Result<Vec<u8>, PoolError> {
        Ok(directory::encode(&Directory::lock(&self.0)?.leases()?))
    }

    /// Moves the leases from their file to etcd. Returns whether there was a file.
    ///
    /// # Errors
    /// If the pool has no etcd, or that has other leases.
    pub fn migrate(&self) -> Result<bool, PoolError> {
        Directory::lock(&self.0)?.migrate()
    }

    /// The hosts of `pool.yaml`, and the used ones that it no longer has.
    ///
    /// # Errors
    /// If the leases cannot be read.
    pub fn status(&self) -> Result<Vec<HostStatus>, PoolError> {
        self.update(|leases, directory| describe(leases, directory))
    }

    /// As [`Self::status`], but it does not record the changes of `pool.yaml`.
    ///
    /// # Errors
    /// If the leases cannot be read.
    pub fn preview(&self) -> Result<Vec<HostStatus>, PoolError> {
        let directory = Directory::lock(&self.0)?;
        let mut leases = directory.leases()?;
        self.refresh(&mut leases);
        describe(&leases, &directory)
    }

    fn refresh(&self, leases: &mut Leases) {
        leases.reconcile(&self.0.hosts);
        leases.look_up_keys(&KnownHosts::of_owner(&self.0.state));
    }

    fn update<T>(
        &self,
        change: impl FnOnce(&mut Leases, &Directory<'_>) -> Result<T, PoolError>,
    ) -> Result<T, PoolError> {
        let directory = Directory::lock(&self.0)?;
        directory.update(|leases| {
            self.refresh(leases);
            change(leases, &directory)
        })
    }

    fn begin_resize(
        &self,
        record: &mut Record,
        size: Size,
        directory: &Directory<'_>,
    ) -> Result<Option<Job<'_>>, PoolError> {
        let hook = self.0.resize.as_ref();
        let is_due = record.begin_resize(size, hook.is_some())?;
        let Some(hook) = hook.filter(|_| is_due) else {
            return Ok(None);
        };
        let lock = directory.lock_idle_host(&record.name)?;
        Ok(Some(Job::new(hook, record, lock, directory)))
    }

    fn run_resize(&self, job: &Job<'_>, size: Size) -> Result<(), PoolError> {
        let result = hook::run(job.hook, &job.host, size, &job.lock, &[]).map(drop);
        let size = result.is_ok().then_some(size);
        self.finish(job, result.is_ok(), |it| it.size = size)?;
        result.map_err(|it| PoolError::Hook(format!("cannot resize {}: {it}", job.host.name)))
    }

    fn run_reimage(&self, job: &Job<'_>, first_boot: &dyn FirstBoot) -> Result<(), PoolError> {
        let printed = reimage::run(job.hook, &job.host, &job.lock, first_boot);
        let mut result = printed.clone().map(drop);
        self.finish(job, printed.is_ok(), |it| {
            result = it.finish_reimage(printed)
        })?;
        result.map_err(|it| PoolError::Hook(format!("{} stays quarantined: {it}", job.host.name)))
    }

    /// Records a hook's result. It does not reconcile, since `pool.yaml` may have changed while the hook ran.
    fn finish(
        &self,
        job: &Job<'_>,
        has_succeeded: bool,
        record: impl FnOnce(&mut Record),
    ) -> Result<(), PoolError> {
        Directory::lock(&self.0)?.update(|leases| {
            leases.look_up_keys(&KnownHosts::of_owner(&self.0.state));
            if let Some(host) = leases.used(&job.host.name) {
                host.hook = None;
                record(host);
            }
            // A successful hook may leave a daemon, such as the host's QEMU. What a failed one leaves keeps the lock.
            if has_succeeded {
                job.lock.unlock().map_err(|it| {
                    PoolError::Storage(format!("cannot unlock {}: {it}", job.host.name))
                })?;
            }
            Ok(())
        })
    }
}

fn describe(leases: &Leases, directory: &Directory<'_>) -> Result<Vec<HostStatus>, PoolError> {
    let (records, compromised) = (leases.0.iter(), leases.compromised());
    let shown = records.filter(|it| it.is_listed || it.lease().is_some());
    let status = |record: &Record| {
        let is_busy = matches!(record.state, State::Reimaging { .. })
            && directory.lock_host(&record.name)?.is_none();
        let compromise = compromised.get(&*record.name);
        Ok(HostStatus::of(record, leases, is_busy, compromise))
    };
    shown.map(status).collect()
}
