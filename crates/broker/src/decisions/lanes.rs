//! Whether a tenant may start another task in a lane. Pure.
//!
//! A tenant can make its own tasks hang, so no tenant's first task waits until another tenant's has finished. A first task that the
//! tenant has asked for starts at once. The broker's own chores are all due together after a restart, so those are paced: each waits
//! only for tasks that are not slow yet. A tenant's further tasks need room in the lane, and take at most the tenant's share of it.
//! Chores do not count against requests, so a restore never waits for scheduled backups, while those do wait for restores.

use std::collections::HashMap;
use std::time::Duration;

use config::broker::Operations;

use crate::decisions::schedule::{Lane, Origin, Task};

/// A task that has run for this long is waiting for its cluster, and loads the broker little.
const SLOW_TASK: Duration = Duration::from_secs(15);
const SLOW_BACKUP: Duration = Duration::from_secs(60);

/// The tasks that run in one lane, as far as they count against further ones of one origin.
pub(crate) struct LaneLoad<'a> {
    lane: Lane,
    origin: Origin,
    config: &'a Operations,
    by_tenant: HashMap<&'a str, TenantLoad>,
    running: usize,
    /// The number of tasks that are not slow yet, and that of their tenants.
    recent: usize,
    recent_tenants: usize,
}

#[derive(Default)]
struct TenantLoad {
    running: usize,
    has_recent_task: bool,
}

impl<'a> LaneLoad<'a> {
    /// `running` has each task of the lane, with its tenant and the time since its start.
    pub(crate) fn new(
        lane: Lane,
        origin: Origin,
        config: &'a Operations,
        running: impl Iterator<Item = (Task, &'a str, Duration)>,
    ) -> Self {
        let slow = if lane == Lane::Backups {
            SLOW_BACKUP
        } else {
            SLOW_TASK
        };
        let mut load = Self {
            lane,
            origin,
            config,
            by_tenant: HashMap::new(),
            running: 0,
            recent: 0,
            recent_tenants: 0,
        };
        let counted = running.filter(|it| origin == Origin::Broker || it.0.origin() == origin);
        for (_, tenant, age) in counted {
            let own = load.by_tenant.entry(tenant).or_default();
            own.running += 1;
            load.running += 1;
            if age < slow {
                load.recent += 1;
                load.recent_tenants += usize::from(!own.has_recent_task);
                own.has_recent_task = true;
            }
        }
        load
    }

    pub(crate) fn may_start(&self, tenant: &str) -> bool {
        match (self.by_tenant.get(tenant), self.origin) {
            (None, Origin::Broker) => self.recent_tenants < self.pace(),
            (None, Origin::Tenant) => true,
            (Some(own), _) => own.running < self.share() && self.has_room(),
        }
    }

    /// Whether no task at all can start, which saves a walk through the queue.
    pub(crate) fn is_closed(&self) -> bool {
        self.origin == Origin::Broker && self.recent_tenants >= self.pace() && !self.has_room()
    }

    fn capacity(&self) -> usize {
        match self.lane {
            Lane::Orders | Lane::Bindings => self.config.orders,
            Lane::Maintenance => self.config.maintenance,
            Lane::Checks => self.config.checks,
            Lane::Backups => 4 * self.config.backups,
        }
    }

    fn share(&self) -> usize {
        match self.lane {
            Lane::Backups => 2,
            _ => self.capacity().div_ceil(2),
        }
    }

    fn has_room(&self) -> bool {
        match self.lane {
            // An order is slow by its nature, and its tenant has asked for several at once.
            Lane::Orders => self.running < self.capacity(),
            // A cluster that hangs must not keep its tenant's other clusters from their checks and repairs.
            Lane::Bindings | Lane::Maintenance | Lane::Checks => self.recent < self.capacity(),
            Lane::Backups => self.running < self.capacity() && self.recent < self.config.backups,
        }
    }

    /// How many tenants may have recent tasks before the next tenant's chore has to wait.
    fn pace(&self) -> usize {
        match self.lane {
            Lane::Backups if self.running < self.capacity() => self.config.backups,
            // Backups may be slow because the broker's host is overloaded.
            Lane::Backups => 1,
            _ => self.capacity(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures;
    use crate::model::record::Chore;

    const CHECK: Task = Task::Chore(Chore::Check);
    const BACKUP: Task = Task::Chore(Chore::Backup);
    const TASKS: [Task; 6] = [
        Task::Order,
        Task::Binding,
        Task::Volumes,
        Task::Chore(Chore::Repair),
        CHECK,
        BACKUP,
    ];

    /// `running` has each task's tenant and its age in seconds.
    fn may_start(tenant: u8, task: Task, running: &[(u8, u64)]) -> bool {
        may_start_beside(tenant, task, task, running)
    }

    /// The same, while the running tasks are of the kind `other`.
    fn may_start_beside(tenant: u8, task: Task, other: Task, running: &[(u8, u64)]) -> bool {
        let config = fixtures::config().operations;
        let named = Vec::from_iter(
            running
                .iter()
                .map(|(tenant, age)| (tenant.to_string(), Duration::from_secs(*age))),
        );
        let load = LaneLoad::new(
            task.lane(),
            task.origin(),
            &config,
            named.iter().map(|(name, age)| (other, name.as_str(), *age)),
        );
        let result = load.may_start(&tenant.to_string());
        assert!(!(result && load.is_closed()));
        result
    }

    proptest! {
        #[test]
        fn no_number_of_stuck_tasks_keeps_a_tenant_from_its_first(stuck in prop::collection::vec((1..50_u8, 60..100_000_u64), 0..200)) {
            for task in TASKS {
                prop_assert!(may_start(0, task, &stuck), "{task:?}");
            }
        }

        #[test]
        fn a_tenants_first_request_never_waits(others in prop::collection::vec((1..50_u8, 0..100_u64), 0..200)) {
            for task in [Task::Order, Task::Binding, Task::Volumes] {
                prop_assert!(may_start(0, task, &others), "{task:?}");
            }
        }
    }

    #[test]
    fn a_tenant_has_half_of_a_lane_if_there_is_room() {
        assert!(may_start(0, Task::Order, &[(0, 99); 3]));
        assert!(!may_start(0, Task::Order, &[(0, 99); 4]));
        let full = Vec::from_iter((0..8).map(|tenant| (tenant, 99)));
        assert!(!may_start(0, Task::Order, &full));
    }

    #[test]
    fn stuck_neighbours_do_not_stop_the_checks_of_a_tenant_that_has_a_stuck_cluster_too() {
        let stuck = [&[(0, 99)][..], &[(1, 99); 4], &[(2, 99); 4]].concat();
        for task in [CHECK, Task::Binding, Task::Chore(Chore::Repair)] {
            assert!(
                may_start(0, task, &stuck) && !may_start(1, task, &stuck),
                "{task:?}"
            );
        }
    }

    #[test]
    fn scheduled_backups_wait_for_restores_and_not_the_reverse() {
        assert!(may_start_beside(0, Task::Volumes, BACKUP, &[(0, 1); 64]));
        assert!(!may_start_beside(0, BACKUP, Task::Volumes, &[(0, 99); 2]));
        assert!(!may_start(0, Task::Volumes, &[(0, 99); 2]));
    }

    #[test]
    fn the_chores_of_many_tenants_do_not_all_start_at_once() {
        let mut running = Vec::from_iter((1..=8).map(|tenant| (tenant, 1)));
        assert!(!may_start(0, CHECK, &running) && !may_start(0, BACKUP, &running));
        running[0].1 = 7200;
        assert!(may_start(0, CHECK, &running) && may_start(0, BACKUP, &running));
    }
}
