//! What tenants, operators and bad luck do.

use config::broker::{Release, WindowChoice};
use config::roles::Role;

use super::world::{Faults, MINUTE, Machine, RACKS, Site, State, World, revision};
use crate::decisions::commands::{self, Command};
use crate::decisions::orders::{self, Change, Order};
use crate::decisions::rollout;
use crate::model::clock::DAY;
use crate::model::record::{Cluster, OperationKind, Phase, Settings, Subject, VolumeRequest};

const MAX_CLUSTERS: usize = 5;

/// Returns `None` if it has nothing to happen to.
type Event = fn(&mut World) -> Option<()>;

/// Each kind of event, with its weight.
const EVENTS: [(Event, u64); 23] = [
    (World::order, 1),
    (World::update, 5),
    (World::delete_or_undelete, 1),
    (World::write_volume, 8),
    (World::delete_claim, 1),
    (World::misconfigure, 2),
    (World::fail_host, 5),
    (World::recover_host, 4),
    (World::toggle_rack, 2),
    (World::spoil_pool, 2),
    (World::kill, 2),
    (World::edit_settings, 1),
    (World::add_release, 1),
    (World::jump_clock, 1),
    (World::toggle_pause, 2),
    (World::request_replacement, 1),
    (World::write_database, 8),
    (World::toggle_quota, 2),
    (World::request_volumes, 2),
    (World::write_row, 12),
    (World::act_on_advice, 6),
    (World::force_delete, 1),
    (World::lose_quorum, 1),
];

impl World {
    pub(super) fn strike(&mut self) {
        let mut ticket = self.below(EVENTS.iter().map(|it| it.1).sum());
        for (index, (event, weight)) in EVENTS.into_iter().enumerate() {
            if ticket < weight {
                if self.faults.kinds >> index & 1 == 1 && event(self).is_some() {
                    self.count("event");
                }
                return;
            }
            ticket -= weight;
        }
    }

    /// Everything recovers but broken hosts, and the operator corrects the plans file.
    pub(super) fn stop_faults(&mut self) {
        self.note("the faults stop");
        self.faults = Faults::default();
        self.set_skew(0);
        for machine in self
            .machines
            .values_mut()
            .filter(|it| it.state == State::Off)
        {
            machine.state = State::On;
        }
        self.sites
            .values_mut()
            .for_each(|it| (it.has_budget, it.is_over_quota) = (false, false));
        if revision(&self.plans.cluster) % 2 == 1 {
            self.edit_settings();
        }
        if self.plans.latest().version.patch % 2 == 1 {
            self.add_release();
        }
    }

    pub(super) fn order(&mut self) -> Option<()> {
        let number = self.sites.len();
        (number < MAX_CLUSTERS && !self.is_killed).then_some(())?;
        let plan = self.pick(vec![
            "single", "small", "small", "large", "large", "largest",
        ])?;
        let mut order = Order {
            tenant: format!("t{}", number % 4),
            plan_id: plan.to_owned(),
            ..Order::default()
        };
        order.parameters.workers = (plan != "single").then(|| 1 + self.below(5) as usize);
        order.parameters.maintenance_window = WindowChoice::parse("02:00-23:00")
            .ok()
            .filter(|_| self.below(3) == 0);
        let mut cluster =
            orders::create(&order, format!("k{number}"), &self.plans, self.now()).ok()?;
        let settings = cluster.settings.insert(self.settings_for_new());
        self.sites.insert(
            cluster.name.clone(),
            Site {
                first_revision: revision(&settings.shared),
                ..Site::default()
            },
        );
        self.note(&format!(
            "k{number} is ordered: {}+{}",
            cluster.shape.masters, cluster.shape.workers
        ));
        self.put(cluster);
        Some(())
    }

    fn update(&mut self) -> Option<()> {
        let (cluster, mut change) = (self.any_cluster()?, Change::default());
        match self.below(8) {
            0 => change.upgrades = true,
            1 => {
                change.plan_id = self.pick(["small", "large", "largest"].map(str::to_owned).into())
            }
            2 => {}
            _ => change.parameters.workers = Some(1 + self.below(5) as usize),
        }
        if self.below(3) == 0 {
            let volumes = self
                .machines_of(&cluster.name)
                .map(|it| it.volumes.clone())
                .collect();
            change.parameters.accept_data_loss = self.pick(volumes)?;
        }
        // An impatient tenant cancels the update that is in the way.
        if cluster.has_cancellable_update() && change.upgrades {
            let mut cancelled = cluster;
            orders::cancel(&mut cancelled, "the tenant").ok()?;
            self.note(&format!("the update of {} is cancelled", cancelled.name));
            self.put(cancelled);
            return Some(());
        }
        self.request(cluster, &change)
    }

