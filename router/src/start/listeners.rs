//! Every listening socket of the process, by address, so that an upgrade can pass them on.
//!
//! Callers get duplicates. A socket closes when its duplicates are dropped and [`Listeners::close`] was called.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use daemon::page;

use super::closing;
use super::udp_sockets::UdpSockets;
use crate::listen::{self, Neighbours};

/// The sockets that this process bound or inherited.
pub(super) struct Listeners {
    neighbours: Neighbours,
    /// They stay open until the process exits.
    pub(super) udp: Arc<UdpSockets>,
    /// `None` once closed.
    held: Mutex<Option<BTreeMap<SocketAddr, Held>>>,
}

#[derive(Default)]
struct Held {
    sockets: Vec<TcpListener>,
    used: bool,
    /// Whether the address is that of a page, which still responds during a drain.
    is_page: bool,
}

impl Listeners {
    /// Starts with the sockets of the previous process, if there is one.
    pub(super) fn new(neighbours: Neighbours, inherited: Vec<TcpListener>) -> io::Result<Self> {
        let mut held = BTreeMap::<SocketAddr, Held>::new();
        for socket in inherited {
            let address = socket.local_addr()?;
            held.entry(address).or_default().sockets.push(socket);
        }
        let held = Mutex::new(Some(held));
        Ok(Self {
            neighbours,
            udp: Arc::default(),
            held,
        })
    }

    pub(super) fn neighbours(&self) -> Neighbours {
        self.neighbours
    }

    /// At least `count` sockets that share an address. There are more if the previous process had more workers: each
    /// has its own accept queue, and closing one would reset the connections in it.
    pub(super) fn shared(&self, address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
        self.take(address, |held| match held {
            0 => listen::bind(address, count, self.neighbours),
            _ => listen::bind(address, count.saturating_sub(held), Neighbours::Predecessor),
        })
    }

    /// The socket of the admin page or of `readiness`.
    pub(super) fn page(&self, address: SocketAddr) -> io::Result<TcpListener> {
        let mut sockets = self.take(address, |held| match held {
            0 => Ok(vec![page::bind(address)?]),
            1 => Ok(Vec::new()),
            _ => Err(io::ErrorKind::AddrInUse.into()),
        })?;
        if let Some(held) = self.lock().as_mut().and_then(|all| all.get_mut(&address)) {
            held.is_page = true;
        }
        Ok(sockets.remove(0))
    }

    /// Closes inherited sockets whose address is no longer configured.
    pub(super) fn close_unused(&self) {
        self.udp.close_unused();
        if let Some(held) = &mut *self.lock() {
            held.retain(|_, it| it.used);
        }
    }

    /// Duplicates of all sockets.
    pub(super) fn all(&self) -> io::Result<Vec<TcpListener>> {
        let held = self.lock();
        let held = held.iter().flat_map(BTreeMap::values);
        let sockets = held.flat_map(|it| &it.sockets);
        sockets.map(TcpListener::try_clone).collect()
    }

    /// Stops new connections, except to the pages, and blocks until the pending ones have been accepted.
    pub(super) fn prepare_to_close(&self) -> io::Result<()> {
        let mut ports = BTreeSet::new();
        for (address, held) in self.lock().iter().flatten() {
            if !held.is_page {
                held.sockets
                    .iter()
                    .try_for_each(closing::drop_new_handshakes)?;
                ports.insert(address.port());
            }
        }
        closing::wait_until_accepted(&ports);
        Ok(())
    }

    /// Reverses [`Listeners::prepare_to_close`], which the new process of a failed upgrade may have applied to these sockets.
    pub(super) fn keep_open(&self) {
        for held in self.lock().iter().flat_map(BTreeMap::values) {
            held.sockets.iter().for_each(closing::allow_new_handshakes);
        }
    }

    /// Gives up all sockets, so that clients are refused once nothing accepts them.
    pub(super) fn close(&self) {
        *self.lock() = None;
    }

    /// `bind` gets the number of sockets that are held for the address, and returns additional ones.
    fn take(
        &self,
        address: SocketAddr,
        bind: impl FnOnce(usize) -> io::Result<Vec<TcpListener>>,
    ) -> io::Result<Vec<TcpListener>> {
        let mut all = self.lock();
        let Some(all) = &mut *all else {
            return bind(0);
        };
        let held = all.entry(address).or_default();
        held.sockets.extend(bind(held.sockets.len())?);
        held.used = true;
        held.sockets.iter().map(TcpListener::try_clone).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Option<BTreeMap<SocketAddr, Held>>> {
        // The map is consistent after every statement.
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    fn free() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap()
    }

    #[test]
    fn inherited_sockets_are_kept_extended_or_closed() {
        let [fewer, more, removed] = [free(), free(), free()];
        let old = Listeners::new(Neighbours::None, Vec::new()).unwrap();
        for address in [fewer, more, removed] {
            old.shared(address, 2).unwrap();
        }
        let _queued = TcpStream::connect(fewer).unwrap();
        let new = Listeners::new(Neighbours::None, old.all().unwrap()).unwrap();
        old.close();
        let kept = new.shared(fewer, 1).unwrap();
        assert_eq!(kept.len(), 2);
        assert_eq!(kept.iter().filter(|it| it.accept().is_ok()).count(), 1);
        assert_eq!(new.shared(more, 3).unwrap().len(), 3);
        new.close_unused();
        assert_eq!(new.all().unwrap().len(), 5);
    }
}
