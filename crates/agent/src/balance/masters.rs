//! Which masters there are, which of them are ready, and who is connected to them.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// So many failed checks in a row cost a master its connections. One may be a hiccup.
const MOST_FAILURES: u32 = 2;

/// The masters of the list.
#[derive(Debug)]
pub(super) struct Masters {
    all: Mutex<Vec<Arc<Master>>>,
    /// Whose turn it is among equals. Begins anywhere, or all workers would begin with the same master.
    turn: AtomicUsize,
}

/// One master.
#[derive(Debug)]
pub(super) struct Master {
    pub(super) address: SocketAddr,
    state: Mutex<State>,
    /// Its receivers are the connections. Each value tells them to end.
    cuts: watch::Sender<()>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    is_being_checked: bool,
    is_ready: bool,
    failures: u32,
}

/// Something that lasts no longer than the master's good days.
#[derive(Debug)]
pub(super) struct Use(watch::Receiver<()>);

impl Default for Masters {
    fn default() -> Self {
        let anywhere = RandomState::new().hash_one(0) % 1024;
        Self {
            all: Mutex::default(),
            turn: AtomicUsize::new(usize::try_from(anywhere).unwrap_or(0)),
        }
    }
}

impl Masters {
    /// From now on there are these. What is known of those that stay is kept; those that go lose their connections.
    pub(super) fn set(&self, addresses: &[SocketAddr]) {
        let mut all = held(&self.all);
        for gone in all.iter().filter(|it| !addresses.contains(&it.address)) {
            gone.cuts.send_replace(());
        }
        let new = addresses.iter().map(|&address| {
            let former = all.iter().find(|it| it.address == address).cloned();
            former.unwrap_or_else(|| Arc::new(Master::new(address)))
        });
        *all = new.collect();
    }

    /// In which order a new connection tries them: those that are ready first, the one with the fewest connections
    /// before others. The rest may work all the same, and nothing is lost by trying.
    pub(super) fn in_order(&self) -> Vec<Arc<Master>> {
        let mut all = held(&self.all).clone();
        if !all.is_empty() {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % all.len();
            all.rotate_left(turn);
        }
        all.sort_by_key(|it| (!held(&it.state).is_ready, it.cuts.receiver_count()));
        all
    }

    /// Those that nobody is asking just now; they count as being asked from here on.
    pub(super) fn due(&self) -> Vec<Arc<Master>> {
        let mut due = held(&self.all).clone();
        due.retain(|it| !std::mem::replace(&mut held(&it.state).is_being_checked, true));
        due
    }

    /// What a check has found.
    pub(super) fn note(&self, master: &Master, answer: Result<(), String>) {
        let was_ready = {
            let mut state = held(&master.state);
            state.is_being_checked = false;
            state.failures = match answer {
                Ok(()) => 0,
                Err(_) => state.failures.saturating_add(1),
            };
            std::mem::replace(&mut state.is_ready, answer.is_ok())
        };
        let address = master.address;
        match answer {
            Ok(()) if !was_ready => tracing::info!(master = %address, "ready"),
            Err(error) if was_ready => tracing::warn!(master = %address, %error, "not ready"),
            _ => {}
        }
        // Without another one that is ready, its clients are as well off with it.
        let has_failed = held(&master.state).failures >= MOST_FAILURES;
        let has_users = master.cuts.receiver_count() > 0;
        if has_failed && has_users && held(&self.all).iter().any(|it| held(&it.state).is_ready) {
            tracing::warn!(master = %address, "closing the connections to an unhealthy master");
            master.cuts.send_replace(());
        }
    }
}

impl Master {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            state: Mutex::default(),
            cuts: watch::Sender::new(()),
        }
    }

    /// Counts a connection for as long as it lives.
    pub(super) fn used(&self) -> Use {
        Use(self.cuts.subscribe())
    }
}

impl Use {
    /// Returns when it has to end.
    pub(super) async fn end(&mut self) {
        // An error: the master is forgotten, which is an end as well.
        let _ = self.0.changed().await;
    }
}

fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> (Masters, Vec<Arc<Master>>) {
        let masters = Masters::default();
        masters.set(&[1, 2, 3].map(|it| SocketAddr::from(([10, 0, 0, it], 8443))));
        let all = held(&masters.all).clone();
        (masters, all)
    }

    fn has_ended(user: &Use) -> bool {
        user.0.has_changed().unwrap_or(true)
    }

    #[test]
    fn a_new_connection_goes_to_the_ready_one_with_the_fewest() {
        let (masters, all) = three();
        masters.note(&all[1], Ok(()));
        masters.note(&all[2], Ok(()));
        let _first = all[1].used();
        let order = masters.in_order();
        let order: Vec<_> = order.iter().map(|it| it.address).collect();
        assert_eq!(order, [all[2].address, all[1].address, all[0].address]);
    }

    #[test]
    fn the_second_failure_ends_connections_if_there_is_somewhere_to_go() {
        let (masters, all) = three();
        let user = all[0].used();
        for _ in 0..5 {
            masters.note(&all[0], Err("gone".into()));
        }
        assert!(!has_ended(&user), "nobody else is ready");
        masters.note(&all[0], Ok(()));
        masters.note(&all[1], Ok(()));
        masters.note(&all[0], Err("gone".into()));
        assert!(!has_ended(&user), "one failure may be a hiccup");
        masters.note(&all[0], Err("gone".into()));
        assert!(has_ended(&user));
        assert!(!has_ended(&all[0].used()), "a new one has not been ended");
    }

    #[test]
    fn a_master_that_leaves_the_list_loses_its_connections_and_others_none() {
        let (masters, all) = three();
        masters.note(&all[1], Ok(()));
        let (gone, stays) = (all[0].used(), all[1].used());
        masters.set(&[all[1].address, SocketAddr::from(([10, 0, 0, 4], 8443))]);
        assert!(has_ended(&gone) && !has_ended(&stays));
        assert_eq!(masters.in_order()[0].address, all[1].address, "still ready");
    }

    #[test]
    fn a_check_is_not_begun_before_the_last_one_has_ended() {
        let (masters, all) = three();
        assert_eq!(masters.due().len(), 3);
        assert_eq!(masters.due().len(), 0);
        masters.note(&all[2], Ok(()));
        assert_eq!(masters.due()[0].address, all[2].address);
    }
}
