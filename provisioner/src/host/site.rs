//! The session: all hosts of a cluster, connected. [`Kube`], [`Etcd`] and [`KeyStore`] work through it.

mod access;
mod commands;
mod etcd;
mod keys;
mod kube;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use agent::facts::{Facts, Query};
use agent::identity::Identity;
use agent::protocol::{Answer, NewFile, Request, Told};
use anyhow::{Context as _, Result, anyhow, bail};
use config::cluster::{ClusterSpec, Host};

pub(crate) use self::commands::Refusal;
pub(crate) use self::etcd::Etcd;
pub(crate) use self::keys::KeyStore;
pub(crate) use self::kube::{Kube, Token};
use crate::host::edge::Edge;
use crate::host::environment::{Environment, Event};
use crate::host::remote::{Connection, Failure, Trouble};
use crate::host::wait;
use crate::model::bundle::Bundle;
use crate::model::error::Error;
use crate::model::plan::Step;
use crate::model::untrusted;
pub(crate) use daemon::parallel::all;

/// How long a command on a host may take.
const COMMAND_SECONDS: u64 = 180;

/// All hosts of a cluster, connected.
pub(crate) struct Site<'a> {
    /// What should be.
    pub spec: &'a ClusterSpec,
    /// Everything that is installed; not needed where nothing is.
    pub bundle: Option<&'a Bundle>,
    /// The route registry of the edge, if the file names one.
    pub edge: Option<Edge>,
    /// The caller's SSH client, state directory, cancel token and callbacks.
    pub environment: &'a Environment<'a>,
    /// The cluster that all connected hosts belong to, unless they are new.
    pub identity: Identity,
    hosts: BTreeMap<String, Connected>,
    locked: BTreeSet<String>,
    /// How locks are taken, once one was.
    lock: Option<Request>,
    skipped: Mutex<BTreeMap<String, String>>,
    /// The skipped hosts that are not contacted at all.
    given_up: Mutex<BTreeSet<String>>,
    standby: Mutex<Vec<storage::Standby>>,
}

struct Connected {
    host: Host,
    /// Another one after a reboot.
    remote: Mutex<Option<Arc<dyn Connection>>>,
}

impl<'a> Site<'a> {
    /// Connects to all hosts of the file, at the same time.
    ///
    /// # Errors
    /// Every host that cannot be reached, with the reason.
    pub(crate) fn connect(
        spec: &'a ClusterSpec,
        bundle: Option<&'a Bundle>,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        let (site, unreachable) = Self::reach(spec, bundle, environment)?;
        refuse(&unreachable)?;
        Ok(site)
    }

    /// As [`Site::connect`], with those that can be reached, and the reason for each of the others.
    ///
    /// # Errors
    /// If the file's registry makes no sense, or its masters belong to different clusters.
    pub(crate) fn reach(
        spec: &'a ClusterSpec,
        bundle: Option<&'a Bundle>,
        environment: &'a Environment<'a>,
    ) -> Result<(Self, BTreeMap<String, String>)> {
        let mut site = Self::new(spec, bundle, environment)?;
        let hosts: Vec<Host> = spec.hosts().map(|(_, host)| host.clone()).collect();
        let unreachable = site.admit(&hosts)?;
        Ok((site, unreachable))
    }

    fn new(
        spec: &'a ClusterSpec,
        bundle: Option<&'a Bundle>,
        environment: &'a Environment<'a>,
    ) -> Result<Self> {
        Ok(Self {
            spec,
            bundle,
            edge: spec.registry.as_ref().map(Edge::new).transpose()?,
            environment,
            identity: Identity::generate(spec)?,
            hosts: BTreeMap::new(),
            locked: BTreeSet::new(),
            lock: None,
            skipped: Mutex::default(),
            given_up: Mutex::default(),
            standby: Mutex::default(),
        })
    }

    /// Connects to hosts of the file. Returns those that cannot be used, with the reasons.
    fn admit(&mut self, hosts: &[Host]) -> Result<BTreeMap<String, String>> {
        let mut unreachable = self.join(hosts)?;
        unreachable.extend(self.identify()?);
        Ok(unreachable)
    }

    /// Connects to more hosts, such as those that leave.
    ///
    /// # Errors
    /// Every host that cannot be reached, with the reason.
    pub(crate) fn add(&mut self, hosts: &[Host]) -> Result<()> {
        refuse(&self.join(hosts)?)
    }

    /// Checks that hosts outside the file can be reached, and disconnects from them again.
    ///
    /// # Errors
    /// As [`Site::add`].
    pub(crate) fn probe(&mut self, hosts: &[Host]) -> Result<()> {
        let result = self.add(hosts);
        self.disconnect(hosts);
        result
    }

    pub(crate) fn disconnect(&mut self, hosts: &[Host]) {
        self.hosts
            .retain(|name, _| hosts.iter().all(|it| it.name != *name));
    }

