//! The UDP sockets of HTTP/3, by address.
//!
//! A packet must reach the process that has its connection, so processes do not share sockets. After an upgrade, the new process takes those whose
//! owner has exited, and binds more. It keeps all the others open too, because closing one would renumber the group (see `quic::steering`).

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use socket2::{Domain, Protocol, Socket, Type};

use super::process::Process;
use crate::quic::steering;

/// What a socket asks for. `net.core.rmem_max` and `wmem_max` cap it.
const BUFFER_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct UdpSockets {
    /// Each address has its sockets in the order in which they were bound.
    groups: Mutex<BTreeMap<SocketAddr, Vec<Member>>>,
    /// A successor has the sockets, and only it may steer their packets. This changes only while `groups` is locked.
    is_handed_over: AtomicBool,
}

struct Member {
    socket: UdpSocket,
    is_ours: bool,
    owner: Option<Process>,
}

impl UdpSockets {
    /// Takes what [`Self::hand_over`] returned in the previous process.
    pub(super) fn inherit(&self, sockets: Vec<(UdpSocket, Option<Process>)>) -> io::Result<()> {
        for (socket, owner) in sockets {
            let address = socket.local_addr()?;
            self.lock().entry(address).or_default().push(Member {
                socket,
                is_ours: false,
                owner,
            });
        }
        Ok(())
    }

    /// Duplicates of all sockets for a successor, with their owners.
    pub(super) fn hand_over(&self) -> io::Result<Vec<(UdpSocket, Option<Process>)>> {
        let groups = self.lock();
        self.is_handed_over.store(true, Relaxed);
        groups
            .values()
            .flatten()
            .map(|it| Ok((it.socket.try_clone()?, it.owner)))
            .collect()
    }

    /// The socket of one of `count` workers, and its number. The first call for an address directs new connections to this process.
    pub(super) fn of_worker(
        &self,
        address: SocketAddr,
        worker: usize,
        count: usize,
    ) -> io::Result<(UdpSocket, u16)> {
        let mut groups = self.lock();
        let group = groups.entry(address).or_default();
        if ours(group).len() < count {
            extend(group, address, count)?;
            steer(group)?;
        }
        let number = ours(group)[worker];
        Ok((group[usize::from(number)].socket.try_clone()?, number))
    }

    /// Directs new connections to this process again, after a failed upgrade.
    pub(super) fn reclaim(&self) -> io::Result<()> {
        let groups = self.lock();
        self.is_handed_over.store(false, Relaxed);
        groups.values().try_for_each(|group| steer(group))
    }

    /// Takes the packets of earlier processes that have exited since the last call. A client that missed the close of its
    /// connection would otherwise wait for its timeout.
    pub(super) fn adopt_orphans(&self) -> io::Result<()> {
        let mut groups = self.lock();
        if self.is_handed_over.load(Relaxed) {
            return Ok(());
        }
        for group in groups.values_mut() {
            let others = group.iter_mut().filter(|member| !member.is_ours);
            let exited =
                others.filter_map(|member| member.owner.take_if(|owner| !owner.is_running()));
            if exited.count() > 0 {
                steer(group)?;
            }
        }
        Ok(())
    }

    /// Closes inherited sockets whose address no longer has HTTP/3.
    pub(super) fn close_unused(&self) {
        self.lock().retain(|_, group| !ours(group).is_empty());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Vec<Member>>> {
        // The map is consistent after every statement.
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ours(group: &[Member]) -> Vec<u16> {
    (0..)
        .zip(group)
        .filter(|(_, it)| it.is_ours)
        .map(|(number, _)| number)
        .collect()
}

/// Directs new connections, and the packets of sockets without an owner, to this process if it has a socket in the group.
fn steer(group: &[Member]) -> io::Result<()> {
    let accepting = ours(group);
    if accepting.is_empty() {
        return Ok(());
    }
    let orphaned = (0..)
        .zip(group)
        .filter(|(_, it)| !it.is_ours && it.owner.is_none());
    steering::attach(
        &group[0].socket,
        &accepting,
        &Vec::from_iter(orphaned.map(|(number, _)| number)),
    )
}

fn extend(group: &mut Vec<Member>, address: SocketAddr, count: usize) -> io::Result<()> {
    if group.is_empty() {
        // The numbers would be unknown in another process's group.
        drop(bind(address, false)?);
    }
    let owner = Process::find(std::process::id());
    while ours(group).len() < count {
        match group
            .iter_mut()
            .find(|it| !it.is_ours && !it.owner.is_some_and(Process::is_running))
        {
            Some(free) => (free.is_ours, free.owner) = (true, owner),
            None => group.push(Member {
                socket: bind(address, true)?,
                is_ours: true,
                owner,
            }),
        }
    }
    Ok(())
}

fn bind(address: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    socket.set_reuse_port(is_shared)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_recv_buffer_size(BUFFER_BYTES)?;
    socket.set_send_buffer_size(BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}
