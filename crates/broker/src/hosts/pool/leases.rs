//! The pool's state and every decision about it. Pure.
//!
//! A host is identified by its name and address together. If either changes in `pool.yaml`, the old host is missing and a new
//! one has appeared, and nothing tells whether they are the same machine. So no new host is leased while a used one is missing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use config::cluster::Ssh;
use config::plans::Size;
use config::pool::PoolHost;
use daemon::stored::{Migration, Migrations};
use serde::{Deserialize, Serialize};

use super::PoolError;
use super::known_hosts::KnownHosts;
use crate::hosts::provider::{Acquire, Condition, Host, Listed, Release};
use crate::model::clock::Millis;

/// The formats of a [`Record`].
pub(super) const MIGRATIONS: Migrations = Migrations(&[
    Migration::Adds("`released`"),
    Migration::Adds("`seen_keys` and `hook`"),
]);
pub(super) const FORMAT: u32 = MIGRATIONS.newest();
/// How the stored reason of a host starts that failed a preflight check. No tenant has had access to it.
const UNFIT: &str = "unfit: ";
const MAX_REASON_CHARS: usize = 500;
/// Of one host. An image with a fixed key repeats the latest.
const MAX_SEEN_KEYS: usize = 30;

/// Every host that the pool has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases(pub(super) Vec<Record>);

