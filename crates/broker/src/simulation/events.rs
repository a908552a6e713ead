//! What tenants, operators and bad luck do.

use config::broker::{Release, Window};
use config::roles::Role;

use super::world::{Faults, MINUTE, Machine, RACKS, Site, State, World, revision};
use crate::decisions::commands::{self, Command};
use crate::decisions::orders::{self, Change, Order};
use crate::decisions::rollout;
use crate::model::clock::DAY;
use crate::model::record::{Cluster, Phase, RolloutState, Settings, Subject, VolumeRequest};

const MAX_CLUSTERS: usize = 5;

/// Returns `None` if it has nothing to happen to.
type Event = fn(&mut World) -> Option<()>;

/// Each kind of event, with its weight.
const EVENTS: [(Event, u64); 19] = [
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

    /// Does what the reports tell the operator and the tenants to do.
    pub(super) fn follow_advice(&mut self) {
        let fleet = self.fleet();
        if fleet.paused || fleet.outage {
            self.controls.set_paused(false);
        }
        for summary in fleet.clusters {
            let cluster = self.records[&summary.name].clone();
            let advises =
                |text: String| summary.problems.iter().any(|it| it.message.contains(&text));
            if cluster.is_paused || advises(format!("resume {}`", cluster.name)) {
                self.command(&cluster.name, &Command::Resume);
            }
            for slot in cluster
                .slots
                .iter()
                .filter(|it| advises(format!("{} --accept-data-loss", it.name)))
            {
                self.command(
                    &cluster.name,
                    &Command::Replace {
                        node: slot.name.clone(),
                        accept_data_loss: true,
                    },
                );
            }
            // A fleet upgrade leaves out unhealthy clusters, even if their release is the cause.
            if cluster.release.version.patch % 2 == 1 {
                self.request(
                    (*self.records[&cluster.name]).clone(),
                    &Change {
                        upgrades: true,
                        ..Change::default()
                    },
                );
            }
        }
        for subject in Subject::ALL {
            match self.rollouts[subject as usize]
                .as_ref()
                .map(|it| (&it.state, &it.release))
            {
                Some((RolloutState::Running, release)) if release == self.plans.latest() => {}
                Some((RolloutState::Running | RolloutState::Done, _))
                    if subject != Subject::Release => {}
                _ => self.start_rollout(subject),
            }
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
        order.parameters.maintenance_window = Window::parse("02:00-23:00")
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

    fn request(&mut self, mut cluster: Cluster, change: &Change) -> Option<()> {
        orders::update(&mut cluster, change, &self.plans, self.now()).ok()?;
        let (claims, shape) = (&change.parameters.accept_data_loss, &cluster.shape);
        self.site(&cluster.name).accepted.extend(claims.clone());
        for machine in self.machines.values_mut() {
            machine.is_unwanted |= machine.volumes.iter().any(|it| claims.contains(it));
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
        self.site(&cluster.name).deleted = Some(self.time);
        self.victims.retain(|_, it| *it != cluster.name);
        self.note(&format!("{} is deleted", cluster.name));
        self.put(cluster);
        Some(())
    }

    fn write_volume(&mut self) -> Option<()> {
        let claim = format!("data/{}", self.below(1 << 32));
        let is_used = |world: &Self, it: &Machine| {
            it.role.is_worker()
                && world.is_up(it)
                && world.has_api(&it.cluster)
                && world.records[&it.cluster].phase == Phase::Running
        };
        self.any_machine(&format!("gets {claim}"), is_used)?
            .volumes
            .push(claim);
        Some(())
    }

    fn write_database(&mut self) -> Option<()> {
        let claim = format!("db/{}", self.below(1 << 32));
        let is_used = |world: &Self, it: &Machine| {
            it.role == Role::Worker
                && it.databases.len() < 3
                && world.is_up(it)
                && world.has_api(&it.cluster)
                && world.records[&it.cluster].phase == Phase::Running
        };
        self.any_machine(&format!("gets {claim}"), is_used)?
            .databases
            .push(claim);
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
        self.any_machine("loses a claim", |_, it| !it.volumes.is_empty())?
            .volumes
            .pop()
            .map(drop)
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
        // Only a restore helps a cluster that loses its quorum, or most of its workers, for good.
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
        self.any_machine(&format!("is {state:?}"), can_fail)?.state = state;
        Some(())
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
            self.sites.values_mut().for_each(|it| it.spares = 0);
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
        let (node, accept_data_loss) = (self.pick(cluster.slots)?.name, self.below(2) == 0);
        self.command(
            &cluster.name,
            &Command::Replace {
                node,
                accept_data_loss,
            },
        )
    }

    fn command(&mut self, name: &str, command: &Command) -> Option<()> {
        let (mut cluster, settings) = ((*self.records[name]).clone(), self.settings_for_new());
        commands::run(&mut cluster, command, &settings, &self.at()).ok()?;
        let site = self.site(name);
        match command {
            Command::Resume => site.spares = 0,
            Command::Undelete(_) => {
                (site.deleted, site.spares, site.first_revision) =
                    (None, 0, revision(&settings.shared))
            }
            Command::Replace {
                node,
                accept_data_loss,
            } => {
                let machine = self.machines.get_mut(&cluster.key_of(node))?;
                (machine.is_unwanted, machine.is_written_off) = (true, *accept_data_loss);
            }
            _ => {}
        }
        self.note(&format!("{name}: {command:?}"));
        self.put(cluster);
        Some(())
    }

    fn settings_for_new(&self) -> Settings {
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