    fn join(&mut self, hosts: &[Host]) -> Result<BTreeMap<String, String>> {
        let new: Vec<&Host> = hosts
            .iter()
            .filter(|host| !self.hosts.contains_key(&host.name))
            .collect();
        let ends = all(&new, |host| self.log_in(host));
        // An interrupted login says nothing about its host.
        if ends.iter().any(|it| matches!(it, Err(Trouble::Cancelled))) {
            self.environment.cancel.check()?;
        }
        let mut unreachable = BTreeMap::new();
        for (host, end) in new.into_iter().zip(ends) {
            match end {
                Ok(remote) => {
                    let connected = Connected {
                        host: host.clone(),
                        remote: Mutex::new(Some(Arc::from(remote))),
                    };
                    self.hosts.insert(host.name.clone(), connected);
                }
                Err(error) => {
                    let reason = error.to_string();
                    // Callers put the name in front.
                    let reason = reason
                        .strip_prefix(&format!("{}: ", host.name))
                        .unwrap_or(&reason);
                    self.environment.emit(&Event::Unreachable(&host.name));
                    unreachable.insert(host.name.clone(), reason.to_owned());
                }
            }
        }
        Ok(unreachable)
    }

    fn log_in(&self, host: &Host) -> Result<Box<dyn Connection>, Trouble> {
        let Environment {
            transport, cancel, ..
        } = self.environment;
        wait::reporting(self.environment, &host.name, "the SSH login", || {
            transport.connect(host, cancel)
        })
    }

    /// Connects anew to a host that has been off, and locks it again if it was.
    ///
    /// # Errors
    /// If it cannot be reached, or somebody else has locked it.
    pub(crate) fn reconnect(&self, name: &str) -> Result<()> {
        let found = self.connected(name)?;
        // With the old connection ends its lock.
        held(&found.remote).take();
        let remote = self.log_in(&found.host)?;
        *held(&found.remote) = Some(Arc::from(remote));
        match &self.lock {
            Some(lock) if self.locked.contains(name) => self.call(name, lock.clone()).map(drop),
            _ => Ok(()),
        }
    }

    /// Leaves a host as it is; the plan's other steps for it are not taken.
    pub(crate) fn skip(&self, host: &str, reason: &str) {
        held(&self.skipped).insert(host.to_owned(), reason.to_owned());
    }

    /// Skips a host, and stops updating its node guard too.
    pub(crate) fn give_up(&self, host: &str, reason: &str) {
        held(&self.skipped)
            .entry(host.to_owned())
            .and_modify(|it| *it = format!("{it}\n  {reason}"))
            .or_insert_with(|| reason.to_owned());
        held(&self.given_up).insert(host.to_owned());
    }

    /// Whether a host is still inspected and learns whom to admit. A skipped one does if it is locked and responds.
    pub(crate) fn is_usable(&self, host: &str) -> bool {
        !self.is_skipped(host) || self.is_responsive(host)
    }

    /// The hosts that stay [usable](Site::is_usable) when they are skipped.
    pub(crate) fn responsive_hosts(&self) -> BTreeSet<String> {
        self.locked
            .iter()
            .filter(|host| self.is_responsive(host))
            .cloned()
            .collect()
    }

    fn is_responsive(&self, host: &str) -> bool {
        self.locked.contains(host)
            && !held(&self.given_up).contains(host)
            && self.remote(host).is_ok_and(|it| !it.is_lost())
    }

    /// Whether a step's host takes it.
    pub(crate) fn takes(&self, step: &Step) -> bool {
        !self.is_skipped(&step.host) || step.despite_skip && self.is_usable(&step.host)
    }

    /// Starts the next stage of an operation: only these hosts are skipped.
    pub(crate) fn start_stage(&self, skipped: BTreeMap<String, String>) {
        *held(&self.skipped) = skipped;
        held(&self.given_up).clear();
    }

    /// Whether a host is left as it is.
    pub(crate) fn is_skipped(&self, host: &str) -> bool {
        held(&self.skipped).contains_key(host)
    }

    /// The hosts that are left as they are, with the reasons.
    pub(crate) fn skipped(&self) -> BTreeMap<String, String> {
        held(&self.skipped).clone()
    }

    fn connected(&self, name: &str) -> Result<&Connected> {
        let found = self.hosts.get(name);
        found.with_context(|| format!("unknown host {name}"))
    }

    fn remote(&self, name: &str) -> Result<Arc<dyn Connection>> {
        let remote = held(&self.connected(name)?.remote).clone();
        remote.with_context(|| format!("{name} is disconnected"))
    }

    /// Does something on hosts at the same time; results in their order.
    pub(crate) fn on_all<R: Send>(
        &self,
        hosts: &[String],
        action: impl Fn(&str) -> R + Sync,
    ) -> Vec<R> {
        all(hosts, |host| action(host))
    }

