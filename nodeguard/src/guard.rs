//! The guard of one node: holds the policy in force in both planes.
//!
//! Everything here asks or tells the kernel, and nothing waits: a reload takes milliseconds, or seconds with a long deny list.
//! [`crate::service`] calls it when something may have happened.

mod events;
mod fast;
mod flows;
mod idle;
mod recovery;
mod report;
mod trial;

pub use idle::{Last, hold, hold_if_open, status_without_daemon};

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use config::guard::GuardConfig;
use daemon::files::Ignored;

use self::flows::keeping_connections;
use crate::audit::Audit;
use crate::bpf::Tables;
use crate::compile::{Untracked, compile};
use crate::deadline::Deadline;
use crate::devices::Devices;
use crate::drops::{Drops, Plane};
use crate::load::{load, load_config};
use crate::lock::Lock;
use crate::nft::drift::Integrity;
use crate::nft::{Done, Nft, NftError};
use crate::policy::Policy;
use crate::recovery::Recovery;
use crate::ruleset::Ruleset;
use crate::safeguard::objections;
use crate::state::Store;
use crate::surroundings::Surroundings;
use events::EventLog;
use fast::{FastPlane, internal_devices};

/// A node's guard.
pub struct Guard {
    file: PathBuf,
    /// The last `nodeguard.yaml` that was accepted.
    config: GuardConfig,
    store: Store,
    devices: Devices,
    around: Surroundings,
    policy: Policy,
    origin: Origin,
    applied: SystemTime,
    ruleset: Ruleset,
    nft: Nft,
    /// Why nftables does not enforce what it should, if so.
    broken: Option<String>,
    /// What lies beside the peer files and is not read, as it was told last.
    ignored: Vec<Ignored>,
    /// Why the last good policy could not be stored, if so.
    not_stored: Option<String>,
    fast: FastPlane,
    drops: Drops,
    audit: Audit,
    /// When a pending change is rolled back.
    deadline: Deadline,
    recovery: Recovery,
    /// Why the metrics page is not served, if so.
    page_problem: Option<String>,
    /// Why the last conntrack sweep failed, if it did.
    sweep_problem: Option<String>,
    log: EventLog,
    repairs: BTreeMap<String, u64>,
    followed: BTreeMap<String, u64>,
    reloads: Reloads,
    started: SystemTime,
    _lock: Lock,
}

/// Where a policy came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The files as they are.
    Files,
    /// The last good one, since the files are refused.
    Stored,
    /// Nowhere: everything isolated is shut.
    Shut,
}

impl Origin {
    /// Its name in reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Stored => "stored",
            Self::Shut => "shut",
        }
    }
}

/// How reloads ended.
#[derive(Clone, Debug)]
struct Reloads {
    followed: u64,
    refused: u64,
    /// Everything that was wrong the last time.
    reasons: Vec<String>,
    at: SystemTime,
}

/// The files were not followed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Refused(
    /// Everything that was wrong.
    pub Vec<String>,
);

impl Guard {
    /// Puts the policy of the files in force; if they are refused, the last good one; if there is
    /// none, the one that shuts everything isolated.
    ///
    /// # Errors
    /// If `nodeguard.yaml` itself is refused, another daemon runs, or nftables cannot be had at all.
    /// What was enforced before still is.
    pub fn start(file: &Path, force: bool) -> anyhow::Result<Self> {
        let config = load_config(file)?;
        let lock = Lock::take(&config.runtime)?;
        // Before anything else is touched: it may belong to somebody.
        let mut nft = Nft::open()?;
        let is_claimed = nft.claim()?;
        let now = SystemTime::now();
        let Last {
            policy,
            origin,
            damage,
        } = Last::settled(Some(&config));
        if let Some(error) = damage {
            tracing::error!(%error, "cannot read the last good policy");
        }
        let devices = Devices::list()?;
        let around = Surroundings::look(&devices);
        let mut guard = Self {
            ruleset: compile(&policy, &around),
            nft,
            devices,
            around,
            fast: FastPlane::load(&config),
            file: file.to_owned(),
            store: Store::new(&config.state),
            policy,
            origin,
            applied: now,
            broken: None,
            ignored: Vec::new(),
            not_stored: None,
            drops: Drops::default(),
            audit: Audit::default(),
            deadline: Deadline::load(&config.runtime),
            recovery: Recovery::new(Instant::now()),
            page_problem: None,
            sweep_problem: None,
            log: EventLog::new(Instant::now()),
            repairs: BTreeMap::new(),
            followed: BTreeMap::new(),
            reloads: Reloads {
                followed: 0,
                refused: 0,
                reasons: Vec::new(),
                at: now,
            },
            started: now,
            config,
            _lock: lock,
        };
        // Not yet with what the files say: whatever may be wrong with them, this has to hold.
        guard.establish(is_claimed)?;
        // What it says is in the log and in the status.
        let _ = guard.reload(force);
        guard.refresh_devices();
        // Takes over the counters of the programs before, in case that this daemon does not live long.
        guard.mend_bpf();
        Ok(guard)
    }

