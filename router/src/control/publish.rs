//! The configuration in force, and how it is replaced.

mod automatic;
mod endpoints;
mod partial;
mod zones;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::ArcSwap;
use config::ConfigErrors;
use config::limits::TenantLimits;
use config::route::HostMatch;
use config::router::RouterConfig;
use daemon::timestamp::unix_seconds;
use registry::change::FileNames;
use registry::client_cas::ClientCas;
use registry::route::RegistryUpdate;
use tokio::sync::mpsc::UnboundedSender;

use super::build::{self, Basis, Findings, Merged, Previous, Read, Refused};
use super::change::needs_restart;
use super::checks;
use super::files::{self, FileConflict, FileRules};
use super::intern::Interner;
use super::last_good::{Keeping, Units};
use super::load::load;
use super::log;
use super::names::readdress;
use super::registry::{Edit, EditOutcome, LeftOut, RegistryRules};
use super::resolver::Addresses;
use super::standing::Before;
use super::superseded::Superseded;
use super::unavailable::Unavailable;
use super::uncovered::{self, Uncovered};
use crate::observe::metrics::{Metrics, RegistrySize};
use crate::route::snapshot::Snapshot;
use crate::tls::SharedTickets;
use crate::upstream::health::HealthUpdate;

/// Holds the configuration in force and replaces it when asked.
pub struct Control {
    file: PathBuf,
    published: Arc<ArcSwap<Snapshot>>,
    metrics: Arc<Metrics>,
    /// What sockets and threads were made from.
    started: RouterConfig,
    /// Held while files are loaded, so that loads follow one another.
    loads: Mutex<Loads>,
    /// Held while the table changes, and never while anybody waits for a disk.
    state: Mutex<State>,
    /// The rules of `state`, for whoever must not wait for it.
    files: ArcSwap<FileRules>,
    superseded: Mutex<Superseded>,
    published_at: ArcSwap<SystemTime>,
    last_load: ArcSwap<LastLoad>,
    /// Who keeps what is good for the next start.
    keeper: Option<Keeping>,
    uncovered: ArcSwap<Uncovered>,
    draining: AtomicBool,
    /// Who checks endpoints, if anybody does.
    health: OnceLock<UnboundedSender<HealthUpdate>>,
}

/// What the next load is compared with.
struct Loads {
    router: RouterConfig,
    sources: Vec<PathBuf>,
    /// Those of the last load that was not refused. They have been logged.
    findings: Findings,
}

/// What is in force, and what it is made of.
struct State {
    snapshot: Arc<Snapshot>,
    files: Arc<FileRules>,
    registry: RegistryRules,
    unavailable: Unavailable,
    interner: Interner,
}

/// What came of a load.
struct InForce {
    /// Whether anything is other than before.
    changed: bool,
    findings: Findings,
}

struct LastLoad {
    at: SystemTime,
    outcome: Outcome,
}

/// What a load has led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadReport {
    /// Generation in force.
    pub generation: u64,
    /// Whether this load published it; false if the files say what they said before.
    pub changed: bool,
    /// Fields that take effect at the next start only.
    pub needs_restart: Vec<&'static str>,
    /// What somebody should look at.
    pub warnings: Vec<String>,
    /// Pairs of certificates and route files that are not in force as they are.
    pub refused: Vec<Refused>,
    /// How long it took.
    pub took: Duration,
}

/// The configuration in force and the last load, for the admin page.
#[derive(Clone, Debug)]
pub struct Status {
    /// Generation in force.
    pub generation: u64,
    /// When it was published.
    pub published_at: SystemTime,
    /// When files were last loaded, with whatever outcome.
    pub loaded_at: SystemTime,
    /// How that ended.
    pub outcome: Outcome,
}

/// How a load ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The files are in force, but for those that the report names as refused.
    Loaded(ReloadReport),
    /// The files were refused; what was in force before still is.
    Refused(ConfigErrors),
}

/// What is in force of the registry, and what is not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryStatus {
    /// Routes in force.
    pub routes: usize,
    /// Routes that are announced and left out.
    pub left_out: usize,
    /// What is left out, by name, as much of it as was asked for.
    pub shown: Vec<LeftOut>,
}

