//! What is true in a simulation: the time, the machines, the clusters on them, and the broker's store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use config::broker::{BrokerConfig, PlansFile, Template};
use config::cluster::Version;
use config::roles::Role;

use super::disks::SimulatedDisk;
use super::ledger::Writes;
use crate::decisions::rollout::{self, Step};
use crate::model::clock::Millis;
use crate::model::record::{Cluster, Controls, Rollout, RolloutState, Settings, Subject};
use crate::model::situation::{Policy, Situation};
use crate::storage::view::Job;

pub(super) const MINUTE: Millis = 60_000;
pub(super) const HOUR: Millis = 60 * MINUTE;
/// 2026-12-21, 00:00 UTC.
pub(super) const START: Millis = 1_797_811_200_000;
pub(super) const RACKS: u64 = 4;
/// Starts the text of every problem that a tenant has caused.
pub(super) const TENANTS_FAULT: &str = "the tenant's";

const CONFIG: &str = "{listen: '127.0.0.1:1', certificate: c, key: k, accounts: [{name: a, password_file: p}], provider: {command: [p]},
    backups: {key: k, every: 1h, keep: 2, undelete_within: 1h}, maintenance: {keep_replaced_for: 2h}, operations: {attempts: 4}}";
const PLANS: &str = "{releases: [{kubernetes: '1.30.0', bundle: b}],
    cluster: {dns: {zone: example.org}, routers: [{name: r, addresses: [192.0.2.200]}],
        registry: {addresses: ['https://example.org'], credentials: {token: t}}},
    plans: [{name: single, description: d, topology: single}, {name: small, description: d, topology: clustered, masters: 1},
        {name: large, description: d, topology: clustered, masters: 3}, {name: largest, description: d, topology: clustered, masters: 5}]}";

#[derive(Clone)]
pub(super) struct World {
    random: u64,
    /// The true time.
    pub(super) time: Millis,
    /// What the broker's clock adds to it.
    pub(super) skew: i64,
    pub(super) faults: Faults,
    /// By the provider's key.
    pub(super) machines: BTreeMap<String, Machine>,
    /// From when the provider offers data disks.
    pub(super) disks_from: Option<Millis>,
    /// By the provider's key.
    pub(super) disks: BTreeMap<String, SimulatedDisk>,
    /// The keys of destroyed machines that still have their addresses, each with its cluster.
    pub(super) reserved: BTreeMap<String, String>,
    /// By the cluster's name, as are the records.
    pub(super) sites: BTreeMap<String, Site>,

    /// The file on disk. `policy` has what the broker read.
    pub(super) plans: PlansFile,
    pub(super) policy: Arc<Policy>,
    pub(super) records: BTreeMap<String, Arc<Cluster>>,
    pub(super) controls: Controls,
    pub(super) rollouts: [Option<Rollout>; Subject::ALL.len()],
    pub(super) jobs: Vec<Job>,
    pub(super) is_killed: bool,

