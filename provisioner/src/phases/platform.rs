//! The steps that only edge hosts have: the routers and their store, the broker and its pool.
//!
//! Data is copied first, then the [`Record`] says so on every host, and only then does a process use it. An interrupted run
//! therefore repeats a copy only while nobody has changed its target.

mod broker;
pub(crate) mod pool;

use agent::call::Call;
use agent::component::{Component, Content, File};
use agent::edge::{BROKER_FILE, KNOWN_HOSTS, REGISTRY_FILE, SNAPSHOT};
use agent::facts::Facts;
use anyhow::Result;

pub(crate) use self::broker::{FLEET, fleet_query, wait_for_rollouts};
use super::{CLOSING, Phase, authorities, bundle, etcd, guard, nodes, record};
use crate::backup::platform as archive;
use crate::host::site::Site;
use crate::model::bundle::MANIFEST;
use crate::model::plan::action::PlatformChange as Change;
use crate::model::plan::{Action, Plan, Step, View};
use crate::model::render::platform::{
    BROKER_UNIT, Platform, ROUTER_UNIT, Record, STORE_CONFIG, Store,
};

/// The query that succeeds where the broker has its data.
pub(crate) const BROKER_DATA: &str = "broker-data";
/// The one that succeeds while a router uses its embedded store.
const EMBEDDED: &str = "embedded-store";

/// What each edge host is asked, by name.
pub(crate) fn queries() -> impl Iterator<Item = (String, Call)> {
    let files = [Record::PATH, KNOWN_HOSTS].map(|path| (path, Call::File(path.to_owned())));
    let has_data = ["test", "-s", BROKER_FILE].map(str::to_owned);
    let checks = [
        (BROKER_DATA, Call::Command(has_data.into())),
        (EMBEDDED, Call::IsLocked(REGISTRY_FILE.to_owned())),
    ];
    files
        .into_iter()
        .chain(checks)
        .map(|(name, call)| (name.to_owned(), call))
}

/// Whether an uploaded bundle has lost files. The query that lists them is named after its directory.
pub(crate) fn is_bundle_damaged(facts: &Facts, directory: &str) -> bool {
    let status = facts.commands.get(directory).and_then(|end| end.status);
    matches!(status, Some(1..)) && facts.files.contains_key(&format!("{directory}/{MANIFEST}"))
}

/// The plan for a view that has a [`View::platform`].
pub(crate) fn plan(view: &View<'_>) -> Plan {
    let mut it = Planner {
        view: view.clone(),
        plan: Plan {
            changes: view.extras.changes.clone(),
            ..Plan::default()
        },
    };
    record::plan_arrivals(&Phase::named("record", &[]), view, &mut it.plan);
    it.record("record", |_| {});
    bundle::plan(&Phase::named("bundle", &[]), view, &mut it.plan);
    let first = it.plan.steps.len();
    it.guards();
    it.keys();
    if it.platform().has_etcd {
        etcd::plan(&Phase::named("etcd", &["etcd"]), view, &mut it.plan);
        if etcd::is_asleep(view) {
            return Plan {
                is_partial: true,
                ..it.plan
            };
        }
    }
    it.everywhere(&Phase::named("setup", &["tools", "certificates"]));
    it.store();
    it.routers();
    it.broker();
    it.bindings();
    it.admission();
    it.departures();
    if let Some(applied) = view.extras.applied.clone() {
        it.record(CLOSING, |it| (it.fields, it.edits) = applied);
    }
    // Last, because a host that the operator cannot log in to either ends the run.
    it.reinstalled_hosts();
    // One host at a time, so that a bad binary or setting stops at the first.
    it.plan.steps[first..]
        .iter_mut()
        .for_each(|it| it.alone = true);
    it.plan
}

struct Planner<'a> {
    /// Its record is that after the steps so far.
    view: View<'a>,

    plan: Plan,
}

