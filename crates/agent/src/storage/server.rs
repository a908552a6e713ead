//! Exports over mutual TLS, for scheduled backups: masters have no SSH access to workers.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::Result;

use super::snapshot::Capture;
use super::volume::IDENTITY;
use super::{disk, export, stream};
use crate::admin_tls;

/// Serves one client at a time, for ever.
pub(super) fn serve(listener: &TcpListener) {
    for socket in listener.incoming().flatten() {
        if let Err(error) = respond(socket) {
            tracing::warn!(error = format!("{error:#}"), "an export failed");
        }
    }
}

fn respond(socket: TcpStream) -> Result<()> {
    let mut tls = admin_tls::accept(socket, IDENTITY)?;
    let capture: Option<Capture> = stream::read_result(BufReader::new(&mut tls))?;
    match capture {
        Some(capture) => export::capture(&capture, &mut tls)?,
        None => stream::write_result(&mut tls, disk::inventory())?,
    }
    tls.conn.send_close_notify();
    Ok(tls.flush()?)
}

/// Copies a worker's capture, or else its inventory, to `output`. `identity` is the stem of an administrator's certificate.
pub(super) fn fetch(
    worker: SocketAddr,
    identity: &str,
    capture: Option<&Capture>,
    output: impl Write,
) -> Result<()> {
    let mut tls = admin_tls::connect(worker, identity)?;
    stream::write_result(&mut tls, Ok(capture))?;
    stream::copy(tls, output, |_| Ok(())).map(drop)
}
