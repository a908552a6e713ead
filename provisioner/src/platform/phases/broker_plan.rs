//! The steps of the brokers: their files, their data, and their access to the pool's hosts.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use agent::component::Component;
use agent::edge::{KNOWN_HOSTS, serial_of};
use config::cluster::Host;

use super::{BROKER_FILES, Change, Phase, Planner, is_bundle_damaged, pool};
use crate::model::bundle::MANIFEST;
use crate::model::plan::{Action, Seen, Step};
use crate::platform::model::BROKER_UNIT;
use crate::platform::model::broker::CONFIG;

impl<'a> Planner<'a> {
    pub(super) fn brokers(&mut self) {
        let platform = self.platform();
        let hosts = self.broker_hosts();
        let Some(first) = hosts
            .iter()
            .find(|it| it.host.name == platform.broker.name)
            .copied()
        else {
            return;
        };
        for seen in &hosts {
            self.bundles(seen);
            self.retained_files(seen, &hosts);
        }
        self.ssh_keys();
        let (record, is_shared) = (&platform.record, platform.has_etcd);
        let is_restoring = record.is_restoring && !record.has_broker();
        if is_restoring {
            self.restore(&first);
        } else {
            self.known_hosts(&hosts);
        }
        if is_shared && record.broker.is_some() {
            self.migrate(&first);
        }
        if !is_restoring {
            self.switch_ssh_key();
        }
        self.update_brokers();
        let without = self.part.run.without.clone();
        self.record(Phase::Broker, |it| it.absent = without);
        if self.platform().record.absent != record.absent {
            // Their list of routers has changed.
            self.update_brokers();
        }
        self.component_everywhere(Phase::Broker, "broker route");
        self.everywhere(Phase::Backups);
    }

    /// A broker that has data starts first. The leader restarts last, so that its tasks move only once.
    pub(super) fn update_brokers(&mut self) {
        let first = self.platform().broker.name;
        let leader = self.part.run.leader.clone();
        let mut hosts = self.broker_hosts();
        // A new broker could become the leader, and must wait until an old one has made the clusters admit it.
        let record = self.platform().record;
        let is_admitted = |seen: &Seen<'_>| record.brokers.contains(&seen.host.address);
        if hosts
            .iter()
            .any(|it| it.host.name == first && is_admitted(it))
        {
            hosts.retain(|it| is_admitted(it) || it.facts.has_own(BROKER_UNIT));
        }
        hosts.sort_by_key(|seen| {
            (
                Some(&seen.host.name) == leader.as_ref(),
                seen.host.name != first,
            )
        });
        for seen in &hosts {
            self.plan.components(Phase::Broker, &self.view, seen);
            self.record_store();
        }
    }