impl Planner<'_> {
    fn platform(&self) -> Platform {
        self.view
            .platform
            .clone()
            .expect("the view is of a platform")
    }

    fn everywhere(&mut self, phase: &Phase) {
        for seen in &self.view.hosts {
            self.plan.components(phase, &self.view, seen);
        }
    }

    fn record(&mut self, name: &'static str, change: impl FnOnce(&mut Record)) {
        if let Some(platform) = &mut self.view.platform {
            platform.record.change(change);
        }
        self.everywhere(&Phase::named(name, &["platform record"]));
    }

    /// Adds a step on the broker's host.
    fn step(&mut self, phase: &'static str, what: &str, reason: &str, change: Change) {
        self.plan.steps.push(Step::new(
            phase,
            &self.platform().broker.name,
            what,
            reason,
            Action::Platform(change),
        ));
    }

    fn stop_broker(&mut self, phase: &'static str, host: &str, reason: &str) {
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

    fn guards(&mut self) {
        guard::plan_arrivals(
            &Phase::named("guard", &["nodeguard"]),
            &self.view,
            &mut self.plan,
        );
    }

    fn keys(&mut self) {
        let mut component = authorities::component();
        for File { path, content, .. } in &mut component.files {
            if let Some(text) = self.view.extras.keys.get(path) {
                *content = Content::Text(text.clone());
            }
        }
        for seen in &self.view.hosts {
            self.plan.component(
                &Phase::named("authorities", &[]),
                &self.view,
                seen,
                component.clone(),
            );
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
            .view
            .extras
            .backup
            .clone()
            .filter(|_| record.broker.is_none())
        {
            self.step(
                "store",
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
                "store",
                "restore the route registry",
                "its store is new",
                Change::RestoreRegistry,
            ),
            Some(Store::Embedded(host)) if has_etcd => {
                self.stop_broker(
                    "store",
                    &host,
                    "the route registry must not change while it is copied",
                );
                let (what, reason) = (
                    "copy the route registry to etcd",
                    "several routers share it",
                );
                self.plan.steps.push(Step::new(
                    "store",
                    &host,
                    what,
                    reason,
                    Action::Platform(Change::MigrateRegistry),
                ));
            }
            _ => {}
        }
        self.record("store", |it| {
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
            self.plan
                .components(&Phase::named("routers", &["router"]), &self.view, seen);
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

    fn broker(&mut self) {
        const PHASE: Phase = Phase::named("broker", &["broker"]);
        let Platform {
            source,
            record,
            broker,
            ..
        } = self.platform();
        let Some(seen) = self
            .view
            .hosts
            .iter()
            .find(|it| it.host.name == broker.name)
            .copied()
        else {
            return;
        };
        for (release, directory) in source
            .spec
            .catalog
            .value
            .releases
            .iter()
            .zip(&source.bundles)
        {
            if !seen
                .facts
                .files
                .contains_key(&format!("{directory}/{MANIFEST}"))
                || is_bundle_damaged(seen.facts, directory)
            {
                let change = Change::Bundle(release.bundle.clone(), directory.clone());
                self.step(
                    PHASE.name,
                    &format!("upload the bundle of {}", release.version),
                    "the broker does not have it",
                    change,
                );
            }
        }
        let old_host = record.broker.clone().filter(|it| *it != broker.name);
        if let Some(old) = &old_host {
            self.stop_broker(PHASE.name, old, "its host is being removed");
            self.step(
                PHASE.name,
                &format!("copy the broker's data from {old}"),
                "the broker moves here",
                Change::Fetch(old.clone(), source.bundles.clone()),
            );
        }
        if old_host.is_some() || record.is_restoring && record.broker.is_none() {
            for component in PHASE.components(&self.view.context(&seen)) {
                self.plan.component(
                    &PHASE,
                    &self.view,
                    &seen,
                    Component {
                        unit: None,
                        ready: None,
                        ..component
                    },
                );
            }
            self.step(
                PHASE.name,
                "fill the broker's store",
                "its data was copied here",
                Change::RestoreBroker {
                    is_old: old_host.is_none(),
                },
            );
            self.record(PHASE.name, |it| it.broker = Some(broker.name.clone()));
        } else {
            for host in pool::to_enrol(&source.spec, seen.facts) {
                let what = format!("set up SSH to the pool's {}", host.name);
                self.step(
                    PHASE.name,
                    &what,
                    "the broker does not know that host",
                    Change::Enrol(host),
                );
            }
        }
        self.everywhere(&Phase::named(PHASE.name, &["broker fence"]));
        self.plan.components(&PHASE, &self.view, &seen);
        self.record(PHASE.name, |it| it.broker = Some(broker.name));
        self.everywhere(&Phase::named(PHASE.name, &["broker route"]));
    }

    fn bindings(&mut self) {
        for account in self.view.extras.unbind.clone() {
            let what = format!("revoke the bindings of {account}");
            self.step(
                "broker",
                &what,
                "they were made with its old password",
                Change::Unbind(account),
            );
            if let Some(step) = self.plan.steps.last_mut() {
                step.interrupts = Some("all that uses their kubeconfigs".to_owned());
            }
        }
    }

    fn reinstalled_hosts(&mut self) {
        for host in pool::hosts(&self.platform().source.spec) {
            if self.view.extras.reinstalled.contains(&host.name) {
                let what = format!("set up SSH to the pool's {} again", host.name);
                self.step(
                    CLOSING,
                    &what,
                    "it rejects the broker's key, or needs another host key",
                    Change::Enrol(host),
                );
            }
        }
    }

    fn admission(&mut self) {
        const NAME: &str = "clusters";
        let platform = self.platform();
        if platform.record.routers != platform.router_addresses() {
            let change = Change::RollOut {
                skip: self.view.extras.skip.clone(),
                is_restored: platform.record.is_restoring,
            };
            self.step(
                NAME,
                "update the routers of all clusters",
                "their node guards admit only the routers that they know",
                change,
            );
        }
        self.record(NAME, |it| {
            (it.routers, it.is_restoring) = (platform.router_addresses(), false)
        });
        if self.platform().record != platform.record {
            self.guards();
        }
    }

    fn departures(&mut self) {
        for host in self.view.hosts_to_reset() {
            let step = Step::new(
                "departures",
                &host.name,
                "drain its router",
                "it is not in the platform file",
                Action::Stop(ROUTER_UNIT),
            );
            self.plan.steps.push(
                step.interrupting("clients that still use its address: remove that from DNS first"),
            );
        }
        nodes::plan_departures(&Phase::named("departures", &[]), &self.view, &mut self.plan);
        guard::plan_departures(
            &Phase::named(CLOSING, &["nodeguard"]),
            &self.view,
            &mut self.plan,
        );
    }
}

/// Runs [`Action::Platform`].
pub(crate) fn run(site: &Site<'_>, host: &str, change: &Change) -> Result<()> {
    const STATE: &str = "/var/lib/gatehouse/router";
    let fill_store =
        || archive::copy_registry(site, host, &format!("{SNAPSHOT}/registry"), STORE_CONFIG);
    match change {
        Change::Bundle(bundle, directory) => broker::upload_bundle(site, host, bundle, directory),
        Change::Unpack(backup) => {
            site.stop(host, BROKER_UNIT)?;
            archive::unpack(site, host, &mut archive::open(backup)?.1)
        }
        Change::Fetch(from, without) => {
            archive::pack(site, from, without, |it| archive::unpack(site, host, it))
        }
        Change::RestoreRegistry => {
            let create = ["install", "-dm700", "-ogatehouse", "-ggatehouse", STATE];
            site.run(host, &create, "")?;
            fill_store().map(drop)
        }
        Change::MigrateRegistry => {
            archive::snapshot_registry(site, host, true)?;
            if !fill_store()? {
                // The router would reject a store with another ID. It has no cluster to serve.
                site.stop(host, ROUTER_UNIT)?;
                let routes = format!("{STATE}/last-known-routes.jsonl");
                site.run(host, &["rm", "-f", &routes], "")?;
            }
            archive::discard_snapshot(site, host)
        }
        Change::RestoreBroker { is_old } => broker::restore(site, host, *is_old),
        Change::Unbind(account) => {
            broker::fleet(site, host, &["unbind", "--yes", "--account", account]).map(drop)
        }
        Change::Enrol(target) => pool::enrol(site, host, target),
        Change::RollOut {
            skip,
            is_restored: false,
        } => broker::roll_out(site, host, skip),
        Change::RollOut { skip, .. } => {
            broker::fleet(site, host, &["resume"])?;
            broker::roll_out(site, host, skip).and(broker::fleet(site, host, &["pause"]).map(drop))
        }
    }
}
