//! TLS towards the tenants' clusters: whom to trust, and under which name.

use std::sync::{Arc, OnceLock};

use certificates::pem::{NoSystemAuthorities, authorities, system_authorities};
use certificates::trust::{insecure_verifier, verifier};
use registry::client_cas::ClientCas;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};

use super::client_certificate::ClientCertificate;

/// Sessions kept per endpoint; rustls keeps them in groups of eight, one group per server name.
const SESSIONS: usize = 8;

/// TLS towards an endpoint.
#[derive(Clone, Debug)]
pub struct UpstreamTls {
    /// Client configuration that offers `http/1.1` only.
    pub http1: Arc<ClientConfig>,
    /// Client configuration that offers `h2` only.
    pub http2: Arc<ClientConfig>,
    /// Name sent as SNI and checked.
    pub server_name: ServerName<'static>,
}

impl UpstreamTls {
    /// The same with mutual TLS: the router presents a certificate from this tenant's client CA.
    #[must_use]
    pub fn with_client_certificate(mut self, cas: &Arc<ClientCas>, tenant: &str) -> Self {
        let certificate = Arc::new(ClientCertificate::new(Arc::clone(cas), tenant));
        for config in [&mut self.http1, &mut self.http2] {
            Arc::make_mut(config).client_auth_cert_resolver = Arc::clone(&certificate) as _;
        }
        self
    }

    /// The same with empty session caches. Endpoints share a server name, but cannot resume each other's sessions.
    #[must_use]
    pub fn with_own_sessions(&self) -> Self {
        let mut own = self.clone();
        for config in [&mut own.http1, &mut own.http2] {
            Arc::make_mut(config).resumption = Resumption::in_memory_sessions(SESSIONS);
        }
        own
    }

    /// Whether the router presents a certificate.
    pub fn has_client_certificate(&self) -> bool {
        self.http1.client_auth_cert_resolver.has_certs()
    }
}

/// Makes the TLS configurations of upstreams; holds what they all share.
pub struct ClientConfigs {
    provider: Arc<CryptoProvider>,
    /// Read when the first upstream needs it.
    system: OnceLock<Arc<WebPkiServerVerifier>>,
}

/// What proves an endpoint's identity, with all that is needed to check it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Trust<'a> {
    /// A certificate that one of these authorities signed, or one of these itself, in PEM.
    Authorities(&'a [u8]),
    /// A certificate that one of the system's authorities signed.
    System,
    /// Nothing does.
    InsecureAcceptAny,
}

/// Why an upstream cannot be spoken to by TLS.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamTlsError {
    /// Neither a DNS name nor an address.
    #[error("server name {0:?} is neither a DNS name nor an IP address")]
    InvalidServerName(String),
    /// The certificate authorities are of no use.
    #[error("CA bundle: {0}")]
    InvalidAuthorities(String),
    /// A client certificate is wanted, and there is no CA to issue it.
    #[error(
        "`client_certificate` needs the route registry: add `registry` to router.yaml and restart the router"
    )]
    NoRegistry,
    /// The system has no certificate authorities.
    #[error(transparent)]
    NoSystemAuthorities(#[from] NoSystemAuthorities),
}

impl ClientConfigs {
    /// Reads nothing yet.
    pub fn new() -> Self {
        Self {
            provider: Arc::new(aws_lc_rs::default_provider()),
            system: OnceLock::new(),
        }
    }

    /// The configurations for one upstream, with a session cache of their own: a session of one
    /// tenant is never offered to another's endpoints.
    ///
    /// # Errors
    /// When the server name is not one, or the certificate authorities are of no use.
    pub fn for_upstream(
        &self,
        server_name: &str,
        trust: Trust<'_>,
    ) -> Result<UpstreamTls, UpstreamTlsError> {
        let server_name = ServerName::try_from(server_name.to_owned())
            .map_err(|_| UpstreamTlsError::InvalidServerName(server_name.to_owned()))?;
        let verifier: Arc<dyn ServerCertVerifier> = match trust {
            Trust::Authorities(pem) => authorities(pem)
                .map_err(|problem| problem.to_string())
                .and_then(|authorities| verifier(&authorities, &self.provider))
                .map_err(UpstreamTlsError::InvalidAuthorities)?,
            Trust::System => self.system_verifier()?,
            Trust::InsecureAcceptAny => insecure_verifier(&self.provider),
        };
        Ok(UpstreamTls {
            http1: Arc::new(self.config(Arc::clone(&verifier), b"http/1.1")),
            http2: Arc::new(self.config(verifier, b"h2")),
            server_name,
        })
    }

    fn config(&self, verifier: Arc<dyn ServerCertVerifier>, protocol: &[u8]) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()
            .expect("the default provider has cipher suites for TLS 1.2 and 1.3")
            // Only the verifier of `insecure-accept-any-certificate` is dangerous.
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        config.resumption = Resumption::in_memory_sessions(SESSIONS);
        config
    }

    fn system_verifier(&self) -> Result<Arc<WebPkiServerVerifier>, UpstreamTlsError> {
        if let Some(verifier) = self.system.get() {
            return Ok(Arc::clone(verifier));
        }
        let verifier = self
            .verifier(system_authorities()?)
            .map_err(NoSystemAuthorities)?;
        Ok(Arc::clone(self.system.get_or_init(|| verifier)))
    }

    fn verifier(&self, roots: RootCertStore) -> Result<Arc<WebPkiServerVerifier>, String> {
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| error.to_string())
    }
}

impl Default for ClientConfigs {
    fn default() -> Self {
        Self::new()
    }
}