    /// Ends a restore's first round once the broker's host can reach the clusters' hosts: with the backup's SSH key, and through a
    /// provider with the broker's files too. The next round so learns whether the backup's secrets have been replaced, before any
    /// process accepts them.
    pub(super) fn backup_ssh_key(&mut self) -> ControlFlow<()> {
        let platform = self.platform();
        let (record, has_pool) = (&platform.record, platform.source.spec.pool.is_some());
        let can_ask = has_pool || platform.source.release.is_current();
        if !record.is_restoring || record.has_broker() || !can_ask {
            return ControlFlow::Continue(());
        }
        let steps_before = self.plan.steps.len();
        self.ssh_keys();
        let mut hosts = self.broker_hosts().into_iter();
        if let Some(first) = hosts.find(|it| !has_pool && it.host.name == platform.broker.name) {
            self.bundles(&first);
            // Each round of a rotation changes the brokers' files, so writing them again would end every round here.
            if record.rotation.ca_stages.is_empty() || !first.facts.files.contains_key(CONFIG) {
                self.configure(&first);
            }
        }
        match self.plan.steps.len() > steps_before {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    /// Leased hosts that were down during a rotation or a restore still have an earlier key of the broker, or a later one.
    pub(super) fn locked_out_hosts(&mut self) {
        let names = Vec::from_iter(self.part.run.locked_out.iter().cloned());
        if !names.is_empty() {
            let what = format!("give the broker access to {} again", names.join(", "));
            self.regain_hosts(Phase::Cleanup, &what, true, |host| {
                names.contains(&host.name)
            });
        }
    }

    fn regain_hosts(
        &mut self,
        phase: Phase,
        what: &str,
        is_exclusive: bool,
        is_wanted: impl Fn(&Host) -> bool,
    ) {
        let platform = self.platform();
        let mut hosts = pool::with_logins(&platform.source.spec, &platform.record);
        hosts.retain(|(host, _)| host.ssh.key.is_none() && is_wanted(host));
        let change = Change::RegainHosts {
            hosts,
            key: self.public_key(),
            is_exclusive,
        };
        self.step(
            phase,
            what,
            "they may have another key of the broker",
            change,
        );
    }

    fn public_key(&self) -> String {
        let key = self.platform().record.ssh_key;
        key.map(|key| key.public).unwrap_or_default()
    }

    /// A broker that leaves may have the only copy of a backup.
    pub(super) fn departing_brokers(&mut self) {
        let leaving = self.view.hosts_to_reset();
        let was_broker = |host: &&Host| {
            self.view
                .leaving
                .iter()
                .any(|it| it.name == host.name && it.role.is_master())
        };
        let leaving = Vec::from_iter(leaving.iter().filter(was_broker));
        if leaving.is_empty() || !self.platform().has_etcd {
            return;
        }
        let (what, reason) = (
            "wait until a broker that stays has all backups",
            "another is being removed",
        );
        self.step(
            Phase::HostRemoval,
            what,
            reason,
            Change::AwaitReplica(self.broker_names()),
        );
        for host in leaving {
            let (what, reason) = ("stop its broker", "it is not in the platform file");
            self.plan.steps.push(Step::new(
                Phase::HostRemoval,
                &host.name,
                what,
                reason,
                Action::Stop(BROKER_UNIT),
            ));
        }
    }

    pub(super) fn reinstalled_hosts(&mut self) {
        for host in pool::hosts(&self.platform().source.spec) {
            if self.part.run.reinstalled.contains(&host.name) {
                let what = format!(
                    "set up SSH to the pool's {} again, and install its missing packages",
                    host.name
                );
                self.enrol(
                    Phase::Cleanup,
                    &what,
                    "it rejects the broker's key, or needs another host key",
                    host,
                );
            }
        }
    }

    pub(super) fn ssh_keys(&mut self) {
        self.component_everywhere(Phase::Broker, "broker SSH key");
    }

    fn broker_hosts(&self) -> Vec<Seen<'a>> {
        let platform = self.platform();
        let is_broker = |seen: &&Seen<'_>| platform.brokers().any(|it| it.name == seen.host.name);
        self.view.hosts.iter().filter(is_broker).copied().collect()
    }

    fn broker_names(&self) -> Vec<String> {
        self.broker_hosts()
            .iter()
            .map(|it| it.host.name.clone())
            .collect()
    }

    fn step_on(&mut self, seen: &Seen<'_>, what: &str, reason: &str, change: Change) {
        self.plan.steps.push(Step::new(
            Phase::Broker,
            &seen.host.name,
            what,
            reason,
            Action::Platform(change),
        ));
    }

    fn bundles(&mut self, seen: &Seen<'_>) {
        let source = self.platform().source;
        let releases = source
            .spec
            .catalog
            .value
            .releases
            .iter()
            .zip(&source.bundles);
        let releases =
            releases.map(|(it, directory)| (it.version.to_string(), &it.bundle, directory));
        let own = (
            "the platform".to_owned(),
            &source.spec.bundle,
            &source.own_bundle,
        );
        for (name, bundle, directory) in
            releases.chain((!source.bundles.contains(own.2)).then_some(own))
        {
            if !seen
                .facts
                .files
                .contains_key(&format!("{directory}/{MANIFEST}"))
                || is_bundle_damaged(seen.facts, directory)
            {
                let what = format!("upload the bundle of {name}");
                let change = Change::Bundle(bundle.clone(), directory.clone());
                self.step_on(seen, &what, "the broker does not have it", change);
            }
        }
    }

    /// Bundles and files that the platform file no longer names stay, because the records of clusters may.
    fn retained_files(&mut self, seen: &Seen<'a>, hosts: &[Seen<'a>]) {
        let source = self.platform().source;
        let paths = |seen: &Seen<'a>| {
            let lines = seen.facts.answer(BROKER_FILES).unwrap_or_default().lines();
            lines.map(|it| it.trim_end_matches(MANIFEST).trim_end_matches('/'))
        };
        let mut holders = BTreeMap::new();
        for holder in hosts {
            holders.extend(paths(holder).map(|it| (it, &holder.host.name)));
        }
        let is_current = |path: &str| {
            let mut current = source.bundle_files.keys().chain(source.files.keys());
            current.any(|it| std::path::Path::new(it).starts_with(path))
        };
        for (path, from) in holders {
            if !is_current(path) && paths(seen).all(|it| it != path) {
                let change = Change::Copy {
                    from: from.clone(),
                    path: path.to_owned(),
                };
                self.step_on(
                    seen,
                    &format!("copy {path} from {from}"),
                    "clusters may still use it",
                    change,
                );
            }
        }
    }

    fn known_hosts(&mut self, hosts: &[Seen<'_>]) {
        let newest = pool::known_hosts(&self.view).to_owned();
        for seen in hosts {
            if serial_of(seen.facts.answer(KNOWN_HOSTS).unwrap_or_default()) < serial_of(&newest) {
                let change = Change::KnownHosts(newest.clone());
                self.step_on(
                    seen,
                    "update the pool's host keys",
                    "another broker has newer ones",
                    change,
                );
            }
        }
        for host in pool::to_enrol(&self.platform().source.spec, &newest) {
            let what = format!(
                "set up SSH to the pool's {}, and install its missing packages",
                host.name
            );
            self.enrol(
                Phase::Broker,
                &what,
                "the broker does not know that host",
                host,
            );
        }
    }

    fn enrol(&mut self, phase: Phase, what: &str, reason: &str, target: Host) {
        let key = self.public_key();
        let brokers = self.broker_names();
        self.step(
            phase,
            what,
            reason,
            Change::Enrol {
                target,
                brokers,
                key,
                catalog: Box::new(self.platform().source.spec.catalog.value.clone()),
            },
        );
    }

    fn restore(&mut self, seen: &Seen<'_>) {
        let platform = self.platform();
        let (is_shared, has_pool) = (platform.has_etcd, platform.source.spec.pool.is_some());
        if has_pool {
            self.use_next_ssh_key();
            let is_exclusive = self.platform().record.rotation.is_revoking_ssh_keys;
            let what = "give the broker access to the pool's hosts";
            self.regain_hosts(Phase::Broker, what, is_exclusive, |_| true);
        }
        self.configure(seen);
        self.step_on(
            seen,
            "fill the broker's store",
            "it is restored from the backup",
            Change::RestoreBroker {
                is_shared,
                has_pool,
            },
        );
        if has_pool || platform.source.release.is_current() {
            let change = Change::AdoptClusters {
                pool: has_pool
                    .then(|| pool::with_logins(&platform.source.spec, &self.platform().record)),
                since: self.part.run.backup_time,
                trusted: self.part.run.trusted_orders.clone(),
                key: self.public_key(),
            };
            let what = "adopt the clusters that have changed since the backup";
            self.step_on(seen, what, "their masters have their newest orders", change);
        }
        let what = "accept the broker's store";
        self.step_on(
            seen,
            what,
            "it is older than the clusters",
            Change::AcceptStore,
        );
        if has_pool {
            let change = Change::AskHosts(pool::logins(&platform.source.spec));
            self.step_on(
                seen,
                "ask the pool's hosts who uses them",
                "the backup knows nothing of later orders",
                change,
            );
        }
        self.record_store();
    }

    /// The record comes first, so that no later run starts a broker on the old files.
    fn migrate(&mut self, seen: &Seen<'_>) {
        let reason = "several brokers share them";
        self.record(Phase::Broker, |it| it.has_shared_broker = true);
        self.stop_broker(
            Phase::Broker,
            &seen.host.name,
            "its records must not change while they are copied",
        );
        self.configure(seen);
        let has_pool = self.platform().source.spec.pool.is_some();
        self.step_on(
            seen,
            "move the broker's records to etcd",
            reason,
            Change::MigrateBroker { has_pool },
        );
        self.record_store();
    }

    /// Writes a broker's files, and does not start it.
    fn configure(&mut self, seen: &Seen<'_>) {
        for component in Phase::Broker.components(&self.view.context(seen)) {
            let files = Component {
                unit: None,
                ready: None,
                ..component
            };
            self.plan.component(Phase::Broker, &self.view, seen, files);
        }
    }

    fn record_store(&mut self) {
        let platform = self.platform();
        let is_shared = platform.has_etcd;
        let holder = (!is_shared).then_some(platform.broker.name);
        self.record(Phase::Broker, |it| {
            (it.broker, it.has_shared_broker) = (holder, is_shared)
        });
    }
}
