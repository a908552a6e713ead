//! A worker's client connections, and which of them end when connections or buffer memory run out.

use std::cmp::Reverse;
use std::time::Duration;

use super::{ClientSocket, READ_BYTES};
use crate::limits::traffic::DropKind;
use crate::limits::{Claim, Pressure, Shared, buffers, fair_order};
use crate::system::tcp_info::TcpInfo;
use crate::timers::Timers;

/// Sockets that are measured in one tick. Each takes a system call.
const MAX_MEASURED: usize = 500;

#[derive(Default)]
pub(super) struct Connections {
    entries: Vec<Option<Entry>>,
    free: Vec<usize>,
    /// The result of the last search, the first to evict last: each with its idle mark at that time.
    evictable: Vec<(usize, Option<u64>)>,
    /// When that was. `None` once its result is used up.
    searched: Option<u64>,
    next_measured: usize,
}

struct Entry {
    socket: ClientSocket,
    /// Until when it counts as new.
    grace: u64,
    /// Whether a search has seen it. Keys are reused.
    is_ranked: bool,
    /// What it had queued when it was last measured, and since when that has been the same.
    queued: usize,
    changed_at: u64,
    charge: Option<Claim>,
}

impl Entry {
    /// Renews the charge, or resets the connection if it has stalled under pressure.
    fn measure(&mut self, now: u64) {
        self.charge = None;
        let queued = self.socket.queued_bytes();
        if std::mem::replace(&mut self.queued, queued) != queued {
            self.changed_at = now;
        }
        if queued == 0 || self.socket.is_reset() {
            return;
        }
        let account = self.socket.account();
        let charge = account.claim(Shared::Buffers, queued);
        let pressure = account.pressure();
        if pressure >= Pressure::Throttle {
            if self
                .stalled_for(now)
                .is_some_and(|it| pressure.ends(it, it))
            {
                account.count_drop(DropKind::Transfer);
                return self.socket.reset();
            }
            if let Some(tcp) = self.socket.tcp_if_any() {
                buffers::shrink_unsent(&*tcp);
            }
        }
        self.charge = Some(charge);
    }

    /// `None` if a reset would free too little.
    fn stalled_for(&self, now: u64) -> Option<Duration> {
        let since_sent = self.socket.idle_time()?;
        if self.socket.is_spare() && self.socket.has_unsent() {
            return Some(since_sent);
        }
        let since_received = match self.socket.tcp_if_any() {
            Some(tcp) => TcpInfo::of(&*tcp)?.last_data_recv,
            None => u32::MAX,
        };
        let unchanged = Duration::from_millis((now - self.changed_at).min(since_received.into()));
        // Halved, so that a blocked request ends by itself first. What remains is data behind a silent watch, for example.
        (self.queued > READ_BYTES).then_some(since_sent.min(unchanged) / 2)
    }
}

impl Connections {
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(super) fn insert(&mut self, socket: ClientSocket) -> usize {
        let key = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        let grace = socket.timer().idle_from().unwrap_or(0);
        self.entries[key] = Some(Entry {
            socket,
            grace,
            is_ranked: false,
            queued: 0,
            changed_at: 0,
            charge: None,
        });
        key
    }

    pub(super) fn remove(&mut self, key: usize) {
        self.entries[key] = None;
        self.free.push(key);
    }

    /// Closes a connection without an admitted request. False if there is none.
    pub(super) fn evict(&mut self, timers: &Timers) -> bool {
        let Some(socket) = self.next_evictable(timers) else {
            return false;
        };
        socket.account().count_drop(DropKind::Connection);
        match socket.timer().idle_from() {
            Some(_) => socket.timer().evict(),
            None => socket.reset(),
        }
        true
    }

