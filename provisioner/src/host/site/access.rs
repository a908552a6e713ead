//! Which hosts a command may use: those of its own cluster, once it holds their locks.

use std::collections::BTreeMap;

use agent::identity::Identity;
use agent::protocol::{Answer, Request};
use anyhow::{Context as _, Result, bail};
use config::cluster::{ClusterSpec, Host};

use super::{Site, refuse};
use crate::host::environment::{Environment, Event};
use crate::model::bundle::Bundle;
use crate::model::error::Error;
use crate::model::target::Remedy;

impl<'a> Site<'a> {
    /// The remedy, as worded for the operation's target.
    pub(crate) fn advise(&self, remedy: Remedy<'_>) -> String {
        self.environment.target.advise(remedy)
    }

    /// What an operator types to run a command on a host as root.
    pub(crate) fn ssh_line(&self, host: &Host, command: &str) -> String {
        self.environment.transport.ssh_line(host, command)
    }

    /// Connects to all masters and to the workers that can be used. The others are [skipped](Site::skipped).
    ///
    /// # Errors
    /// If a master cannot be used, with the reason for every such host.
    pub(crate) fn connect_skipping_workers(
        spec: &'a ClusterSpec,
        bundle: Option<&'a Bundle>,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let (site, unreachable) = Self::reach(spec, bundle, environment)?;
        site.skip_workers(&unreachable)?;
        Ok(site)
    }

    /// Connects to all masters, and to no worker until [`Site::add_workers`].
    ///
    /// # Errors
    /// Every master that cannot be used, with the reason.
    pub(crate) fn connect_masters(
        spec: &'a ClusterSpec,
        bundle: Option<&'a Bundle>,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let mut site = Self::new(spec, bundle, environment)?;
        refuse(&site.admit(&spec.masters)?)?;
        Ok(site)
    }

    /// Connects to the workers that can be used, and skips the others.
    ///
    /// # Errors
    /// As [`Site::connect_skipping_workers`].
    pub(crate) fn add_workers(&mut self) -> Result<()> {
        let unreachable = self.admit(&self.spec.workers)?;
        self.skip_workers(&unreachable)
    }

    /// Skips these hosts. Fails if a master is among them.
    pub(crate) fn skip_workers(&self, unreachable: &BTreeMap<String, String>) -> Result<()> {
        if !unreachable.keys().all(|it| self.is_worker(it)) {
            refuse(unreachable)?;
        }
        for (host, reason) in unreachable {
            self.skip(host, reason);
        }
        Ok(())
    }

    /// Connects to the masters that can be reached, and to no worker.
    ///
    /// # Errors
    /// If none can.
    pub(crate) fn reach_masters(
        spec: &'a ClusterSpec,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let mut site = Self::new(spec, None, environment)?;
        let unreachable = site.admit(&spec.masters)?;
        if unreachable.len() == spec.masters.len() {
            let reasons = Vec::from_iter(unreachable.into_values()).join("; ");
            bail!(Error::Unreachable(format!(
                "no {} is reachable: {reasons}",
                environment.target.master()
            )));
        }
        Ok(site)
    }

    /// As [`Site::reach_masters`], but no master has to be reachable.
    pub(crate) fn try_masters(
        spec: &'a ClusterSpec,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let mut site = Self::new(spec, None, environment)?;
        site.admit(&spec.masters)?;
        Ok(site)
    }

    /// Whether `cluster.yaml` lists it under `workers`.
    pub(crate) fn is_worker(&self, host: &str) -> bool {
        self.spec.workers.iter().any(|it| it.name == host)
    }

    /// Learns the cluster's identity, and disconnects from the hosts of other clusters. Returns those, with the reasons.
    pub(super) fn identify(&mut self) -> Result<BTreeMap<String, String>> {
        let hosts: Vec<String> = self.hosts.keys().cloned().collect();
        let owners = self.on_all(&hosts, |host| self.owner(host));
        let (mut masters, mut workers) = (Vec::new(), Vec::new());
        for (host, owner) in hosts.iter().zip(&owners) {
            match owner {
                Ok(Some(owner)) if self.is_worker(host) => workers.push(owner),
                Ok(Some(owner)) => masters.push((host.as_str(), owner)),
                _ => {}
            }
        }
        self.identity = self.identity.clone().adopt(&masters, &workers)?;
        let mut refused = BTreeMap::new();
        for (host, owner) in hosts.into_iter().zip(owners) {
            if let Err(error) = owner.and_then(|it| it.map_or(Ok(()), |it| self.identity.owns(&it)))
            {
                self.hosts.remove(&host);
                self.environment.emit(&Event::Unreachable(&host));
                refused.insert(host, format!("{error:#}"));
            }
        }
        Ok(refused)
    }

    /// Connects to one host of the file, which may be new.
    pub(crate) fn connect_one(
        spec: &'a ClusterSpec,
        host: &Host,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let mut site = Self::new(spec, None, environment)?;
        refuse(&site.admit(std::slice::from_ref(host))?)?;
        Ok(site)
    }

    /// Whether a host has been given the cluster's identity.
    pub(crate) fn is_owned(&self, host: &str) -> Result<bool> {
        Ok(self.owner(host)?.is_some())
    }

    pub(super) fn owner(&self, host: &str) -> Result<Option<Identity>> {
        match self.call(host, Request::Owner)? {
            Answer::Owner(owner) => Ok(owner),
            _ => bail!("the host did not report which cluster it belongs to"),
        }
    }

    /// Takes the lock of every host that it does not hold yet, masters first, for as long as the connections live.
    ///
    /// # Errors
    /// If somebody holds one, with who that is.
    pub(crate) fn lock(&mut self, command: &str, force: bool) -> Result<()> {
        self.take_locks(command, force, false)
    }

    /// The same, but a worker that cannot be locked is [skipped](Site::skipped): its tenant can hold the lock for ever.
    ///
    /// # Errors
    /// If somebody holds that of another host.
    pub(crate) fn lock_skipping_workers(&mut self, command: &str, force: bool) -> Result<()> {
        self.take_locks(command, force, true)
    }

    fn take_locks(&mut self, command: &str, force: bool, skips_workers: bool) -> Result<()> {
        let lock = Request::Lock {
            cluster: self.identity.clone(),
            holder: self.environment.holder.clone(),
            command: command.to_owned(),
            force,
            generation: self.environment.generation,
        };
        let mut hosts: Vec<String> = self.hosts.keys().cloned().collect();
        hosts.retain(|it| !self.locked.contains(it) && !self.is_skipped(it));
        hosts.sort_by_key(|it| self.is_worker(it));
        for host in hosts {
            match self.call(&host, lock.clone()) {
                Ok(_) => drop(self.locked.insert(host)),
                Err(error) if skips_workers && self.is_worker(&host) => {
                    self.skip(&host, &format!("{error:#}"));
                }
                Err(error) if matches!(error.downcast_ref(), Some(Error::Locked(_))) => {
                    return Err(error);
                }
                Err(error) => return Err(error).context(host),
            }
        }
        self.lock = Some(lock);
        Ok(())
    }
}