    /// Asks a host for facts.
    ///
    /// # Errors
    /// If it does not answer.
    pub(crate) fn facts(&self, host: &str, query: Query) -> Result<Facts> {
        match self.call(host, Request::Facts(query))? {
            Answer::Facts(facts) => Ok(*facts),
            _ => bail!("the host did not report its state"),
        }
    }

    /// The Kubernetes API, through any master whose API server is ready.
    #[must_use]
    pub(crate) fn kube(&self) -> Kube<'_> {
        Kube::new(self)
    }

    /// etcd, through the member on a master.
    #[must_use]
    pub(crate) fn etcd<'b>(&'b self, host: &'b str) -> Etcd<'b> {
        Etcd::new(self, host)
    }

    /// A host by its name.
    ///
    /// # Errors
    /// If there is none of that name.
    pub(crate) fn host(&self, name: &str) -> Result<&Host> {
        Ok(&self.connected(name)?.host)
    }

    /// Names of all masters of the file.
    pub(crate) fn masters(&self) -> impl Iterator<Item = &str> {
        self.spec.masters.iter().map(|host| host.name.as_str())
    }

    /// The masters that this run has a connection to.
    pub(crate) fn connected_masters(&self) -> impl Iterator<Item = &str> {
        self.masters().filter(|name| self.host(name).is_ok())
    }

    /// Asks a host's agent, and shows what it waits for.
    ///
    /// # Errors
    /// What the host says, with the end of its log, or that it is gone.
    pub(crate) fn call(&self, host: &str, request: Request) -> Result<Answer> {
        let remote = self.remote(host)?;
        let answer = remote.call(&request, &mut |told: &Told| {
            if let Told::Waiting {
                what,
                seconds,
                error,
            } = told
            {
                self.say(host, &format!("waiting for {what} ({seconds} s): {error}"));
            }
        });
        if let Ok(Answer::Held(holder)) = answer {
            return Err(anyhow::anyhow!(holder).context(Error::Locked(host.to_owned())));
        }
        answer.map_err(|Failure { error, log }| {
            let message = error + &untrusted::quoted(&log);
            match remote.is_lost() {
                true => {
                    self.environment.emit(&Event::Unreachable(host));
                    anyhow!(Error::Unreachable(message))
                }
                false => anyhow!(message),
            }
        })
    }

    /// Tells people something about a host.
    pub(crate) fn say(&self, host: &str, text: &str) {
        self.environment.emit(&Event::Progress { host, text });
    }

    /// Puts files in place.
    ///
    /// # Errors
    /// As [`Site::call`].
    pub(crate) fn write(&self, host: &str, files: Vec<NewFile>) -> Result<()> {
        self.call(host, Request::Write(files)).map(drop)
    }

    /// Sends items of the bundle to a host's store, after removing old ones from it.
    ///
    /// # Errors
    /// If one is damaged, here or there, or does not arrive.
    pub(crate) fn send(&self, host: &str, items: &[String]) -> Result<()> {
        let bundle = self.bundle.context("there is no bundle")?;
        let current = bundle.items().iter().map(|item| item.sha256.clone());
        self.call(host, Request::Prune(current.collect()))?;
        self.upload(host, bundle, items)
    }

    /// Sends those of a bundle's items that a host's store lacks.
    pub(crate) fn upload(&self, host: &str, bundle: &Bundle, items: &[String]) -> Result<()> {
        let remote = self.remote(host)?;
        let wanted = items.iter().filter_map(|item| bundle.item(item));
        let hashes = wanted.map(|item| item.sha256.clone()).collect();
        let Answer::Lacks(lacking) = self.call(host, Request::Lacks(hashes))? else {
            bail!("{host} did not report which items its store lacks");
        };
        let checked = self.environment.state.checked();
        for (index, name) in items.iter().enumerate() {
            let item = bundle.item(name);
            let item = item.with_context(|| format!("the bundle lacks {name}"))?;
            if lacking.contains(&item.sha256) {
                let count = items.len();
                self.say(host, &format!("{}/{count} {name}", index + 1));
                let bytes = &mut bundle.reader(item)?;
                let blake3 = checked.blake3(&item.sha256);
                remote
                    .put(&item.sha256, blake3, item.is_program(), item.bytes, bytes)
                    .with_context(|| name.clone())?;
            }
        }
        Ok(())
    }

    /// Sends something that is in no bundle to a host's store.
    ///
    /// # Errors
    /// As [`Site::send`].
    pub(crate) fn put(
        &self,
        host: &str,
        sha256: &str,
        bytes: u64,
        mut content: impl Read,
    ) -> Result<()> {
        let remote = self.remote(host)?;
        Ok(remote.put(sha256, None, false, bytes, &mut content)?)
    }
}

/// What a panic elsewhere left is whole: each value is replaced at once.
fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn refuse(unreachable: &BTreeMap<String, String>) -> Result<()> {
    if unreachable.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = unreachable
        .iter()
        .map(|(host, reason)| format!("{host}: {reason}"))
        .collect();
    bail!(Error::Unreachable(lines.join("\n")))
}