impl Control {
    /// Loads the configuration for the first time. There are no routes of the registry yet. In place of
    /// a pair of certificates or a route file that is broken serves what was last good of it.
    ///
    /// # Errors
    /// `router.yaml` is refused, or a folder that it names cannot be read.
    pub fn start(file: &Path, metrics: Arc<Metrics>) -> Result<Self, ConfigErrors> {
        let (begun, now) = (Instant::now(), SystemTime::now());
        let loaded = load(file);
        let mut sources = loaded.sources();
        let (built, last_good) = build::first(loaded, now)?;
        sources.extend(built.folders.iter().cloned());
        let report = ReloadReport {
            generation: built.snapshot.generation,
            changed: true,
            needs_restart: Vec::new(),
            warnings: built.warnings.clone(),
            refused: built.refused.clone(),
            took: begun.elapsed(),
        };
        log::report(&report, &[], &built.size());
        let refused = report.refused.len();
        metrics.control.reload_succeeded(now, built.size(), refused);
        let uncovered = Uncovered::of(&built.snapshot);
        metrics.control.routes_uncovered(uncovered.total());
        metrics.include_tenants(Arc::clone(&built.interner.tenants));
        let keeper = last_good.keep();
        if let Some(keeper) = &keeper {
            keeper.tell(built.units, &built.files.addresses);
        }
        let files = Arc::new(built.files);
        Ok(Self {
            file: file.to_owned(),
            published: Arc::new(ArcSwap::new(Arc::clone(&built.snapshot))),
            metrics,
            started: built.router.clone(),
            loads: Mutex::new(Loads {
                router: built.router,
                sources,
                findings: built.findings,
            }),
            keeper,
            uncovered: ArcSwap::from_pointee(uncovered),
            files: ArcSwap::new(Arc::clone(&files)),
            state: Mutex::new(State {
                snapshot: built.snapshot,
                files,
                registry: RegistryRules::default(),
                unavailable: Unavailable::default(),
                interner: built.interner,
            }),
            superseded: Mutex::default(),
            published_at: ArcSwap::from_pointee(now),
            last_load: ArcSwap::from_pointee(LastLoad {
                at: now,
                outcome: Outcome::Loaded(report),
            }),
            draining: AtomicBool::new(false),
            health: OnceLock::new(),
        })
    }

    /// Loads the files again and publishes what they say, if it is different. Of a pair of certificates
    /// or a route file that is broken, or that claims what another file or the registry has in force,
    /// what was last good stays. Logs the outcome. Blocks while it reads and parses: not for an async
    /// thread.
    ///
    /// # Errors
    /// `router.yaml` is refused, or a folder that it names cannot be read. What was in force stays in
    /// force.
    pub fn reload(&self) -> Result<ReloadReport, ConfigErrors> {
        let mut loads = lock(&self.loads);
        let (begun, now) = (Instant::now(), SystemTime::now());
        let loaded = load(&self.file);
        let mut sources = loaded.sources();
        let before = self.published.load_full();
        let files = self.files();
        let previous = Previous {
            addresses: &files.addresses,
            router: &loads.router,
            snapshot: &before,
        };
        match build::read(loaded, Basis::Running(previous), now) {
            Ok(read) => {
                sources.extend(read.folders.iter().cloned());
                loads.sources = sources;
                Ok(self.finish_load(read, &mut loads, (begun, now)))
            }
            Err(errors) => {
                log::refusal(&errors, before.generation);
                self.metrics.control.reload_failed();
                self.note(now, Outcome::Refused(errors.clone()));
                // A file that is refused may have been mended by a file it names, and the other way
                // round: both are watched.
                loads.sources.extend(sources);
                loads.sources.sort();
                loads.sources.dedup();
                Err(errors)
            }
        }
    }

    /// Puts what was read in force, and reports it.
    fn finish_load(
        &self,
        read: Read,
        loads: &mut Loads,
        (begun, now): (Instant, SystemTime),
    ) -> ReloadReport {
        let InForce { changed, findings } = self.put_in_force(&read, &loads.router);
        let report = ReloadReport {
            generation: self.published.load().generation,
            changed,
            needs_restart: needs_restart(&self.started, &read.router),
            warnings: findings.warnings(),
            refused: findings.refused(),
            took: begun.elapsed(),
        };
        let size = lock(&self.state).size();
        log::report(&report, &loads.findings.warnings(), &size);
        self.metrics
            .control
            .reload_succeeded(now, size, report.refused.len());
        let snapshot = self.published.load_full();
        if self.uncovered.load().generation != snapshot.generation {
            self.note_uncovered(Uncovered::of(&snapshot));
        }
        self.note(now, Outcome::Loaded(report.clone()));
        (loads.router, loads.findings) = (read.router, findings);
        report
    }

