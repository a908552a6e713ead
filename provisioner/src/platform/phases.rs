//! The steps that only the platform's hosts have: the routers and their store, the brokers and their pool.
//!
//! Data is copied first, then the [`Record`] says so on every host, and only then does a process use it. An interrupted run
//! therefore repeats a copy only while nobody has changed its target.

pub(crate) mod adoption;
mod broker;
mod broker_plan;
mod execution;
pub(crate) mod pool;
mod revocation;
mod secrets;
pub(crate) mod unrevoked;

use std::ops::ControlFlow;

use agent::call::Call;
use agent::component::{Content, File};
use agent::edge::{BROKER_FILE, KNOWN_HOSTS, REGISTRY_FILE};
use agent::facts::Facts;
use config::cluster::Host;
use config::platform::FILES;

pub(crate) use self::broker::{FLEET, fleet_query, report, wait_for_rollouts};
pub(crate) use self::execution::run;
pub(crate) use self::revocation::stored_secrets_serials;
use crate::model::bundle::MANIFEST;
use crate::model::plan::Phase;
use crate::model::plan::action::PlatformChange as Change;
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render;
use crate::model::render::etcd::etcdctl;
use crate::phases::{authorities, bundle, etcd, guard, nodes, packages, record};
use crate::platform::model::PlatformPart;
use crate::platform::model::broker::SSH_KEY;
use crate::platform::model::{
    BROKER_UNIT, BUNDLES, Platform, REGISTRY_ETCD_USER, ROUTER_UNIT, Record, Store,
};

/// The query that succeeds where the broker has its data.
pub(crate) const BROKER_DATA: &str = "broker-data";
/// The one that prints the broker's public SSH key.
pub(crate) const PUBLIC_KEY: &str = "broker-public-key";
/// The one that succeeds while a router uses its embedded store.
const EMBEDDED: &str = "embedded-store";
/// The one that lists the broker's bundles, by their manifests, and its copies of the operator's files.
const BROKER_FILES: &str = "broker-files";
/// The one that shows the roles of the routers' etcd user.
const ROUTER_ROLES: &str = "router-roles";

/// This file exists on the masters from a run's first step to its last.
pub(crate) const RUN_MARKER: &str = "/var/lib/gatehouse/platform-run.json";

/// What each master is asked, by name.
pub(crate) fn queries() -> impl Iterator<Item = (String, Call)> {
    let files = [Record::PATH, KNOWN_HOSTS, RUN_MARKER, unrevoked::PATH];
    let files = files.map(|path| (path.to_owned(), Call::File(path.to_owned())));
    let shell = |script: String| Call::Command(vec!["sh".to_owned(), "-c".to_owned(), script]);
    let checks = [
        (
            BROKER_DATA,
            shell(format!(
                "test -s {BROKER_FILE} -o -s {BROKER_FILE}.migrated"
            )),
        ),
        (
            PUBLIC_KEY,
            shell(format!("ssh-keygen -y -P '' -f {SSH_KEY}")),
        ),
        (EMBEDDED, Call::IsLocked(REGISTRY_FILE.to_owned())),
        (
            BROKER_FILES,
            shell(format!(
                "ls -d {BUNDLES}/*/{MANIFEST} {FILES}/broker/*; true"
            )),
        ),
        (
            ROUTER_ROLES,
            Call::Command(etcdctl(&[
                "--command-timeout=2s",
                "--dial-timeout=1s",
                "user",
                "get",
                REGISTRY_ETCD_USER,
            ])),
        ),
    ];
    let checks = checks.map(|(name, call)| (name.to_owned(), call));
    let others = revocation::queries().chain(etcd::recovery::queries());
    files.into_iter().chain(checks).chain(others)
}

/// Whether an uploaded bundle has lost files. The query that lists them is named after its directory.
pub(crate) fn is_bundle_damaged(facts: &Facts, directory: &str) -> bool {
    let status = facts.commands.get(directory).and_then(|end| end.status);
    matches!(status, Some(1..)) && facts.files.contains_key(&format!("{directory}/{MANIFEST}"))
}

/// Plans the changes to the platform's hosts.
pub(crate) fn plan(view: &View<'_>, part: &PlatformPart) -> Plan {
    let mut it = Planner {
        view: view.clone(),
        part: part.clone(),
        plan: Plan {
            changes: part.run.changes.clone(),
            ..Plan::default()
        },
    };
    record::plan_arrivals(Phase::Inventory, view, &mut it.plan);
    it.record(Phase::Inventory, |_| {});
    packages::plan(Phase::Packages, view, &mut it.plan);
    bundle::plan(Phase::Bundle, view, &mut it.plan);
    let first = it.plan.steps.len();
    it.plan.is_partial = it.add_steps().is_break();
    // One host at a time, so that a bad binary or setting stops at the first.
    it.plan.steps[first..]
        .iter_mut()
        .for_each(|it| it.alone = true);
    it.plan
}