    /// Makes nftables hold the ruleset in force, with as little change as that takes. `is_claimed`:
    /// there is the table of an earlier daemon, and it is ours.
    fn establish(&mut self, is_claimed: bool) -> Result<(), NftError> {
        let found = match is_claimed {
            true => self.nft.check(&self.ruleset).ok(),
            false => None,
        };
        // The boot unit has seen no devices and no routes yet. Its counters go on.
        let at_boot = compile(&self.policy, &Surroundings::default());
        let is_as_before = match &found {
            None => false,
            Some(Integrity::Intact) => true,
            Some(Integrity::Drifted { .. }) => {
                self.nft.check(&at_boot).ok() == Some(Integrity::Intact)
                    && self.nft.update(&at_boot, &self.ruleset).is_ok()
            }
        };
        if is_as_before {
            tracing::info!("adopted the intact nftables table of the previous daemon");
        } else {
            let starts_tracking = self.policy.inbound.is_some();
            let untracked = Untracked::of(&self.policy, &self.around);
            keeping_connections(starts_tracking, &untracked, || {
                self.nft.replace(&self.ruleset)
            })?;
        }
        // Without a policy of its own, this daemon does not know what it should be. Routes change by themselves.
        if let (Some(Integrity::Drifted { what, unexplained }), Origin::Stored, false) =
            (found, self.origin, is_as_before)
            && !unexplained.is_empty()
        {
            tracing::warn!(
                ?what,
                "the nftables table was modified while the daemon was stopped: repaired"
            );
            self.repaired("nftables");
        }
        self.fast.start(&self.tables());
        Ok(())
    }

    /// Reads the files and follows them, unless something speaks against it.
    ///
    /// # Errors
    /// Everything that is wrong; then nothing has changed.
    pub fn reload(&mut self, force: bool) -> Result<(), Refused> {
        self.load_files(force, false)
    }

    /// Like [`Guard::reload`], and starts a new trial of a change that was rolled back.
    ///
    /// # Errors
    /// As there.
    pub fn retry(&mut self, force: bool) -> Result<(), Refused> {
        self.load_files(force, true)
    }

    fn load_files(&mut self, force: bool, retry: bool) -> Result<(), Refused> {
        self.roll_back_if_due();
        let result = self.try_reload(force, retry);
        self.reloads.at = SystemTime::now();
        match &result {
            Ok(()) => {
                self.reloads.followed += 1;
                self.reloads.reasons.clear();
            }
            Err(Refused(reasons)) => {
                self.reloads.refused += 1;
                self.reloads.reasons.clone_from(reasons);
                for reason in reasons {
                    let in_force = self.origin.as_str();
                    tracing::error!(
                        reason,
                        in_force,
                        "configuration rejected: keeping the active policy"
                    );
                }
            }
        }
        result
    }

    fn try_reload(&mut self, force: bool, retry: bool) -> Result<(), Refused> {
        let loaded = load(&self.file)
            .map_err(|errors| Refused(errors.errors().iter().map(ToString::to_string).collect()))?;
        for ignored in &loaded.ignored {
            // Once, and not with each load.
            if !self.ignored.contains(ignored) {
                tracing::warn!("{ignored}");
            }
        }
        self.ignored.clone_from(&loaded.ignored);
        let policy = loaded.policy();
        if !force {
            let before = (self.origin != Origin::Shut).then_some(&self.policy);
            let against = objections(&policy, &loaded.config.addresses, before);
            if !against.is_empty() {
                return Err(Refused(against.iter().map(ToString::to_string).collect()));
            }
        }
        self.follow(loaded.config);
        let mut policy = self.with_trial(policy, retry);
        if let Some(inbound) = &mut policy.inbound {
            inbound.is_recovering = self.is_recovering();
        }
        if policy == self.policy && self.origin == Origin::Files && self.broken.is_none() {
            return Ok(());
        }
        // BPF watches outgoing datagrams only where replies are recognised, and looks flows up only with default deny.
        let bpf_features =
            |policy: &Policy| (policy.tracks_connections(), policy.inbound.is_some());
        let previous_features = bpf_features(&self.policy);
        self.apply(policy).map_err(|error| {
            let reason = format!("nftables rejected the policy: {error}");
            self.broken = Some(reason.clone());
            Refused(vec![reason])
        })?;
        if bpf_features(&self.policy) != previous_features {
            self.fast.attach(&self.devices);
        }
        self.origin = Origin::Files;
        self.save();
        Ok(())
    }