/// What is known of one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Record {
    pub(super) name: String,
    pub(super) address: IpAddr,
    ssh: Ssh,
    /// `None` after a resize that did not finish.
    pub(super) size: Option<Size>,
    pub(super) host_key: Option<String>,
    /// The values in `pool.yaml`. Hooks override them until the operator edits them.
    configured_size: Size,
    configured_host_key: Option<String>,
    pub(super) state: State,
    /// Orders the hosts by their last release; zero if there was none.
    #[serde(default)]
    pub(super) released: u64,
    /// The fingerprints of the host keys that its earlier tenants could read, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    seen_keys: Vec<String>,
    /// Set if several machines share the leases, since they cannot see each other's locks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hook: Option<RunningHook>,
    /// Its keys in the broker's `known_hosts`, which count without `host_key`.
    #[serde(skip)]
    known_keys: Vec<String>,
    /// Its failure domain in `pool.yaml`.
    #[serde(skip)]
    pub(super) zone: Option<String>,
    /// Whether `pool.yaml` has it.
    #[serde(skip)]
    pub(super) is_listed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum State {
    /// Unused under this name and address, but possibly a used host under others.
    Unverified,
    Free,
    Leased(Lease),
    /// Recorded before the hook starts. If no hook runs, it was interrupted and the host is quarantined.
    Reimaging {
        lease: Lease,
        may_retry: bool,
    },
    Quarantined {
        lease: Lease,
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Lease {
    pub(super) cluster: String,
    pub(super) key: String,
    pub(super) tenant: String,
}

/// A hook that has started, and whose result is not recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RunningHook {
    pub(super) machine: String,
    /// When its timeout has certainly passed.
    pub(super) until: Millis,
}

impl Leases {
    /// The hosts whose hooks may be running on other machines, with those machines.
    pub(super) fn hooks_elsewhere(&self, machine: &str, now: Millis) -> BTreeMap<String, String> {
        let remote = |record: &Record| {
            let hook = record.hook.as_ref();
            let hook = hook.filter(|it| it.machine != machine && now < it.until)?;
            Some((record.name.clone(), hook.machine.clone()))
        };
        self.0.iter().filter_map(remote).collect()
    }

    /// Whether it has all records of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|it| self.0.contains(it))
    }

    /// Keeps a host that is not leased from being leased.
    pub(super) fn quarantine(&mut self, name: &str, reason: &str) -> Result<(), PoolError> {
        if let Some(used) = self.used(name) {
            return used.check_released();
        }
        for record in self
            .0
            .iter_mut()
            .filter(|it| it.is_listed && it.name == name)
        {
            let [cluster, key, tenant] = ["unknown"; 3].map(str::to_owned);
            record.state = State::Quarantined {
                lease: Lease {
                    cluster,
                    key,
                    tenant,
                },
                reason: one_line(reason),
            };
        }
        Ok(())
    }

    /// Follows the edits to `pool.yaml`.
    pub(super) fn reconcile(&mut self, hosts: &[PoolHost]) {
        let mut new: BTreeMap<_, _> = hosts
            .iter()
            .map(|it| ((it.name.clone(), it.address), it))
            .collect();
        for record in &mut self.0 {
            record.follow(new.remove(&(record.name.clone(), record.address)));
        }
        self.0.extend(new.into_values().map(Record::new));
        self.0
            .sort_by(|a, b| (&a.name, a.address).cmp(&(&b.name, b.address)));
        if self.missing().next().is_none() {
            for record in &mut self.0 {
                if record.is_listed && record.state == State::Unverified {
                    record.state = State::Free;
                }
            }
        }
    }

    pub(super) fn look_up_keys(&mut self, known: &KnownHosts) {
        for record in self.0.iter_mut().filter(|it| it.host_key.is_none()) {
            record.known_keys = known.keys(&record.ssh.known_as(record.address));
        }
    }

    /// The free hosts whose SSH host key a tenant has had, each with the reason. That tenant could pose as the host, and be
    /// sent another cluster's keys.
    pub(super) fn compromised(&self) -> BTreeMap<&str, String> {
        let mut seen = BTreeMap::new();
        for record in &self.0 {
            let current = matches!(record.state, State::Leased(_)).then(|| record.fingerprints());
            let keys = record
                .seen_keys
                .iter()
                .cloned()
                .chain(current.into_iter().flatten());
            seen.extend(keys.map(|it| (it, &record.name)));
        }
        let free = self.0.iter().filter(|it| it.state == State::Free);
        free.filter_map(|record| {
            let host = record.fingerprints().iter().find_map(|it| seen.get(it))?;
            let reason =
                format!("a tenant of {host} could read its SSH host key: give it a new one");
            Some((record.name.as_str(), reason))
        })
        .collect()
    }

    /// The used hosts that `pool.yaml` no longer has.
    pub(super) fn missing(&self) -> impl Iterator<Item = &Record> {
        let unlisted = self.0.iter().filter(|it| !it.is_listed);
        unlisted.filter(|it| it.lease().is_some())
    }

    /// The host of the request's key, or else the smallest free one that fits, or else the largest that can be resized.
    /// The preferred zone counts for more than the size.
    /// Of one size, the host that was released last is chosen last: it may be why an order failed.
    pub(super) fn acquire(
        &mut self,
        request: &Acquire,
        can_resize: bool,
    ) -> Result<&mut Record, PoolError> {
        let has_key = |it: &Record| matches!(&it.state, State::Leased(it) if it.is(&request.cluster, &request.key));
        if let Some(index) = self.0.iter().position(has_key) {
            return Ok(&mut self.0[index]);
        }
        self.check_tenant_limit(request)?;
        let compromised = self.compromised();
        let is_usable =
            |it: &Record| it.state == State::Free && !compromised.contains_key(&*it.name);
        let free = (0..self.0.len()).filter(|it| is_usable(&self.0[*it]));
        let size = |index: &usize| self.0[*index].least_size();
        let rank = |index: &usize| {
            let mut zones = request.zones.iter();
            let position = zones.position(|zone| Some(zone) == self.0[*index].zone.as_ref());
            position.unwrap_or(usize::MAX)
        };
        let suitable = free.filter(|index| can_resize || size(index) >= request.size);
        let best_rank = suitable.clone().map(|index| rank(&index)).min();
        let in_zone = suitable.filter(|index| Some(rank(index)) == best_rank);
        let fitting = in_zone.clone().filter(|it| size(it) >= request.size);
        let resizable = in_zone;
        let chosen = fitting
            .min_by_key(|it| (size(it), self.0[*it].released))
            .or_else(|| resizable.min_by_key(|it| (Reverse(size(it)), self.0[*it].released)));
        let Some(index) = chosen else {
            return Err(PoolError::NoCapacity(format!(
                "the pool has no free host of size {} or larger: see `provisioner pool status`",
                request.size
            )));
        };
        self.0[index].state = State::Leased(Lease {
            cluster: request.cluster.clone(),
            key: request.key.clone(),
            tenant: request.tenant.clone(),
        });
        Ok(&mut self.0[index])
    }

    /// The broker limits the hosts in use, but only the pool knows when a released one is clean again.
    fn check_tenant_limit(&self, request: &Acquire) -> Result<(), PoolError> {
        let is_own = |record: &&Record| {
            record
                .lease()
                .is_some_and(|lease| lease.tenant == request.tenant)
        };
        let own = || self.0.iter().filter(is_own);
        let leased = own()
            .filter(|record| matches!(record.state, State::Leased(_)))
            .count();
        let dirty = own()
            .filter(|record| record.awaits_reinstallation())
            .count();
        match request.tenant_limit {
            Some(limit) if dirty > 0 && leased + dirty >= limit => {
                Err(PoolError::OverQuota(format!(
                    "the tenant {} has {leased} hosts and {dirty} that await reinstallation, and may have {limit}: see `provisioner pool status`",
                    request.tenant
                )))
            }
            _ => Ok(()),
        }
    }

    /// The zones that have a free host.
    pub(super) fn zones(&self) -> Vec<String> {
        let free = self.0.iter().filter(|record| record.state == State::Free);
        let zones = BTreeSet::from_iter(free.filter_map(|record| record.zone.clone()));
        zones.into_iter().collect()
    }

    pub(super) fn list(&self, cluster: &str) -> Vec<Listed> {
        let listed = |record: &Record| match &record.state {
            State::Leased(lease) if lease.cluster == cluster => Some(Listed {
                key: lease.key.clone(),
                id: record.name.clone(),
            }),
            _ => None,
        };
        self.0.iter().filter_map(listed).collect()
    }

    /// The host `id`, if this key is its current or, while it is not clean, its last lease.
    pub(super) fn held(&mut self, cluster: &str, key: &str, id: &str) -> Option<&mut Record> {
        self.used(id)
            .filter(|it| it.lease().is_some_and(|it| it.is(cluster, key)))
    }

    /// The host of this name that is not clean. There is at most one, since the others stay unverified.
    pub(super) fn used(&mut self, name: &str) -> Option<&mut Record> {
        let mut named = self.0.iter_mut().filter(|it| it.name == name);
        named.find(|it| it.lease().is_some())
    }

    pub(super) fn check_name(&self, name: &str) -> Result<(), PoolError> {
        let mut named = self.0.iter().filter(|it| it.name == name);
        match named.any(|it| it.is_listed || it.lease().is_some()) {
            true => Ok(()),
            false => Err(PoolError::Rejected(format!(
                "the pool has no host {name:?}: see `provisioner pool status`"
            ))),
        }
    }

    /// Accepts the operator's word that a host is clean, or gone if `pool.yaml` no longer has it.
    pub(super) fn mark_clean(
        &mut self,
        name: &str,
        host_key: Option<String>,
    ) -> Result<(), PoolError> {
        let used = self.used(name);
        used.map_or(Ok(()), |it| it.check_released())?;
        let listed = self.0.iter().find(|it| it.is_listed && it.name == name);
        let address = listed.map(|it| it.address);
        let twin = self
            .missing()
            .find(|it| it.name != name && Some(it.address) == address);
        if let Some(Record { name: twin, .. }) = twin {
            return Err(PoolError::Rejected(format!(
                "{name} has the address of {twin}, which is not clean: mark {twin} clean first"
            )));
        }
        for record in self.0.iter_mut().filter(|it| it.name == name) {
            match record.is_listed {
                true => record.free(host_key.clone()),
                false => record.state = State::Unverified,
            }
        }
        Ok(())
    }
}

