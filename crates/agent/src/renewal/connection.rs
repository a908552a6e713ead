//! A master's connection to a worker's server.

use std::fs;
use std::io::BufReader;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use certificates::pem;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

use super::schedule::Validity;
use super::settings::Worker;
use crate::component::{Authority, Shared};
use crate::host::Tree;
use crate::layout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection by mutual TLS.
pub(super) struct Connection {
    pub(super) stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    /// Dropping it ends the thread that enforces the deadline.
    _deadline: Sender<()>,
}

impl Connection {
    /// Connects with the certificate of the stem `identity`. The connection is closed after `timeout`, whatever the worker sends.
    pub(super) fn open(
        tree: &Tree,
        identity: &str,
        worker: &Worker,
        timeout: Duration,
    ) -> Result<Self> {
        let read = |path: &str| -> Result<_> {
            fs::read(tree.at(path)?).with_context(|| format!("cannot read {path}"))
        };
        let ca = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
        let roots = Arc::new(pem::authorities(&read(ca)?)?.roots().clone());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AtAnyTime(verifier.build()?)))
            .with_client_auth_cert(
                pem::parse_chain(&read(&format!("{identity}.crt"))?)?,
                pem::parse_key(&read(&format!("{identity}.key"))?)?,
            )?;
        let server = worker.server;
        let mut socket = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT).with_context(|| {
            format!("cannot connect to {server}: check that the worker is up and that firewalls pass this port")
        })?;
        let (deadline, closed) = mpsc::channel();
        let watched = socket.try_clone()?;
        thread::spawn(move || {
            if closed.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                let _ = watched.shutdown(Shutdown::Both);
            }
        });
        let mut tls = ClientConnection::new(Arc::new(config), server.ip().into())?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        // A removed worker's certificate has the same address, if that was reused.
        let user = format!("system:node:{}", worker.name);
        let certificate = tls.peer_certificates().and_then(<[_]>::first);
        let (_, certificate) =
            x509_parser::parse_x509_certificate(certificate.context("it has no certificate")?)?;
        let is_expected =
            (certificate.subject().iter_common_name()).any(|it| it.as_str() == Ok(&user));
        ensure!(
            is_expected,
            "the server at {server} does not have the certificate of {user}"
        );
        Ok(Self {
            stream: BufReader::new(StreamOwned::new(tls, socket)),
            _deadline: deadline,
        })
    }
}

/// Checks everything but the validity period, so that a worker that was off for months gets new certificates. It must still have its
/// old key, and the address at which the master expects it.
#[derive(Debug)]
struct AtAnyTime(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AtAnyTime {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let issued = Validity::of_der(end_entity).and_then(|it| it.not_before.try_into().ok());
        let time = issued.map_or(now, |it| {
            UnixTime::since_unix_epoch(Duration::from_secs(it))
        });
        self.0
            .verify_server_cert(end_entity, intermediates, name, ocsp_response, time)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