    pub(super) fn request(&mut self, mut cluster: Cluster, change: &Change) -> Option<()> {
        orders::update(&mut cluster, change, &self.plans, self.now()).ok()?;
        let (claims, shape) = (&change.parameters.accept_data_loss, &cluster.shape);
        for machine in self.machines.values_mut() {
            let own = machine.volumes.iter().chain(&machine.databases);
            let named = Vec::from_iter(own.filter(|it| claims.contains(it)).cloned());
            machine.is_unwanted |= !named.is_empty();
            machine.given_up.extend(named);
        }
        self.note(&format!(
            "{} is updated: {}+{}, upgrade {}, may lose {claims:?}",
            cluster.name, shape.masters, shape.workers, change.upgrades
        ));
        self.put(cluster);
        Some(())
    }

    fn delete_or_undelete(&mut self) -> Option<()> {
        let mut cluster = self.any_cluster()?;
        if cluster.phase == Phase::Deleted {
            return self.command(&cluster.name, &Command::Undelete(None));
        }
        orders::delete(&mut cluster, self.now());
        self.note_delete(&cluster.name);
        let site = self.site(&cluster.name);
        (site.is_given_up, site.awaits_undelete) = (true, false);
        self.note(&format!("{} is deleted", cluster.name));
        self.put(cluster);
        Some(())
    }

    fn note_delete(&mut self, name: &str) {
        self.site(name).deleted = Some(self.time);
        self.victims.retain(|_, it| it != name);
    }

    fn force_delete(&mut self) -> Option<()> {
        let cluster = self.any_cluster().filter(|it| it.phase == Phase::Running)?;
        self.delete_without_backup(&cluster.name)
    }

    /// The operator's delete, which is to be followed by an undelete.
    pub(super) fn delete_without_backup(&mut self, name: &str) -> Option<()> {
        let is_tenants = self.records[name].operation.is_doing(OperationKind::Delete);
        self.command(
            name,
            &Command::Delete {
                accept_data_loss: false,
            },
        )?;
        self.note_delete(name);
        self.count("delete without a backup");
        let site = self.site(name);
        site.is_given_up &= is_tenants;
        site.awaits_undelete = true;
        Some(())
    }

    /// A running pod needs no API server.
    fn write_row(&mut self) -> Option<()> {
        let serving = self
            .machines
            .iter()
            .filter(|it| self.is_up(it.1) && !it.1.is_stopped);
        let claims = serving.flat_map(|(key, it)| {
            let claims = it.volumes.iter().chain(&it.databases);
            claims.map(|claim| (key.clone(), claim.clone()))
        });
        let (key, claim) = self.pick(claims.collect())?;
        self.acknowledge(&key, &claim);
        Some(())
    }

    fn write_volume(&mut self) -> Option<()> {
        let claim = format!("data/{}", self.below(1 << 32));
        let is_used = |world: &Self, it: &Machine| {
            it.role.is_worker()
                && !it.is_stopped
                && world.is_up(it)
                && world.has_api(&it.cluster)
                && world.records[&it.cluster].phase == Phase::Running
        };
        let machine = self.any_machine(&format!("gets {claim}"), is_used)?;
        machine.volumes.push(claim.clone());
        let key = machine.key();
        self.acknowledge(&key, &claim);
        Some(())
    }

    fn write_database(&mut self) -> Option<()> {
        let claim = format!("db/{}", self.below(1 << 32));
        let is_used = |world: &Self, it: &Machine| {
            it.role == Role::Worker
                && it.databases.len() < 3
                && !it.is_stopped
                && world.is_up(it)
                && world.has_api(&it.cluster)
                && world.records[&it.cluster].phase == Phase::Running
        };
        let machine = self.any_machine(&format!("gets {claim}"), is_used)?;
        machine.databases.push(claim.clone());
        // Some fit into the quota, and some do not.
        machine.shortfall = machine
            .has_data_disk
            .then(|| 200 << (29 + machine.databases.len()));
        let key = machine.key();
        self.acknowledge(&key, &claim);
        Some(())
    }

    fn toggle_quota(&mut self) -> Option<()> {
        let name = self.any_cluster()?.name;
        let site = self.site(&name);
        site.is_over_quota = !site.is_over_quota;
        Some(())
    }