    /// Gives DNS names of endpoints other addresses. Reads no file.
    pub(super) fn apply_addresses(&self, changed: &Addresses) {
        let mut state = lock(&self.state);
        let (before, old_files) = (Arc::clone(&state.snapshot), Arc::clone(&state.files));
        let mut routes = before.routes.clone();
        let (files, replaced) = readdress(changed, &old_files, &mut routes, &mut state.interner);
        state.files = Arc::new(files);
        let snapshot = Snapshot {
            generation: before.generation + 1,
            routes,
            ..Snapshot::clone(&before)
        };
        self.publish(&mut state, snapshot);
        self.files.store(Arc::clone(&state.files));
        self.order_checks(checks::orders(&old_files.all(), &state.files.all()));
        state.release(&replaced);
        if let Some(keeper) = &self.keeper {
            keeper.tell(Units::default(), &state.files.addresses);
        }
        self.metrics.control.registry_size(state.registry_size());
    }

    /// The rules of the active route files.
    pub(super) fn files(&self) -> Arc<FileRules> {
        self.files.load_full()
    }

    /// Replaces the traffic limits from the registry.
    pub fn apply_registry_limits(&self, limits: HashMap<Arc<str>, TenantLimits>) {
        lock(&self.state)
            .interner
            .tenants
            .set_registry_limits(limits);
    }

    /// Replaces the owners of tenants, which are given by tenant.
    pub fn apply_owners(&self, owners: std::collections::BTreeMap<Arc<str>, Arc<str>>) {
        lock(&self.state).interner.tenants.set_owners(owners);
    }

    /// Takes what the registry says and publishes a snapshot that shares all else with the one
    /// before; none if nothing changes. Routes that do not go with the files are left out, which is
    /// logged once each. Waits for no disk and touches no connection.
    ///
    /// Costs some microseconds per change; a reset as much for each of its routes, so with many of
    /// them it is not for an async thread.
    pub fn apply_registry(&self, update: RegistryUpdate) {
        let begun = Instant::now();
        let mut state = lock(&self.state);
        let State {
            snapshot,
            files,
            registry,
            unavailable,
            interner,
        } = &mut *state;
        let mut edit = Edit {
            table: snapshot.routes.clone(),
            files,
            interner,
            outcome: EditOutcome::default(),
        };
        registry.apply(&update, &mut edit);
        let Edit {
            table, mut outcome, ..
        } = edit;
        for route in &outcome.withdrawn {
            unavailable.withdraw(route, unix_seconds(SystemTime::now()), interner);
        }
        if outcome.changed {
            let snapshot = Snapshot {
                generation: snapshot.generation + 1,
                routes: table,
                unavailable: unavailable.table.clone(),
                ..Snapshot::clone(snapshot)
            };
            self.publish(&mut state, snapshot);
        }
        state.release(&outcome.released);
        let size = state.registry_size();
        // After the publication and under the lock, so that numbers do not overtake one another,
        // nor orders.
        self.metrics.control.registry_applied(outcome.changes, size);
        self.order_checks(outcome.health.drain(..));
        drop(state);
        log::registry(&outcome, &size, begun.elapsed());
    }

    /// From now on, whoever receives this checks the endpoints of routes that ask for it (see
    /// [`health::checks`](crate::upstream::health::checks)). To be called once, and before routes of
    /// the registry are applied.
    pub fn report_checks_to(&self, health: UnboundedSender<HealthUpdate>) {
        let state = lock(&self.state);
        let first = self.health.set(health).is_ok();
        debug_assert!(first, "endpoints are checked once");
        self.order_checks(checks::orders(&[], &state.files.all()));
    }