    /// The healthy cluster that each rollout has broken.
    pub(super) victims: BTreeMap<String, String>,
    pub(super) violation: Option<String>,
    pub(super) trace: Vec<String>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// The default is none.
#[derive(Clone, Default)]
pub(super) struct Faults {
    /// One bit for each kind of event. A seed that leaves some out gets further with the others.
    pub(super) kinds: u64,
    pub(super) rack: Option<u64>,
    pub(super) is_pool_empty: bool,
    pub(super) are_new_hosts_dead: bool,
}

#[derive(Clone)]
pub(super) struct Machine {
    pub(super) cluster: String,
    pub(super) node: String,
    /// The name in its key.
    pub(super) name: String,
    /// Whether its databases and its etcd data are on a data disk, and outlive it.
    pub(super) has_data_disk: bool,
    /// Whether it is to take a node's data disk over.
    pub(super) is_successor: bool,
    /// The room that its data disk lacks for a claim.
    pub(super) shortfall: Option<u64>,
    /// Whether the operator has said that it is gone, with what is not on its data disk.
    pub(super) is_host_written_off: bool,
    pub(super) role: Role,
    pub(super) rack: u64,
    pub(super) state: State,
    /// The release that is installed on it.
    pub(super) release: Option<Version>,
    /// Whether it is a Node or an etcd member.
    pub(super) is_node: bool,
    /// The claims whose data it has, and that can be neither moved nor backed up.
    pub(super) volumes: Vec<String>,
    /// Those that can.
    pub(super) databases: Vec<String>,
    /// When its databases were restored elsewhere, which left their newest data only here.
    pub(super) rolled_back: Option<Millis>,
    /// Whether the broker has reached it for the sake of that data.
    pub(super) has_returned: bool,
    /// Whether the last backup of a delete could not read its databases.
    pub(super) has_missed_final_backup: bool,
    /// The copies that are or were last in service, by claim.
    pub(super) data: BTreeMap<String, Writes>,
    /// The copies that a restore has superseded.
    pub(super) superseded: Vec<(String, Writes)>,
    /// The claims whose loss on this machine the tenant has accepted.
    pub(super) given_up: BTreeSet<String>,
    /// Whether a final restore point has stopped its pods.
    pub(super) is_stopped: bool,
    /// Whether the provider knows that it is broken.
    pub(super) is_listed_as_lost: bool,
    /// Whether anybody has asked for its replacement.
    pub(super) is_unwanted: bool,
    /// Whether the operator has accepted the loss of its volumes.
    pub(super) is_written_off: bool,
    /// When a check first found it down since the broker last recorded it up.
    pub(super) seen_down: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    On,
    /// An apply restarts it.
    KubeletStopped,
    /// Its Node is not Ready, and no apply helps. SSH works.
    RuntimeBroken,
    /// It fails a preflight check.
    Unfit,
    Off,
    /// Off for good, and its own disk is destroyed.
    Broken,
}

/// A Kubernetes cluster, and what its tenant has said.
#[derive(Clone, Default)]
pub(super) struct Site {
    /// The [`revision`] of the settings on its hosts.
    pub(super) revision: u64,
    /// That of its order.
    pub(super) first_revision: u64,
    pub(super) has_budget: bool,
    pub(super) has_mistake: bool,
    /// When its delete was requested.
    pub(super) deleted: Option<Millis>,
    /// Whether its tenant has requested that, and has thereby given up what no backup has.
    pub(super) is_given_up: bool,
    /// Whether the operator has deleted it in order to undelete it.
    pub(super) awaits_undelete: bool,
    /// Whether a restore has removed its lost masters, and has not yet given their substitutes its data.
    pub(super) lacks_etcd: bool,
    /// The acknowledged writes that must survive, with their claims.
    pub(super) ledger: BTreeMap<u64, String>,
    /// The writes in restore points that do not expire.
    pub(super) saved: Writes,
    pub(super) backups: BTreeSet<String>,
    /// Each database's newest backup.
    pub(super) points: BTreeMap<String, Point>,
    /// Whether its databases' backups fail.
    pub(super) is_over_quota: bool,
    /// The tenant's `max_data_loss`.
    pub(super) loss_limit: Option<Millis>,
    /// When a check last found it usable.
    pub(super) served: Millis,
    /// Spares since the operator or the clock last reset their limit.
    pub(super) spares: BTreeSet<String>,
    /// Applies that the running task has tried.
    pub(super) applies: usize,
    /// The keys of the destroyed machines whose addresses its node guards admit.
    pub(super) admitted: BTreeSet<String>,
}

/// A backup of one database.
#[derive(Clone)]
pub(super) struct Point {
    /// Its time by the broker's clock.
    pub(super) taken: Millis,
    /// Its true time.
    pub(super) time: Millis,
    pub(super) writes: Writes,
}

/// Shared settings are one number. An odd one cuts a cluster off, as does a release with an odd patch version.
pub(super) fn revision(shared: &Template) -> u64 {
    shared
        .get("revision")
        .and_then(serde_json::Value::as_u64)
        .unwrap_or(0)
}

impl Machine {
    pub(super) fn new(cluster: &str, node: &str, role: Role, rack: u64, state: State) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            name: node.to_owned(),
            has_data_disk: false,
            is_successor: false,
            shortfall: None,
            is_host_written_off: false,
            role,
            rack,
            state,
            release: None,
            is_node: false,
            volumes: Vec::new(),
            databases: Vec::new(),
            rolled_back: None,
            has_returned: false,
            has_missed_final_backup: false,
            data: BTreeMap::new(),
            superseded: Vec::new(),
            given_up: BTreeSet::new(),
            is_stopped: false,
            is_listed_as_lost: false,
            is_unwanted: false,
            is_written_off: false,
            seen_down: None,
        }
    }

    /// The provider's key for it.
    pub(super) fn key(&self) -> String {
        format!("{}-{}", self.cluster, self.name)
    }
}

impl World {
    pub(super) fn new() -> Self {
        let config =
            BrokerConfig::parse(CONFIG, Path::new("broker.yaml")).expect("the constant is valid");
        let mut plans =
            PlansFile::parse(PLANS, Path::new("plans.yaml")).expect("the constant is valid");
        plans.cluster.clear();
        Self {
            random: 0,
            time: START,
            skew: 0,
            faults: Faults::default(),
            machines: BTreeMap::new(),
            disks_from: None,
            disks: BTreeMap::new(),
            reserved: BTreeMap::new(),
            sites: BTreeMap::new(),
            policy: policy(config.into(), &plans).into(),
            plans,
            records: BTreeMap::new(),
            controls: Controls::default(),
            rollouts: Default::default(),
            jobs: Vec::new(),
            is_killed: true,
            victims: BTreeMap::new(),
            violation: None,
            trace: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    /// A copy of this world whose random numbers follow from `seed`.
    pub(super) fn with_seed(&self, seed: u64) -> Self {
        Self {
            random: seed,
            ..self.clone()
        }
    }

    /// Starts the broker, selects the kinds of faults, and orders the first clusters.
    pub(super) fn populated(self) -> Self {
        let mut world = self;
        world.restart_if_killed();
        world.faults.kinds =
            world.below(u64::MAX) | (world.below(u64::MAX) & world.below(u64::MAX));
        for _ in 0..=world.below(4) {
            world.order();
        }
        world
    }

    /// SplitMix64.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(super) fn pick<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len() as u64) as usize))
    }

    /// True once in `times`, until the faults stop.
    pub(super) fn is_unlucky(&mut self, times: u64) -> bool {
        self.faults.kinds != 0 && self.below(times) == 0
    }

    /// The broker's clock.
    pub(super) fn now(&self) -> Millis {
        self.time.saturating_add_signed(self.skew)
    }

    pub(super) fn at(&self) -> Situation<'_> {
        self.policy.at(self.controls, self.now())
    }

