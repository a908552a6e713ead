//! Which hosts a cluster gains and loses on the way to its shape. Pure, and repeatable at any point.

use config::roles::Role;

use crate::record::{Cluster, Shape, Slot, SlotState};

/// Adds slots until the shape is filled without the worker `dead`. Nothing is taken out of service yet, since the provider may
/// have no host for a new slot.
pub(crate) fn grow(cluster: &mut Cluster, shape: &Shape, dead: Option<&str>) {
    let before = cluster.slots.clone();
    for role in Role::ALL {
        let mut missing = shape.count(role);
        let mut candidates: Vec<&mut Slot> = cluster.slots.iter_mut().collect();
        candidates.retain(|it| it.role == role && Some(it.name.as_str()) != dead);
        candidates.retain(|it| matches!(it.state, SlotState::Active | SlotState::Leaving));
        candidates.sort_by_key(|it| (it.state != SlotState::Active, it.host.is_none()));
        for slot in candidates {
            if missing > 0 && (slot.host.is_some() || slot.initial_size == shape.size_of(role)) {
                slot.state = SlotState::Active;
                missing -= 1;
            } else if slot.host.is_none() {
                slot.state = SlotState::Releasing;
            }
        }
        for _ in 0..missing {
            cluster.slots_created += 1;
            let kind = if role.is_master() { "master" } else { "worker" };
            cluster.slots.push(Slot {
                name: format!("{kind}-{}", cluster.slots_created),
                role,
                initial_size: shape.size_of(role),
                state: SlotState::Active,
                host: None,
            });
        }
    }
    cluster.is_settled &= cluster.slots == before;
}

/// Takes `dead` and the surplus out of service: workers that are down first, then the newest.
pub(crate) fn shrink(cluster: &mut Cluster, shape: &Shape, dead: Option<&str>) {
    let before = cluster.slots.clone();
    let is_down = |name: &str| cluster.health.iter().any(|it| it.down.contains_key(name));
    for role in Role::ALL {
        let mut active: Vec<&mut Slot> = cluster.slots.iter_mut().collect();
        active.retain(|it| it.role == role && it.state == SlotState::Active);
        active.sort_by_key(|it| (Some(it.name.as_str()) == dead, is_down(&it.name)));
        for slot in active.into_iter().skip(shape.count(role)) {
            slot.state = match Some(slot.name.as_str()) == dead {
                true => SlotState::Dead,
                false => SlotState::Leaving,
            };
        }
    }
    cluster.is_settled &= cluster.slots == before;
}

/// Whether a host is on its way out of the cluster.
pub(crate) fn is_departing(slot: &Slot) -> bool {
    matches!(slot.state, SlotState::Leaving | SlotState::Dead)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, acquire_all, down};

    fn states(cluster: &Cluster) -> Vec<String> {
        let workers = cluster.slots.iter().filter(|it| it.role == Role::Worker);
        workers
            .map(|it| format!("{} {:?}", it.name, it.state))
            .collect()
    }

    fn with_workers(cluster: &Cluster, workers: usize) -> Shape {
        Shape {
            workers,
            ..cluster.shape.clone()
        }
    }

    #[test]
    fn a_dead_worker_stays_until_its_replacement_has_a_host() {
        let mut cluster = fixtures::running();
        let (shape, dead) = (cluster.shape.clone(), Some("worker-4"));
        for _ in 0..2 {
            grow(&mut cluster, &shape, dead);
        }
        assert_eq!(
            states(&cluster),
            ["worker-4 Active", "worker-5 Active", "worker-6 Active"]
        );

        let mut repaired = cluster.clone();
        grow(&mut repaired, &shape, None);
        assert_eq!(
            states(&repaired),
            ["worker-4 Active", "worker-5 Active", "worker-6 Releasing"]
        );

        acquire_all(&mut cluster);
        shrink(&mut cluster, &shape, dead);
        grow(&mut cluster, &shape, None);
        assert_eq!(
            states(&cluster),
            ["worker-4 Dead", "worker-5 Active", "worker-6 Active"]
        );
    }

    #[test]
    fn scaling_in_removes_a_worker_that_is_down_and_can_be_rolled_back() {
        let mut cluster = fixtures::running();
        down(&mut cluster, &["worker-4"], 0);
        let (one, two) = (with_workers(&cluster, 1), with_workers(&cluster, 2));
        shrink(&mut cluster, &one, None);
        grow(&mut cluster, &one, None);
        assert_eq!(states(&cluster), ["worker-4 Leaving", "worker-5 Active"]);
        assert!(!cluster.is_settled);
        grow(&mut cluster, &two, None);
        assert_eq!(states(&cluster), ["worker-4 Active", "worker-5 Active"]);
    }

    #[test]
    fn a_host_that_is_being_released_never_returns() {
        let mut cluster = fixtures::running();
        cluster.slots[4].state = SlotState::Releasing;
        let shape = cluster.shape.clone();
        grow(&mut cluster, &shape, None);
        assert_eq!(
            states(&cluster),
            ["worker-4 Active", "worker-5 Releasing", "worker-6 Active"]
        );
    }
}