impl Record {
    fn new(host: &PoolHost) -> Self {
        Self {
            name: host.name.clone(),
            address: host.address,
            ssh: host.ssh.clone(),
            size: Some(host.size),
            host_key: host.host_key.clone(),
            configured_size: host.size,
            configured_host_key: host.host_key.clone(),
            state: State::Unverified,
            released: 0,
            seen_keys: Vec::new(),
            hook: None,
            known_keys: Vec::new(),
            zone: host.zone.clone(),
            is_listed: true,
        }
    }

    fn follow(&mut self, host: Option<&PoolHost>) {
        self.is_listed = host.is_some();
        let Some(host) = host else {
            // It may be leased under another name before it returns.
            if self.state == State::Free {
                self.state = State::Unverified;
            }
            return;
        };
        self.ssh = host.ssh.clone();
        self.zone.clone_from(&host.zone);
        if self.configured_size != host.size {
            (self.size, self.configured_size) = (Some(host.size), host.size);
        }
        if self.configured_host_key != host.host_key {
            self.host_key.clone_from(&host.host_key);
            self.configured_host_key.clone_from(&host.host_key);
        }
    }

    /// Its current lease, or the last one if it has not been reimaged since.
    pub(super) fn lease(&self) -> Option<&Lease> {
        match &self.state {
            State::Unverified | State::Free => None,
            State::Leased(lease)
            | State::Reimaging { lease, .. }
            | State::Quarantined { lease, .. } => Some(lease),
        }
    }

    /// Whether its last tenant has released it after using it, and it is not clean yet.
    pub(super) fn awaits_reinstallation(&self) -> bool {
        match &self.state {
            State::Reimaging { .. } => true,
            State::Quarantined { reason, .. } => !reason.starts_with(UNFIT),
            State::Unverified | State::Free | State::Leased(_) => false,
        }
    }

    fn fingerprints(&self) -> Vec<String> {
        let keys = self
            .host_key
            .as_ref()
            .map_or(&self.known_keys[..], std::slice::from_ref);
        let fingerprint =
            |key: &String| STANDARD_NO_PAD.encode(&digest(&SHA256, key.as_bytes()).as_ref()[..12]);
        keys.iter().map(fingerprint).collect()
    }

    pub(super) fn least_size(&self) -> Size {
        self.size.unwrap_or(Size::Small)
    }

