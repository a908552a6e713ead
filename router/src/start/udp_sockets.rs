//! The UDP sockets of HTTP/3, by address.
//!
//! A packet must reach the process that has its connection, so processes do not share sockets. After an upgrade, the new process takes those whose
//! owner has exited, and binds more. It keeps all the others open too, because closing one would renumber the group (see `quic::steering`).

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use aws_lc_rs::hmac;
use socket2::{Domain, Protocol, Socket, Type};

use super::process::Process;
use crate::quic::steering;
use crate::system::state_files::write_private;

/// What a socket asks for. `net.core.rmem_max` and `wmem_max` cap it.
const BUFFER_BYTES: usize = 4 << 20;

/// Each address has its sockets in the order in which they were bound.
#[derive(Default)]
pub(super) struct UdpSockets(Mutex<BTreeMap<SocketAddr, Vec<Member>>>);

struct Member {
    socket: UdpSocket,
    is_ours: bool,
    owner: Option<Process>,
}

impl UdpSockets {
    /// Takes what [`Self::all`] returned in the previous process.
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

    /// Duplicates of all sockets, with their owners.
    pub(super) fn all(&self) -> io::Result<Vec<(UdpSocket, Option<Process>)>> {
        let groups = self.lock();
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
            steering::attach(&group[0].socket, &ours(group))?;
        }
        let number = ours(group)[worker];
        Ok((group[usize::from(number)].socket.try_clone()?, number))
    }

    /// Directs new connections to this process again, after a failed upgrade.
    pub(super) fn reclaim(&self) -> io::Result<()> {
        let groups = self.lock();
        let mut groups = groups.values().filter(|it| !ours(it).is_empty());
        groups.try_for_each(|group| steering::attach(&group[0].socket, &ours(group)))
    }

    /// Closes inherited sockets whose address no longer has HTTP/3.
    pub(super) fn close_unused(&self) {
        self.lock().retain(|_, group| !ours(group).is_empty());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Vec<Member>>> {
        // The map is consistent after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ours(group: &[Member]) -> Vec<u16> {
    (0..)
        .zip(group)
        .filter(|(_, it)| it.is_ours)
        .map(|(number, _)| number)
        .collect()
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

/// The secret behind stateless resets. It is stored, so that after a crash clients learn at once that their connections are gone.
#[derive(Clone)]
pub(super) struct ResetSecret(hmac::Key);

impl ResetSecret {
    pub(super) fn load(state: &Path) -> Self {
        let file = state.join("quic-reset.key");
        let stored = std::fs::read(&file)
            .ok()
            .and_then(|it| <[u8; 32]>::try_from(it).ok());
        let secret = stored.unwrap_or_else(|| {
            let mut secret = [0; 32];
            aws_lc_rs::rand::fill(&mut secret).expect("AWS-LC aborts without random numbers");
            if let Err(error) = write_private(&file, &secret) {
                tracing::warn!(file = %file.display(), %error, "cannot store the key for QUIC resets: after a crash, HTTP/3 clients wait for their timeout");
            }
            secret
        });
        Self(hmac::Key::new(hmac::HMAC_SHA256, &secret))
    }

    /// With one key for all addresses, one of them would reveal the tokens that reset another's connections (RFC 9000, section 21.11).
    pub(super) fn key(&self, address: SocketAddr) -> hmac::Key {
        let derived = hmac::sign(&self.0, address.to_string().as_bytes());
        hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reset_secret_of_the_first_start_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let sign = || hmac::sign(&ResetSecret::load(&parent.path().join("state")).0, b"");
        assert_eq!(sign().as_ref(), sign().as_ref());
    }
}