    fn request_volumes(&mut self) -> Option<()> {
        let (cluster, mut change) = (self.any_cluster()?, Change::default());
        let (name, minutes) = (
            cluster.name.clone(),
            self.pick(vec![None, None, Some(0), Some(20), Some(600)])?,
        );
        match minutes {
            Some(minutes) => change.parameters.max_data_loss = Some(format!("{minutes}m")),
            None => {
                change.parameters.volume_request = self.pick(vec![
                    VolumeRequest::BackUp,
                    VolumeRequest::Convert(String::new()),
                ])
            }
        }
        self.request(cluster, &change)?;
        let site = self.site(&name);
        site.loss_limit = minutes.map(|it| it * MINUTE).or(site.loss_limit);
        Some(())
    }

    fn delete_claim(&mut self) -> Option<()> {
        let machine = self.any_machine("loses a claim", |_, it| !it.volumes.is_empty())?;
        let (claim, key) = (machine.volumes.pop()?, machine.key());
        self.discard(&key, |it| *it == claim, |_| true);
        Some(())
    }

    fn misconfigure(&mut self) -> Option<()> {
        let (name, bits) = (self.any_cluster()?.name, self.below(4));
        let site = self.site(&name);
        (site.has_budget, site.has_mistake) = (bits & 1 == 1, bits & 2 == 2);
        Some(())
    }

    fn fail_host(&mut self) -> Option<()> {
        let state = self.pick(vec![
            State::Off,
            State::Off,
            State::KubeletStopped,
            State::RuntimeBroken,
            State::Broken,
        ])?;
        // Only an operator helps a cluster that loses most of its workers for good. Its quorum is lost by another event.
        let is_survivable = |world: &Self, machine: &Machine| {
            let peers = || {
                world
                    .machines_of(&machine.cluster)
                    .filter(|it| it.role == machine.role)
            };
            peers().all(|it| !matches!(it.state, State::Broken | State::RuntimeBroken))
                && (machine.role == Role::Worker
                    || [3, 5].contains(&peers().filter(|it| it.is_node).count()))
        };
        let can_fail = |world: &Self, it: &Machine| match state {
            _ if it.state != State::On => false,
            State::KubeletStopped => it.role == Role::Worker && it.is_node,
            State::RuntimeBroken => {
                it.role == Role::Worker && it.is_node && is_survivable(world, it)
            }
            State::Broken => is_survivable(world, it),
            _ => true,
        };
        let machine = self.any_machine(&format!("is {state:?}"), can_fail)?;
        machine.state = state;
        let key = machine.key();
        if state == State::Broken {
            self.destroy_disk(&key);
        }
        Some(())
    }

    /// Destroys most or all masters of a cluster that has a backup.
    fn lose_quorum(&mut self) -> Option<()> {
        let cluster = self.any_cluster()?;
        (cluster.phase == Phase::Running && !cluster.backups.is_empty()).then_some(())?;
        let masters = self
            .machines_of(&cluster.name)
            .filter(|it| it.role.is_master() && it.is_node);
        let masters = Vec::from_iter(masters.map(Machine::key));
        let survivors = self.below(masters.len().div_ceil(2).max(1) as u64) as usize;
        for key in &masters[survivors..] {
            self.note(&format!("{key} is lost"));
            self.destroy_disk(key);
        }
        Some(())
    }

    fn destroy_disk(&mut self, key: &str) {
        let is_listed = self.below(2) == 0;
        let machine = self.machines.get_mut(key).expect("the caller has found it");
        machine.state = State::Broken;
        machine.is_listed_as_lost |= is_listed;
        let (has_data_disk, volumes) = (machine.has_data_disk, machine.volumes.clone());
        self.discard(
            key,
            |claim| !has_data_disk || volumes.contains(claim),
            |_| true,
        );
    }

    pub(super) fn recover_host(&mut self) -> Option<()> {
        self.any_machine("recovers", |_, it| it.state == State::Off)?
            .state = State::On;
        Some(())
    }

    fn toggle_rack(&mut self) -> Option<()> {
        self.faults.rack = self.faults.rack.xor(Some(self.below(RACKS)));
        self.note(&format!("rack down: {:?}", self.faults.rack));
        Some(())
    }

    fn spoil_pool(&mut self) -> Option<()> {
        let kind = self.below(4);
        (self.faults.is_pool_empty, self.faults.are_new_hosts_dead) = (kind == 0, kind == 1);
        Some(())
    }

    fn kill(&mut self) -> Option<()> {
        self.note("the broker is killed");
        self.count("kill");
        self.is_killed = true;
        Some(())
    }

    fn edit_settings(&mut self) -> Option<()> {
        let next = (revision(&self.plans.cluster) | 1) + 1 + u64::from(self.is_unlucky(2));
        self.plans
            .cluster
            .insert("revision".to_owned(), next.into());
        self.note(&format!("the settings are edited: revision {next}"));
        self.kill()
    }