    pub(super) fn next_evictable(&mut self, timers: &Timers) -> Option<ClientSocket> {
        loop {
            if self.searched != Some(timers.now())
                || (self.evictable.is_empty() && timers.take_new_idle())
            {
                self.search(timers.now());
            }
            let &(key, mark) = self.evictable.last()?;
            if let Some(Entry {
                socket,
                is_ranked: true,
                ..
            }) = &self.entries[key]
                && socket.is_spare()
                && socket.timer().idle_from() == mark
            {
                return Some(socket.clone());
            }
            self.evictable.pop();
            self.searched.take_if(|_| self.evictable.is_empty());
        }
    }

    /// The tenant with the most spare connections loses first: its idle ones, then the others, then the new ones.
    fn search(&mut self, now: u64) {
        let spare = self.open().filter(|(_, it)| it.socket.is_spare());
        let mut spare = Vec::from_iter(spare.map(|(key, it)| {
            let mark = it.socket.timer().idle_from();
            (it.socket.account(), key, mark, mark.unwrap_or(it.grace))
        }));
        spare.sort_unstable_by_key(|(_, _, mark, from)| {
            Reverse((*from > now, mark.is_none(), *from))
        });
        let mut ranked = fair_order(spare.iter().map(|it| (it.0.share_id(), 1, it)));
        // A new connection is safe, unless a tenant's new connections crowd out its neighbours.
        let crowd = (spare.len() / 2).max(2);
        ranked.retain(|(held, (account, .., from))| {
            *from <= now || (*held >= crowd && account.has_neighbours())
        });
        // Only the top: by the time that is used up, the largest holder may have opened as many again.
        let most = ranked.last().map_or(0, |(held, _)| *held);
        let top = ranked.into_iter().filter(|(held, _)| *held > most / 2);
        self.evictable = top.map(|(_, (_, key, mark, _))| (*key, *mark)).collect();
        self.entries
            .iter_mut()
            .flatten()
            .for_each(|it| it.is_ranked = true);
        self.searched = Some(now);
    }

    /// Measures a tenth of the sockets.
    pub(super) fn measure(&mut self, now: u64) {
        for _ in 0..self.entries.len().div_ceil(10).min(MAX_MEASURED) {
            self.next_measured = (self.next_measured + 1) % self.entries.len();
            if let Some(entry) = &mut self.entries[self.next_measured] {
                entry.measure(now);
            }
        }
    }

    fn open(&self) -> impl Iterator<Item = (usize, &Entry)> {
        self.entries
            .iter()
            .enumerate()
            .filter_map(|(key, it)| Some((key, it.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::limits::Account;

    #[tokio::test]
    async fn the_largest_holder_loses_its_idle_connections_first_and_no_request_is_evicted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (timers, mut clients, [large, small]) =
            (Timers::new(), Connections::default(), Account::pair());
        let mut open = async |account, mark: fn(&crate::timers::Timer)| {
            let tcp = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            let socket = ClientSocket::new(Some(tcp), timers.timer(), account);
            clients.insert(socket.clone());
            mark(&socket.timer());
            socket
        };
        let neighbour = open(&small, |it| it.mark_idle()).await;
        let lingering = open(&large, |it| it.mark_busy()).await;
        let _request = open(&large, |it| it.mark_busy()).await.serving();
        let older = open(&large, |it| it.mark_idle()).await;
        timers.tick(Instant::now() + Duration::from_secs(2));
        let younger = open(&large, |it| it.mark_idle()).await;
        let _new = open(&large, |_| {}).await;
        for socket in [older, younger, lingering, neighbour] {
            assert!(socket.is_spare() && clients.evict(&timers) && !socket.is_spare());
        }
        assert!(!clients.evict(&timers));
    }

    #[tokio::test]
    async fn a_burst_within_one_tick_never_reaches_a_neighbour() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (timers, mut clients, [large, small]) =
            (Timers::new(), Connections::default(), Account::pair());
        for index in 0..40 {
            let tcp = TcpStream::connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            let socket = ClientSocket::new(
                Some(tcp),
                timers.timer(),
                if index == 0 { &small } else { &large },
            );
            socket.timer().mark_idle();
            clients.insert(socket);
            assert!(index < 8 || clients.evict(&timers));
        }
        assert_eq!(small.traffic.borrow().dropped, [0; 3]);
    }
}