    /// The response to `acquire`.
    pub(super) fn host(&self, can_resize: bool) -> Host {
        let sizes = Size::ALL.into_iter();
        let sizes = sizes.filter(|it| can_resize || *it <= self.least_size());
        Host {
            id: self.name.clone(),
            address: self.address,
            ssh: self.ssh.clone(),
            host_key: self.host_key.clone(),
            sizes: Some(sizes.collect()),
            zone: self.zone.clone(),
            cloud_init: false,
            location: None,
        }
    }

    /// Whether the resize hook has to run. If so, the size is unknown until the caller sets it.
    pub(super) fn begin_resize(&mut self, size: Size, can_resize: bool) -> Result<bool, PoolError> {
        if self.size == Some(size) || (!can_resize && size <= self.least_size()) {
            return Ok(false);
        }
        if !can_resize {
            return Err(PoolError::NoCapacity(format!(
                "{} cannot be resized to {size}: the pool file has no `resize` hook",
                self.name
            )));
        }
        self.check_listed()?;
        self.size = None;
        Ok(true)
    }

    /// Ends the lease if no tenant has had access to the host, which then needs no reimage.
    pub(super) fn release_if_unused(&mut self, request: &Release, is_busy: bool) {
        let State::Leased(lease) = &self.state else {
            return;
        };
        match request.condition {
            Condition::Unused if self.is_listed && !is_busy => self.state = State::Free,
            Condition::Unfit => {
                let reason = request.reason.as_deref().unwrap_or("no reason was given");
                self.state = State::Quarantined {
                    lease: lease.clone(),
                    reason: format!("{UNFIT}{}", one_line(reason)),
                };
            }
            Condition::Unused | Condition::Used => {}
        }
    }

    /// Ends the lease, and returns whether the reimage hook has to run. `is_busy`: one of its hooks is running.
    pub(super) fn release(&mut self, can_reimage: bool, is_busy: bool) -> bool {
        // One retry only: a hook that outlasts the broker's timeout would otherwise fail the release forever.
        let (lease, may_retry) = match &self.state {
            State::Leased(lease) => {
                self.seen_keys.extend(self.fingerprints());
                self.seen_keys
                    .drain(..self.seen_keys.len().saturating_sub(MAX_SEEN_KEYS));
                (lease.clone(), true)
            }
            State::Reimaging { lease, may_retry } if *may_retry && !is_busy => {
                (lease.clone(), false)
            }
            _ => return false,
        };
        let reason = if !can_reimage {
            "the pool file has no `reimage` hook"
        } else if !self.is_listed {
            "it was missing from the pool file at its release"
        } else if is_busy {
            "the resize hook was still running at its release"
        } else {
            self.state = State::Reimaging { lease, may_retry };
            return true;
        };
        let reason = reason.to_owned();
        self.state = State::Quarantined { lease, reason };
        false
    }

    /// Begins a reimage on the operator's command.
    pub(super) fn begin_reimage(&mut self) -> Result<(), PoolError> {
        self.check_released()?;
        self.check_listed()?;
        if let Some(lease) = self.lease().cloned() {
            let may_retry = false;
            self.state = State::Reimaging { lease, may_retry };
        }
        Ok(())
    }

    /// Records the hook's result: the new host key if it printed one, or why it failed. Fails if the host is quarantined.
    pub(super) fn finish_reimage(
        &mut self,
        result: Result<Option<String>, String>,
    ) -> Result<(), String> {
        let State::Reimaging { lease, .. } = self.state.clone() else {
            return result.map(drop);
        };
        let mut result = result.map(|host_key| self.free(host_key));
        if result.is_ok()
            && self
                .fingerprints()
                .iter()
                .any(|it| self.seen_keys.contains(it))
        {
            result = Err("the reimage hook kept an SSH host key that a tenant could read: make it install a new one, and print that".to_owned());
        }
        if let Err(reason) = result.clone() {
            self.state = State::Quarantined { lease, reason };
        }
        result
    }

    fn free(&mut self, host_key: Option<String>) {
        self.host_key = host_key.or(self.host_key.take());
        self.state = State::Free;
    }

    fn check_released(&self) -> Result<(), PoolError> {
        match &self.state {
            State::Leased(lease) => Err(PoolError::Rejected(format!(
                "{} is leased to the cluster {}: wait until the cluster releases it",
                self.name, lease.cluster
            ))),
            _ => Ok(()),
        }
    }

    /// No hook runs for a missing host: its name or address may belong to another machine by now.
    fn check_listed(&self) -> Result<(), PoolError> {
        match self.is_listed {
            true => Ok(()),
            false => Err(PoolError::Rejected(format!(
                "{} ({}) is missing from the pool file: restore its entry",
                self.name, self.address
            ))),
        }
    }
}

impl Lease {
    fn is(&self, cluster: &str, key: &str) -> bool {
        self.cluster == cluster && self.key == key
    }
}

fn one_line(reason: &str) -> String {
    let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
    reason.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests;