    /// Adds a release, or upgrades the fleet to the one that was added.
    fn add_release(&mut self) -> Option<()> {
        if self.plans.releases.len() > 1 && !self.is_killed && self.is_unlucky(2) {
            self.start_rollout(Subject::Release);
            return Some(());
        }
        let Release {
            mut version,
            bundle,
            ..
        } = self.plans.latest().clone();
        match version.patch % 2 {
            1 => version.patch += 1,
            _ => (version.minor, version.patch) = (version.minor + 1, self.is_unlucky(3).into()),
        }
        self.plans.releases.push(Release {
            version,
            kubernetes: version,
            bundle,
        });
        self.note(&format!("{version} is released"));
        self.kill()
    }

    fn jump_clock(&mut self) -> Option<()> {
        let days = self.pick(vec![-30, 0, 0, 30])?;
        self.note(&format!("the clock is {days} days off"));
        self.set_skew(days * DAY.cast_signed());
        Some(())
    }

    fn set_skew(&mut self, skew: i64) {
        if std::mem::replace(&mut self.skew, skew) != skew {
            self.sites.values_mut().for_each(|it| it.spares.clear());
        }
    }

    fn toggle_pause(&mut self) -> Option<()> {
        let cluster = self.any_cluster()?;
        if !self.controls.is_paused && self.below(3) > 0 {
            return self.command(
                &cluster.name,
                &if cluster.is_paused {
                    Command::Resume
                } else {
                    Command::Pause
                },
            );
        }
        self.controls = self.at().controls;
        self.controls.set_paused(!self.controls.is_paused);
        self.note(&format!("the fleet is paused: {}", self.controls.is_paused));
        self.cancel_superseded();
        Some(())
    }

    fn request_replacement(&mut self) -> Option<()> {
        let cluster = self.any_cluster()?;
        let (node, waiver) = (self.pick(cluster.slots.clone())?.name, self.below(3));
        let key = cluster.key_of(&node);
        let command = match waiver {
            0 => Command::ReplaceLost(node),
            _ => Command::Replace {
                node,
                accept_data_loss: waiver == 1,
            },
        };
        self.command(&cluster.name, &command)?;
        // Nobody has advised it, and the operator has named the host.
        let machine = self.machines.get_mut(&key)?;
        let keeps_disk = waiver == 0 && machine.has_data_disk && machine.role != Role::Master;
        machine.is_host_written_off |= waiver == 0;
        machine.is_written_off |= waiver < 2 && !keeps_disk;
        Some(())
    }

    pub(super) fn command(&mut self, name: &str, command: &Command) -> Option<()> {
        let (mut cluster, settings) = ((*self.records[name]).clone(), self.settings_for_new());
        commands::run(&mut cluster, command, &settings, &self.at()).ok()?;
        let site = self.site(name);
        match command {
            Command::Resume => site.spares.clear(),
            Command::Undelete(_) => {
                (site.deleted, site.spares, site.first_revision) =
                    (None, [].into(), revision(&settings.shared));
                (site.is_given_up, site.awaits_undelete, site.lacks_etcd) = (false, false, false);
            }
            Command::Replace { node, .. } | Command::ReplaceLost(node) => {
                // The replacement of lost masters resets the daily limit.
                if cluster.without_api_since().is_some() {
                    site.spares.clear();
                }
                self.machines.get_mut(&cluster.key_of(node))?.is_unwanted = true;
            }
            _ => {}
        }
        self.note(&format!("{name}: {command:?}"));
        self.put(cluster);
        Some(())
    }

    pub(super) fn settings_for_new(&self) -> Settings {
        rollout::settings_for_new(
            self.rollouts[Subject::Settings as usize].as_ref(),
            &self.policy.settings,
            self.records.values().map(|it| &**it),
        )
    }

    /// `None` while no broker takes requests.
    fn any_cluster(&mut self) -> Option<Cluster> {
        let cluster = self.pick(self.records.values().cloned().collect())?;
        (!self.is_killed).then(|| (*cluster).clone())
    }

    fn any_machine(
        &mut self,
        what: &str,
        fits: impl Fn(&Self, &Machine) -> bool,
    ) -> Option<&mut Machine> {
        let keys = self
            .machines
            .iter()
            .filter(|it| fits(self, it.1))
            .map(|it| it.0.clone());
        let key = self.pick(keys.collect())?;
        self.note(&format!("{key} {what}"));
        self.machines.get_mut(&key)
    }
}