    fn save(&mut self) {
        self.not_stored = self.store.save(&self.policy).err().map(|error| {
            tracing::error!(%error, "cannot save the active policy for the next boot");
            error.to_string()
        });
    }

    /// Takes over what is not policy.
    fn follow(&mut self, config: GuardConfig) {
        for (is_other, field) in [
            (config.runtime != self.config.runtime, "runtime"),
            (config.state != self.config.state, "state"),
        ] {
            if is_other {
                tracing::warn!(field, "the change takes effect after a restart");
            }
        }
        let fast_differs = (config.bpf, &config.interfaces)
            != (self.config.bpf, &self.config.interfaces)
            || internal_devices(&config) != internal_devices(&self.config);
        self.config = config;
        // Whatever was missing may be there by now.
        if fast_differs || self.fast.is_missing() {
            self.fast.configure(&self.config);
            self.fast.start(&self.tables());
            self.fast.attach(&self.devices);
        }
    }

    /// Puts a policy in force. BPF is loosened before and tightened after, so that it never drops
    /// what nftables would let through.
    fn apply(&mut self, policy: Policy) -> Result<(), NftError> {
        let ruleset = compile(&policy, &self.around);
        let tables = Tables::on(&policy, &self.devices);
        self.count_drops();
        self.fast.loosen(&tables);
        let untracked = Untracked::of(&policy, &self.around);
        let starts_tracking = policy.inbound.is_some()
            && (self.policy.inbound.is_none()
                || untracked.has_other_ports(&Untracked::of(&self.policy, &self.around)));
        let update = || self.nft.update(&self.ruleset, &ruleset);
        let done = match keeping_connections(starts_tracking, &untracked, update) {
            Ok(done) => done,
            Err(error) => {
                // Back to what nftables still has.
                self.fast.tighten(&self.tables());
                return Err(error);
            }
        };
        if done == Done::Replaced {
            self.restart_counts();
        }
        self.fast.tighten(&tables);
        let (nodes, routers) = (policy.nodes.len(), policy.routers.len());
        tracing::info!(
            ?done,
            nodes,
            routers,
            peers = policy.peers(),
            "policy applied"
        );
        self.prune_audit(&policy);
        self.policy = policy;
        self.ruleset = ruleset;
        self.applied = SystemTime::now();
        self.broken = None;
        self.reset_denied_connections();
        Ok(())
    }

    fn tables(&self) -> Tables {
        Tables::on(&self.policy, &self.devices)
    }

    /// Looks whether nftables still holds what it should, and mends it if not. Cheap when nothing
    /// at all has changed in nftables.
    pub fn mend_nftables(&mut self) {
        let what = match self.nft.check(&self.ruleset) {
            Ok(Integrity::Intact) => {
                self.broken = None;
                return;
            }
            Ok(Integrity::Drifted { what, .. }) => what,
            // Somebody is writing; the next look comes soon.
            Err(NftError::Unsteady) => return,
            Err(error) => {
                tracing::error!(%error, "cannot query nftables");
                self.broken = Some(format!("cannot query nftables: {error}"));
                return;
            }
        };
        match self.nft.replace(&self.ruleset) {
            Ok(()) => {
                self.restart_counts();
                tracing::warn!(
                    ?what,
                    "the nftables table was modified externally: repaired"
                );
                self.broken = None;
                self.repaired("nftables");
            }
            Err(error) => {
                tracing::error!(?what, %error, "the nftables table was modified externally and cannot be repaired");
                self.broken = Some(format!("{}: {error}", what.join(", ")));
            }
        }
    }

