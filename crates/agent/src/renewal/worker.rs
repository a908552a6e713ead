//! The server through which the masters renew a worker's certificates.

use std::io::{BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::local;
use super::settings::Settings;
use crate::admin_tls;
use crate::host::Tree;
use crate::storage::stream::{read_result, write_result};

/// Connections beyond this many are closed, which bounds the server's threads.
const MAX_CONNECTIONS: usize = 32;

/// What a master sends first. `now` is the master's time in Unix seconds, so that a worker's clock causes no restarts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// The response is an [`Urgency`](super::schedule::Urgency).
    Check { now: i64 },
    /// The worker sends public keys, gets their certificates, and responds again when its components are ready.
    Renew { now: i64 },
}

/// Serves for ever.
pub(crate) fn run() -> Result<()> {
    let tree = Tree::new("/");
    let settings = Settings::read(&tree)?;
    // The server's own certificate may be among them.
    local::repair(&tree, &settings.consumers)?;
    let address = settings.listen.context("this host is not a worker")?;
    let listener =
        TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
    let tree = Arc::new(tree);
    for socket in listener.incoming().flatten() {
        if Arc::strong_count(&tree) > MAX_CONNECTIONS {
            continue;
        }
        let tree = Arc::clone(&tree);
        thread::spawn(move || {
            if let Err(error) = respond(&tree, socket) {
                tracing::warn!(error = format!("{error:#}"), "a renewal request failed");
            }
        });
    }
    Ok(())
}

pub(super) fn respond(tree: &Tree, socket: TcpStream) -> Result<()> {
    let settings = Settings::read(tree)?;
    let mut master = BufReader::new(admin_tls::accept_in(tree, socket, &settings.identity)?);
    match read_result(&mut master)? {
        Request::Check { now } => {
            let urgency = local::urgency(tree, &settings.consumers, now);
            write_result(master.get_mut(), Ok(urgency))?;
        }
        Request::Renew { now } => {
            let result = local::renew(tree, &settings.consumers, now, |public_keys| {
                write_result(master.get_mut(), Ok(public_keys))?;
                read_result(&mut master)
            });
            write_result(master.get_mut(), result)?;
        }
    }
    master.get_mut().conn.send_close_notify();
    // The master may have closed the connection already.
    let _ = master.get_mut().flush();
    Ok(())
}
