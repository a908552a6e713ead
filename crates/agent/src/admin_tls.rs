//! Mutual TLS between a cluster's hosts, for servers that only the cluster's administrator may use.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use certificates::pem;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConnection, ServerConfig, ServerConnection, StreamOwned};

use crate::component::{Authority, Shared};
use crate::host::Tree;
use crate::host::get::Trust;
use crate::layout;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const DATA_TIMEOUT: Duration = Duration::from_secs(900);

/// Completes the handshake with an administrator. `identity` is the stem of the server's certificate.
pub(crate) fn accept(
    socket: TcpStream,
    identity: &str,
) -> Result<StreamOwned<ServerConnection, TcpStream>> {
    accept_in(&Tree::new("/"), socket, identity)
}

/// The same, with the certificates below a root directory.
pub(crate) fn accept_in(
    tree: &Tree,
    mut socket: TcpStream,
    identity: &str,
) -> Result<StreamOwned<ServerConnection, TcpStream>> {
    set_timeout(&socket, HANDSHAKE_TIMEOUT)?;
    let roots = pem::authorities(&fs::read(tree.at(ca())?)?)?
        .roots()
        .clone();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()?;
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(
            pem::parse_chain(&fs::read(tree.at(&format!("{identity}.crt"))?)?)?,
            pem::parse_key(&fs::read(tree.at(&format!("{identity}.key"))?)?)?,
        )?;
    let mut connection = ServerConnection::new(Arc::new(config))?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    let client = connection
        .peer_certificates()
        .and_then(<[_]>::first)
        .context("the client has no certificate")?;
    let (_, client) = x509_parser::parse_x509_certificate(client)?;
    let is_admin = client
        .subject()
        .iter_organization()
        .any(|it| it.as_str() == Ok("system:masters"));
    ensure!(is_admin, "the client is not a cluster administrator");
    set_timeout(&socket, DATA_TIMEOUT)?;
    Ok(StreamOwned::new(connection, socket))
}

/// Connects to such a server. `identity` is the stem of an administrator's certificate.
///
/// # Errors
/// If the certificate cannot be read, or the server does not accept the connection.
pub fn connect(
    server: SocketAddr,
    identity: &str,
) -> Result<StreamOwned<ClientConnection, TcpStream>> {
    let trust = Trust::read(Path::new(ca()), Some(Path::new(identity)))?;
    let socket = TcpStream::connect_timeout(&server, HANDSHAKE_TIMEOUT)
        .with_context(|| format!("cannot connect to {server}"))?;
    set_timeout(&socket, DATA_TIMEOUT)?;
    Ok(StreamOwned::new(
        ClientConnection::new(trust.0, server.ip().into())?,
        socket,
    ))
}

fn set_timeout(socket: &TcpStream, timeout: Duration) -> Result<()> {
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket.set_write_timeout(Some(timeout))?)
}

fn ca() -> &'static str {
    layout::shared(Shared::AuthorityCertificate(Authority::Cluster))
}