    /// Lets time pass, with a random event every two minutes on average.
    pub(super) fn pass(&mut self, mut duration: Millis) {
        while duration > 0 {
            let step = duration.min(MINUTE);
            (self.time, duration) = (self.time + step, duration - step);
            if !self.is_killed {
                self.controls = self.controls.at(self.now());
            }
            if self.below(2 * MINUTE) < step {
                self.strike();
            }
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        if self.violation.is_none() {
            let seconds = (self.time - START) / 1000;
            self.trace
                .push(format!("{:4}:{:02} {text}", seconds / 60, seconds % 60));
        }
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(super) fn site(&mut self, cluster: &str) -> &mut Site {
        self.sites.get_mut(cluster).expect("an order makes it")
    }

    pub(super) fn machines_of<'a>(&'a self, cluster: &'a str) -> impl Iterator<Item = &'a Machine> {
        self.machines
            .values()
            .filter(move |it| it.cluster == cluster)
    }

    pub(super) fn is_reachable(&self, machine: &Machine) -> bool {
        !matches!(machine.state, State::Off | State::Broken)
            && self.faults.rack != Some(machine.rack)
    }

    pub(super) fn is_up(&self, machine: &Machine) -> bool {
        machine.is_node && machine.state == State::On && self.is_reachable(machine)
    }

    pub(super) fn has_api(&self, cluster: &str) -> bool {
        let members = self
            .machines_of(cluster)
            .filter(|it| it.role.is_master() && it.is_node);
        members
            .map(|it| if self.is_up(it) { 1 } else { -1 })
            .sum::<i32>()
            > 0
            && !self.sites[cluster].lacks_etcd
    }

    /// Stores a record, and cancels the jobs that the view would cancel.
    pub(super) fn put(&mut self, cluster: Cluster) {
        self.follow_handovers(&cluster);
        self.records.insert(cluster.name.clone(), Arc::new(cluster));
        self.cancel_superseded();
    }

    pub(super) fn cancel_superseded(&self) {
        let is_superseded = |job: &&Job| {
            self.records
                .get(&job.key)
                .is_some_and(|it| job.is_superseded(it, &self.at()))
        };
        self.jobs.iter().filter(is_superseded).for_each(Job::cancel);
    }

    pub(super) fn restart_if_killed(&mut self) {
        if !self.is_killed {
            return;
        }
        if self.is_unlucky(8) {
            self.pass(20 * MINUTE);
            self.check_reports();
        }
        (self.is_killed, self.policy) = (
            false,
            policy(Arc::clone(&self.policy.config), &self.plans).into(),
        );
        if self.rollouts[Subject::Settings as usize]
            .iter()
            .all(|it| it.settings.as_ref() != Some(&self.policy.settings))
        {
            self.start_rollout(Subject::Settings);
            self.advance_rollouts();
        }
    }

    pub(super) fn start_rollout(&mut self, subject: Subject) {
        let (id, parallel) = (self.below(u64::MAX).to_string(), 1 + self.below(2) as usize);
        let rollout = rollout::new(
            subject,
            id,
            self.rollouts[subject as usize].as_ref(),
            &self.at(),
        );
        self.rollouts[subject as usize] = Some(Rollout {
            parallel,
            ..rollout
        });
        self.note(&format!("a {} starts", subject.noun()));
    }

    pub(super) fn advance_rollouts(&mut self) {
        for index in 0..self.rollouts.len() {
            let Some(mut rollout) =
                self.rollouts[index].take_if(|it| it.state == RolloutState::Running)
            else {
                continue;
            };
            match rollout::next(&rollout, self.records.values().map(|it| &**it), &self.at()) {
                Step::Wait => {}
                Step::Prove => rollout.is_proven = true,
                Step::Admit(name) => {
                    let mut cluster = (*self.records[&name]).clone();
                    rollout::admit(&rollout, &mut cluster);
                    self.put(cluster);
                }
                Step::Finish(state) => {
                    self.check_end_of_rollout(&state);
                    rollout.state = state;
                }
            }
            self.rollouts[index] = Some(rollout);
        }
    }
}

pub(super) fn policy(config: Arc<BrokerConfig>, plans: &PlansFile) -> Policy {
    Policy {
        config,
        releases: plans.releases.clone(),
        unsupported: Vec::new(),
        settings: Settings {
            build: String::new(),
            shared: plans.cluster.clone(),
        },
        keys: Vec::new(),
        retired_keys: Vec::new(),
    }
}