struct Planner<'a> {
    /// Components are rendered from this view, so [`Planner::record`] keeps its part equal to `part`.
    view: View<'a>,
    /// The platform with the record that the hosts have after the steps so far.
    part: PlatformPart,
    plan: Plan,
}

impl Planner<'_> {
    /// Breaks where the remaining steps depend on what the hosts report after these.
    fn add_steps(&mut self) -> ControlFlow<()> {
        let has_etcd = self.platform().has_etcd;
        self.returning_hosts();
        self.guards();
        self.keys();
        if has_etcd {
            if etcd::recovery::plan(Phase::Etcd, &self.view, &mut self.plan) {
                return ControlFlow::Break(());
            }
            etcd::plan(Phase::Etcd, &self.view, &mut self.plan);
            if etcd::is_asleep(&self.view) {
                return ControlFlow::Break(());
            }
            self.router_user();
        }
        self.everywhere(Phase::Setup);
        self.backup_ssh_key()?;
        let ca_stage = self.platform().record.ca_stage();
        let has_tried_unbinding = self.platform().record.rotation.has_tried_unbinding;
        self.store();
        self.routers();
        self.brokers();
        self.retire_secrets();
        self.outdate_absent_hosts();
        if !has_tried_unbinding {
            self.bindings();
        }
        self.client_ca();
        self.admission();
        self.departures();
        self.revoke_ssh_keys();
        if let Some(applied) = self.part.run.applied.clone() {
            self.record(Phase::Cleanup, |it| it.set_applied_file(applied));
        }
        if ca_stage.is_some() {
            self.record(Phase::Cleanup, |it| {
                it.rotation.ca_stages.remove(0);
                it.rotation.is_part_of_restore &= !it.rotation.ca_stages.is_empty();
            });
        }
        self.locked_out_hosts();
        // These are last, because a broken cluster, or a host that the operator cannot log in to either, ends the run.
        if self.platform().record.rotation.ca_stages.is_empty() {
            self.bindings();
        }
        self.reinstalled_hosts();
        ControlFlow::Continue(())
    }

    fn platform(&self) -> Platform {
        self.part.platform.clone()
    }

    fn everywhere(&mut self, phase: Phase) {
        for seen in &self.view.hosts {
            self.plan.components(phase, &self.view, seen);
        }
    }

    /// Updates one component on every host, apart from the phase's own [parts](Phase::parts).
    fn component_everywhere(&mut self, phase: Phase, name: &str) {
        for seen in &self.view.hosts {
            for component in render::components_named(&self.view.context(seen), |part| part == name)
            {
                self.plan.component(phase, &self.view, seen, component);
            }
        }
    }

    fn record(&mut self, phase: Phase, change: impl FnOnce(&mut Record)) {
        self.part.platform.record.change(change);
        self.view.part = self.part.clone().into();
        self.component_everywhere(phase, "platform record");
    }

    /// Adds a step on a broker's host.
    fn step(&mut self, phase: Phase, what: &str, reason: &str, change: Change) {
        self.plan.steps.push(Step::new(
            phase,
            &self.platform().broker.name,
            what,
            reason,
            Action::Platform(change),
        ));
    }

    fn stop_broker(&mut self, phase: Phase, host: &str, reason: &str) {
        self.plan.steps.push(
            Step::new(
                phase,
                host,
                "stop the broker",
                reason,
                Action::Stop(BROKER_UNIT),
            )
            .interrupting("orders"),
        );
    }

    /// The broker of a host that was left out may accept old passwords. It must not run when the guards admit that host again.
    fn returning_hosts(&mut self) {
        let absent = self.platform().record.absent;
        for seen in self.view.hosts.clone() {
            if absent.contains(&seen.host.name) && seen.facts.has_own(BROKER_UNIT) {
                let (what, reason) = ("stop its broker", "it may have outdated secrets");
                let step = Step::new(
                    Phase::NodeGuard,
                    &seen.host.name,
                    what,
                    reason,
                    Action::Stop(BROKER_UNIT),
                );
                self.plan.steps.push(step);
            }
        }
    }

    fn router_user(&mut self) {
        let has_role = |roles: &str| {
            roles
                .split_once("Roles:")
                .is_some_and(|it| it.1.contains(REGISTRY_ETCD_USER))
        };
        let exists = self
            .view
            .masters()
            .any(|it| it.facts.answer(ROUTER_ROLES).is_some_and(has_role));
        if !exists && self.platform().has_etcd {
            let (what, reason) = (
                "add the routers' etcd user",
                "they must not reach the broker's records",
            );
            self.step(Phase::Etcd, what, reason, Change::AddRouterUser);
        }
    }

    fn guards(&mut self) {
        guard::plan_arrivals(Phase::NodeGuard, &self.view, &mut self.plan);
    }

    fn keys(&mut self) {
        let mut component = authorities::component();
        for File { path, content, .. } in &mut component.files {
            if let Some(text) = self.part.run.keys.get(path) {
                *content = Content::Text(text.clone());
            }
        }
        for seen in self.view.masters() {
            self.plan
                .component(Phase::Pki, &self.view, seen, component.clone());
        }
    }

    fn store(&mut self) {
        let Platform {
            record,
            has_etcd,
            broker,
            ..
        } = self.platform();
        if let Some(backup) = self
            .part
            .run
            .backup
            .clone()
            .filter(|_| !record.has_broker())
        {
            self.step(
                Phase::Store,
                "unpack the backup",
                "no host has the broker's data",
                Change::Unpack(backup),
            );
        }
        // If its router has failed to switch, an earlier copy is outdated.
        let embedded = self
            .view
            .hosts
            .iter()
            .find(|it| it.facts.answer(EMBEDDED).is_some());
        match embedded
            .map(|it| Store::Embedded(it.host.name.clone()))
            .or(record.store)
        {
            None if record.is_restoring => self.step(
                Phase::Store,
                "restore the route registry",
                "its store is new",
                Change::RestoreRegistry,
            ),
            Some(Store::Embedded(host)) if has_etcd => {
                self.stop_broker(
                    Phase::Store,
                    &host,
                    "the route registry must not change while it is copied",
                );
                let (what, reason) = (
                    "copy the route registry to etcd",
                    "several routers share it",
                );
                self.plan.steps.push(Step::new(
                    Phase::Store,
                    &host,
                    what,
                    reason,
                    Action::Platform(Change::MigrateRegistry),
                ));
            }
            _ => {}
        }
        self.record(Phase::Store, |it| {
            it.store = Some(if has_etcd {
                Store::Etcd
            } else {
                Store::Embedded(broker.name)
            })
        });
    }

    /// A running router restarts only for a new unit file, also after a failed upgrade.
    fn routers(&mut self) {
        let mut hosts = self.view.hosts.clone();
        // Registrars must reach a copied store before their routes expire in it.
        hosts.sort_by_key(|it| !it.facts.has_own(ROUTER_UNIT));
        for seen in &hosts {
            let first = self.plan.steps.len();
            self.plan.components(Phase::Routers, &self.view, seen);
            if let Some(Step {
                action: Action::Component(_, change),
                interrupts,
                ..
            }) = self.plan.steps.get_mut(first)
                && seen.facts.is_active(ROUTER_UNIT)
                && change.write.iter().all(|it| it.live)
            {
                (change.restart, *interrupts) = (false, None);
            }
        }
    }

    fn admission(&mut self) {
        let platform = self.platform();
        let rotation = &platform.record.rotation;
        let has_new_routers = platform.record.routers != platform.router_addresses();
        let has_new_brokers = !platform.record.brokers.is_empty()
            && platform.record.brokers != platform.broker_addresses();
        // The first apply with a bundle that knows the brokers' addresses upgrades an earlier release.
        let is_upgrade = !platform.record.routers.is_empty()
            && platform.record.brokers.is_empty()
            && platform.source.release.is_current();
        if is_upgrade && platform.source.spec.pool.is_some() {
            let (what, reason) = (
                "switch off SSH passwords on the pool's hosts",
                "a neighbour could guess one",
            );
            self.step(
                Phase::Clusters,
                what,
                reason,
                Change::DisablePasswords(pool::logins(&platform.source.spec)),
            );
        }
        if has_new_routers || has_new_brokers || rotation.ca_serial != rotation.clusters_ca_serial {
            let change = Change::RollOut {
                skip: self.part.run.skip.clone(),
                is_restored: platform.record.is_restoring || rotation.is_part_of_restore,
            };
            let (what, reason) = match has_new_routers {
                true => (
                    "update the routers of all clusters",
                    "their node guards admit only the routers that they know",
                ),
                false if has_new_brokers => (
                    "update the brokers of all clusters",
                    "their node guards admit SSH only from the brokers that they know",
                ),
                false => (
                    "update the CAs that all clusters trust",
                    "the route registry's are being replaced",
                ),
            };
            self.step(Phase::Clusters, what, reason, change);
        }
        self.record(Phase::Clusters, |it| {
            (it.routers, it.is_restoring) = (platform.router_addresses(), false);
            it.brokers = platform.broker_addresses();
            it.rotation.clusters_ca_serial = it.rotation.ca_serial;
        });
        if has_new_brokers {
            self.update_brokers();
        }
        if self.platform().record != platform.record {
            self.guards();
        }
    }

    fn departures(&mut self) {
        self.departing_brokers();
        let is_router = |host: &Host| self.part.platform.record.routers.contains(&host.address);
        for host in Vec::from_iter(self.view.hosts_to_reset().into_iter().filter(is_router)) {
            let step = Step::new(
                Phase::HostRemoval,
                &host.name,
                "drain its router",
                "it is not in the platform file",
                Action::Stop(ROUTER_UNIT),
            );
            self.plan.steps.push(
                step.interrupting("clients that still use its address: remove that from DNS first"),
            );
        }
        for records in self.view.leaving_by_host() {
            nodes::plan_host_removal(Phase::HostRemoval, &self.view, records, &mut self.plan);
        }
        guard::plan_departures(Phase::Cleanup, &self.view, &mut self.plan);
    }
}