    /// To be called with `state` locked, so that no order overtakes another.
    fn order_checks(&self, orders: impl IntoIterator<Item = HealthUpdate>) {
        if let Some(health) = self.health.get() {
            for order in orders {
                // Nobody checks any more while the process ends.
                let _ = health.send(order);
            }
        }
    }

    /// Why a tenant's route, which may be `shared`, would be left out of force beside the files;
    /// `None` if it would not. Waits for nobody.
    pub fn file_conflict(
        &self,
        host: &HostMatch,
        tenant: &str,
        shared: bool,
    ) -> Option<FileConflict> {
        let snapshot = self.published.load();
        let files = self.files.load();
        files.conflict(&snapshot.routes, host, tenant, shared)
    }

    /// What is in force of the registry, and at most `most` of what is left out.
    pub fn registry_status(&self, most: usize) -> RegistryStatus {
        let state = lock(&self.state);
        RegistryStatus {
            routes: state.registry.in_force(),
            left_out: state.registry.left_out(),
            shown: state.registry.told(most),
        }
    }

    /// Where the snapshot in force is published.
    pub fn published(&self) -> &Arc<ArcSwap<Snapshot>> {
        &self.published
    }

    /// The keys of session tickets, if the process was started with a registry.
    pub fn shared_tickets(&self) -> Option<SharedTickets> {
        self.published.load().certificates.shared_tickets().cloned()
    }

    /// The secrets of the client CAs, for the route registry to fill.
    pub fn client_cas(&self) -> Arc<ClientCas> {
        lock(&self.state)
            .interner
            .client_cas
            .clone()
            .unwrap_or_default()
    }

    /// The settings the process was started with.
    pub fn started(&self) -> &RouterConfig {
        &self.started
    }

    /// The configuration in force and the last load.
    pub fn status(&self) -> Status {
        let last = self.last_load.load();
        Status {
            generation: self.published.load().generation,
            published_at: **self.published_at.load(),
            loaded_at: last.at,
            outcome: last.outcome.clone(),
        }
    }

    /// Every path whose change may call for a reload. Waits for a load that is under way.
    pub fn sources(&self) -> Vec<PathBuf> {
        lock(&self.loads).sources.clone()
    }

    /// From now on health checks are told to send requests elsewhere.
    pub fn begin_drain(&self) {
        self.draining.store(true, Relaxed);
    }

    /// Leaves the last good configuration on disk to the process that has replaced this one.
    pub fn stop_saving(&self) {
        if let Some(keeper) = &self.keeper {
            keeper.stop();
        }
    }

