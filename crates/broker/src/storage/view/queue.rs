//! The lanes' tasks in the order of their times.

use std::collections::{BTreeSet, HashMap};

use crate::decisions::schedule::{Lane, Origin, Task};
use crate::model::clock::Millis;

/// A task's time and its record's key.
pub(super) type Entry = (Millis, String);

/// A queue for each lane and origin. A subject has at most one task in them.
#[derive(Default)]
pub(super) struct Queues {
    queues: [[Queue; 2]; Lane::ALL.len()],
    /// The time, task and group of each queued subject.
    queued: HashMap<String, (Millis, Task, String)>,
}

/// The tasks of a group, such as a tenant, start in order. Passing over a group costs one step, however many tasks it has.
#[derive(Default)]
pub(super) struct Queue {
    groups: HashMap<String, BTreeSet<Entry>>,
    /// Each group's earliest task, with the group.
    heads: BTreeSet<(Entry, String)>,
}

impl Queues {
    /// Replaces a subject's task, which comes with its time and its group.
    pub(super) fn set(&mut self, subject: &str, next: Option<(Millis, Task, String)>) {
        if let Some((at, task, group)) = self.queued.remove(subject) {
            self.of_task(task).remove(&group, &(at, subject.to_owned()));
        }
        if let Some((at, task, group)) = next {
            self.of_task(task).insert(&group, (at, subject.to_owned()));
            self.queued.insert(subject.to_owned(), (at, task, group));
        }
    }

    pub(super) fn task_of(&self, subject: &str) -> Option<Task> {
        self.queued.get(subject).map(|it| it.1)
    }

    pub(super) fn of(&self, lane: Lane, origin: Origin) -> &Queue {
        &self.queues[lane as usize][origin as usize]
    }

    fn of_task(&mut self, task: Task) -> &mut Queue {
        &mut self.queues[task.lane() as usize][task.origin() as usize]
    }
}

impl Queue {
    fn insert(&mut self, group: &str, entry: Entry) {
        self.change(group, |entries| entries.insert(entry));
    }

    fn remove(&mut self, group: &str, entry: &Entry) {
        self.change(group, |entries| entries.remove(entry));
    }

    /// The earliest of the groups' first tasks that `may_start`, which gets its key.
    pub(super) fn first(&self, may_start: impl Fn(&str) -> bool) -> Option<&Entry> {
        self.heads
            .iter()
            .map(|head| &head.0)
            .find(|(_, key)| may_start(key))
    }

    pub(super) fn count_due(&self, now: Millis) -> usize {
        let due = |entries: &BTreeSet<Entry>| entries.iter().take_while(|it| it.0 <= now).count();
        self.groups.values().map(due).sum()
    }

    fn change(&mut self, group: &str, change: impl FnOnce(&mut BTreeSet<Entry>) -> bool) {
        let head = |entries: &BTreeSet<Entry>| Some((entries.first()?.clone(), group.to_owned()));
        let mut entries = self.groups.remove(group).unwrap_or_default();
        if let Some(head) = head(&entries) {
            self.heads.remove(&head);
        }
        change(&mut entries);
        if let Some(head) = head(&entries) {
            self.heads.insert(head);
            self.groups.insert(group.to_owned(), entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_busy_group_is_passed_over_in_one_step() {
        let mut queue = Queue::default();
        (0..1000)
            .rev()
            .for_each(|at| queue.insert("busy", (at, format!("k{at}"))));
        queue.insert("other", (2000, "k".to_owned()));
        let steps = Cell::new(0);
        let first = queue.first(|key| {
            steps.set(steps.get() + 1);
            key == "k"
        });
        assert_eq!((first.unwrap().0, steps.get()), (2000, 2));
        queue.remove("busy", &(0, "k0".to_owned()));
        assert_eq!(queue.first(|_| true).unwrap().0, 1);
        assert_eq!(queue.count_due(1999), 999);
    }
}
