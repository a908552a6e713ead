//! What a program that runs on the host itself needs of the agent, without a connection.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use anyhow::Result;

use super::facts::machine;
use super::lock::{Held, Lock};
use super::tree::Tree;
use crate::protocol::{HEARTBEAT, HolderKind, Peer};

/// Whether an update waits for a reboot.
#[must_use]
pub fn needs_reboot() -> bool {
    machine::look(&Tree::new("/")).needs_reboot
}

/// Runs `work` with the host's lock. Returns `None` if somebody else holds that.
///
/// # Errors
/// If the lock's file cannot be written.
pub fn with_lock<T>(holder: &str, command: &str, work: impl FnOnce() -> T) -> Result<Option<T>> {
    let peer = Peer::new();
    let (holder, command, kind) = (holder.to_owned(), command.to_owned(), HolderKind::Operator);
    let _lock = match Lock::take(
        &Tree::new("/"),
        holder,
        kind,
        command,
        false,
        Arc::clone(&peer),
        |_| {},
    ) {
        Ok(lock) => lock,
        Err(error) if error.is::<Held>() => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some(thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
                peer.hear();
            }
        });
        work()
    })))
}