    /// Whether [`Control::begin_drain`] was called.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Relaxed)
    }

    /// Drops snapshots that are no longer in force and that no worker looks at any more.
    pub(super) fn drop_superseded(&self) {
        let mut superseded = lock(&self.superseded);
        superseded.look_at_all();
        self.metrics
            .control
            .snapshots_retained(superseded.len() as u64);
    }

    /// How many snapshots are kept that are no longer in force.
    #[cfg(test)]
    pub(super) fn superseded(&self) -> usize {
        lock(&self.superseded).len()
    }

    /// How many objects there are: upstreams, endpoints, TLS configurations.
    #[cfg(test)]
    pub(super) fn sizes(&self) -> [usize; 3] {
        lock(&self.state).interner.sizes()
    }

    /// Routes in force that no certificate covers, as of a moment ago.
    pub fn uncovered(&self) -> Arc<Uncovered> {
        self.uncovered.load_full()
    }

    pub(super) fn note_uncovered(&self, uncovered: Uncovered) {
        self.metrics.control.routes_uncovered(uncovered.total());
        self.uncovered.store(Arc::new(uncovered));
    }

    /// Publishes what was read, if it is other than what is in force.
    fn put_in_force(&self, read: &Read, router: &RouterConfig) -> InForce {
        let mut state = lock(&self.state);
        let State {
            snapshot,
            files,
            registry,
            interner,
            ..
        } = &mut *state;
        let mut before = Before::Running(files);
        let merged = build::merge(read, snapshot.routes.clone(), files, &mut before, interner);
        let Merged {
            table,
            files: new_files,
            certificates,
            fresh,
            changed,
            old,
            new,
            findings,
            units,
        } = merged;
        files::succeed(&old, &new);
        let mut edit = Edit {
            table,
            files: &new_files,
            interner,
            outcome: EditOutcome::default(),
        };
        if changed {
            registry.files_changed(&fresh, &mut edit);
        }
        let Edit { table, outcome, .. } = edit;
        let same_router =
            read.router == *router && read.error_pages == snapshot.settings.error_pages;
        let same_certificates = Arc::ptr_eq(&certificates, &snapshot.certificates);
        let changed = changed || !same_router || !same_certificates;
        *files = Arc::new(new_files);
        if changed {
            let mut targets = old.iter().chain(&new).flat_map(|it| &it.targets);
            let uncovered = self.uncovered.load();
            // That spares a walk over all routes.
            if read.scope.is_some()
                && uncovered.generation == snapshot.generation
                && outcome.left_out.is_empty()
                && outcome.back.is_empty()
                && !targets.any(|it| uncovered::is_uncovered(it, snapshot))
            {
                self.note_uncovered(Uncovered {
                    generation: snapshot.generation + 1,
                    ..Uncovered::clone(&uncovered)
                });
            }
            let settings = match same_router {
                true => Arc::clone(&snapshot.settings),
                false => Arc::new(build::settings(&read.router, read.error_pages.clone())),
            };
            let snapshot = Snapshot {
                generation: snapshot.generation + 1,
                routes: table,
                unavailable: snapshot.unavailable.clone(),
                automatic: match read.scope {
                    Some(_) => Arc::clone(&snapshot.automatic),
                    None => snapshot.automatic.after_reload(&certificates),
                },
                challenges: Arc::clone(&snapshot.challenges),
                certificates,
                settings,
            };
            self.publish(&mut state, snapshot);
        }
        self.files.store(Arc::clone(&state.files));
        self.order_checks(checks::orders(&old, &new));
        state.release(&outcome.released);
        old.iter().for_each(|it| state.release(&it.upstreams));
        let size = state.registry_size();
        self.metrics.control.registry_size(size);
        log::left_out(&outcome);
        if let Some(keeper) = &self.keeper {
            keeper.tell(units, &state.files.addresses);
        }
        InForce { changed, findings }
    }

    fn publish(&self, state: &mut State, snapshot: Snapshot) {
        let snapshot = Arc::new(snapshot);
        let before = std::mem::replace(&mut state.snapshot, Arc::clone(&snapshot));
        // Held from before anybody can be the last one to let go of it.
        let mut superseded = lock(&self.superseded);
        superseded.push(before);
        self.metrics
            .control
            .snapshots_retained(superseded.len() as u64);
        self.published.store(snapshot);
        self.published_at.store(Arc::new(SystemTime::now()));
    }

    fn note(&self, at: SystemTime, outcome: Outcome) {
        self.last_load.store(Arc::new(LastLoad { at, outcome }));
    }
}

impl State {
    /// Gives uses back, after what no longer has them was replaced.
    fn release(&mut self, upstreams: &[Arc<crate::upstream::Upstream>]) {
        for upstream in upstreams {
            self.interner.release(upstream);
        }
    }

    fn size(&self) -> crate::observe::metrics::SnapshotSize {
        build::size(&self.snapshot, &self.files, &self.interner)
    }

    fn registry_size(&self) -> RegistrySize {
        RegistrySize {
            generation: self.snapshot.generation,
            routes: self.snapshot.routes.len() as u64,
            upstreams: build::upstreams(&self.files, &self.interner) as u64,
            registry_routes: self.registry.in_force() as u64,
            left_out: self.registry.left_out() as u64,
        }
    }
}

/// Tables are changed in copies that replace what is in force at the end, so a panic in between
/// leaves that as it was; at worst an object is kept that nobody uses.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FileNames for Control {
    fn file_conflict(&self, host: &HostMatch, tenant: &str, shared: bool) -> Option<String> {
        let conflict = Self::file_conflict(self, host, tenant, shared);
        conflict.map(|conflict| conflict.to_string())
    }

    fn has_certificate(&self, host: &HostMatch) -> bool {
        self.published().load().covers_some(host)
    }

    fn certificate_error(&self, host: &str) -> Option<String> {
        self.metrics
            .acme
            .status()
            .names
            .iter()
            .find(|it| it.name == host)?
            .error
            .clone()
    }
}