    /// Looks whether BPF is still attached where it should be, and mends it if not.
    pub fn mend_bpf(&mut self) {
        if self.fast.is_behind() {
            self.fast.tighten(&self.tables());
        }
        for device in self.fast.mend(&self.devices) {
            tracing::warn!(device, "BPF was detached externally: repaired");
            self.repaired("bpf");
        }
    }

    /// Takes in devices and addresses that came or went.
    pub fn refresh_devices(&mut self) {
        let devices = match Devices::list() {
            Ok(devices) => devices,
            Err(error) => {
                tracing::error!(%error, "cannot list network devices");
                return;
            }
        };
        if devices.addresses != self.devices.addresses {
            let came: Vec<_> = devices
                .addresses
                .difference(&self.devices.addresses)
                .collect();
            let went: Vec<_> = self
                .devices
                .addresses
                .difference(&devices.addresses)
                .collect();
            tracing::info!(added = ?came, removed = ?went, "node addresses changed");
            let changes = came.len() + went.len();
            *self.followed.entry("address".to_owned()).or_default() += changes as u64;
        }
        if devices.addresses != self.devices.addresses
            || devices != self.devices && self.policy.inbound.is_some()
        {
            // nftables asks the kernel for this node's addresses and device names.
            let tables = Tables::on(&self.policy, &devices);
            self.fast.loosen(&tables);
            self.fast.tighten(&tables);
        }
        let indices = |it: &Devices| it.links.keys().copied().collect::<BTreeSet<u32>>();
        let changes = indices(&devices)
            .symmetric_difference(&indices(&self.devices))
            .count();
        if changes > 0 {
            *self.followed.entry("device".to_owned()).or_default() += changes as u64;
        }
        self.devices = devices;
        self.look_around(self.around.is_conntrack_full);
        self.fast.attach(&self.devices);
        self.mend_bpf();
    }

    /// Takes in what the rules have from the node itself: routes above all.
    fn look_around(&mut self, is_conntrack_full: bool) {
        let around = Surroundings {
            is_conntrack_full,
            ..Surroundings::look(&self.devices)
        };
        if around == self.around {
            return;
        }
        let ruleset = compile(&self.policy, &around);
        if ruleset == self.ruleset {
            self.around = around;
            return;
        }
        self.count_drops();
        let untracked = Untracked::of(&self.policy, &around);
        let starts_tracking = !is_conntrack_full
            && untracked.has_other_ports(&Untracked::of(&self.policy, &self.around));
        let update = || self.nft.update(&self.ruleset, &ruleset);
        match keeping_connections(starts_tracking, &untracked, update) {
            Ok(done) => {
                tracing::debug!(?done, "rules updated for the node's routes and devices");
                if done == Done::Replaced {
                    self.restart_counts();
                }
                (self.ruleset, self.around) = (ruleset, around);
            }
            // Those in force let nobody in who may not come, and are compared with what is there at the next look.
            Err(error) => {
                tracing::warn!(%error, "cannot update the rules for the node's routes and devices");
            }
        }
    }

    /// Tells of drops, one by one, as far as the planes' budgets go.
    pub fn log_events(&mut self) {
        self.fast.log_events(&mut self.log, &self.policy);
        match self.nft.told(&self.ruleset) {
            Ok(told) => self.log.remember(&told, &self.policy),
            // Whoever has taken the table away is told of by the next look at it.
            Err(error) => {
                tracing::debug!(%error, "cannot read the sources of dropped packets from nftables")
            }
        }
        self.log.finish_window(Instant::now());
    }

    /// The files to watch.
    #[must_use]
    pub fn sources(&self) -> Vec<PathBuf> {
        crate::load::sources(&self.file, Some(&self.config))
    }

    /// The configuration that was accepted last.
    #[must_use]
    pub fn config(&self) -> &GuardConfig {
        &self.config
    }

    /// What is in force, in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        self.policy.summary()
    }

    /// Whether nftables holds what it should, as far as the last look told.
    #[must_use]
    pub fn is_enforcing(&self) -> bool {
        self.broken.is_none()
    }

    /// Records why the metrics page is not served, or that it is.
    pub fn set_page_problem(&mut self, problem: Option<String>) {
        if problem.is_some() && problem != self.page_problem {
            tracing::error!(error = problem, "cannot serve metrics");
        }
        self.page_problem = problem;
    }

    fn restart_counts(&mut self) {
        self.drops.restart(Plane::Nftables);
        self.audit.restart();
    }

    fn repaired(&mut self, what: &str) {
        *self.repairs.entry(what.to_owned()).or_default() += 1;
    }
}
