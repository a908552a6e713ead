//! Exports over mutual TLS, for scheduled backups: masters have no SSH access to workers.

use std::fs;
use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use certificates::pem;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConnection, ServerConfig, ServerConnection, StreamOwned};

use super::snapshot::Capture;
use super::volume::IDENTITY;
use super::{disk, export, stream};
use crate::component::{Authority, Shared};
use crate::host::get::Trust;
use crate::layout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const DATA_TIMEOUT: Duration = Duration::from_secs(900);

/// Serves one client at a time, for ever.
pub(super) fn serve(listener: &TcpListener) {
    for socket in listener.incoming().flatten() {
        if let Err(error) = respond(socket) {
            tracing::warn!(error = format!("{error:#}"), "an export failed");
        }
    }
}

fn respond(socket: TcpStream) -> Result<()> {
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.set_write_timeout(Some(DATA_TIMEOUT))?;
    let roots = pem::authorities(&fs::read(ca())?)?.roots().clone();
    let config = ServerConfig::builder()
        .with_client_cert_verifier(WebPkiClientVerifier::builder(Arc::new(roots)).build()?)
        .with_single_cert(
            pem::parse_chain(&fs::read(format!("{IDENTITY}.crt"))?)?,
            pem::parse_key(&fs::read(format!("{IDENTITY}.key"))?)?,
        )?;
    let mut tls = StreamOwned::new(ServerConnection::new(Arc::new(config))?, socket);
    let capture: Option<Capture> = stream::read_result(BufReader::new(&mut tls))?;
    let client = tls
        .conn
        .peer_certificates()
        .and_then(<[_]>::first)
        .context("the client has no certificate")?;
    let (_, client) = x509_parser::parse_x509_certificate(client)?;
    let is_admin = client
        .subject()
        .iter_organization()
        .any(|it| it.as_str() == Ok("system:masters"));
    ensure!(is_admin, "the client is not a cluster administrator");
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
    let trust = Trust::read(Path::new(ca()), Some(Path::new(identity)))?;
    let socket = TcpStream::connect_timeout(&worker, REQUEST_TIMEOUT)
        .with_context(|| format!("cannot connect to {worker}"))?;
    socket.set_read_timeout(Some(DATA_TIMEOUT))?;
    let mut tls = StreamOwned::new(ClientConnection::new(trust.0, worker.ip().into())?, socket);
    stream::write_result(&mut tls, Ok(capture))?;
    stream::copy(tls, output, |_| Ok(())).map(drop)
}

fn ca() -> &'static str {
    layout::shared(Shared::AuthorityCertificate(Authority::Cluster))
}
