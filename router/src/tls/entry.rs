//! What one server name is answered with.

use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::certificate::ServedCertificate;
use crate::wire::host::NormalizedHost;

/// The certificates that serve a name, and the configuration that shows the first.
pub struct CertEntry {
    config: Arc<ServerConfig>,
    certificates: Arc<[Arc<ServedCertificate>]>,
    /// An entry for each of the certificates, if there are several.
    each: Box<[Arc<Self>]>,
}

impl CertEntry {
    /// One certificate.
    pub(super) fn of_one(template: &ServerConfig, certificate: &Arc<ServedCertificate>) -> Self {
        let mut config = template.clone();
        config.cert_resolver = Arc::new(Always(Arc::clone(certificate)));
        Self {
            config: Arc::new(config),
            certificates: [Arc::clone(certificate)].into(),
            each: Box::default(),
        }
    }

    /// Several, in the order of preference; not empty.
    pub(super) fn of_several(each: Vec<Arc<Self>>) -> Self {
        let certificates = each.iter().flat_map(|it| it.certificates.iter());
        Self {
            config: Arc::clone(&each[0].config),
            certificates: certificates.cloned().collect(),
            each: each.into(),
        }
    }

    /// The configuration for a handshake with the first of the certificates.
    pub fn config(&self) -> &Arc<ServerConfig> {
        &self.config
    }

    /// The certificates a client may be shown, preferred first.
    pub fn certificates(&self) -> &[Arc<ServedCertificate>] {
        &self.certificates
    }

    /// The entry of the one certificate that a client is shown at a moment of Unix time: the first
    /// that it can use and that is valid, or else the first that it can use.
    ///
    /// With nothing in common the handshake has to fail; handing out a certificate leaves it to rustls
    /// to say so with the alert that stands in the RFC.
    pub fn for_client(self: &Arc<Self>, client: &ClientHello<'_>, now: i64) -> Arc<Self> {
        self.choose(now, |certificate| can_use(client, certificate))
    }

    /// The same for a client that can use every certificate.
    pub fn for_any_client(self: &Arc<Self>, now: i64) -> Arc<Self> {
        self.choose(now, |_| true)
    }

    fn choose(
        self: &Arc<Self>,
        now: i64,
        can_use: impl Fn(&ServedCertificate) -> bool,
    ) -> Arc<Self> {
        let mut usable = self.each.iter().filter(|it| can_use(&it.certificates[0]));
        let first = usable.clone().next();
        usable
            .find(|it| it.certificates[0].is_valid_at(now))
            .or(first)
            .or(self.each.first())
            .map_or_else(|| Arc::clone(self), Arc::clone)
    }

    /// Whether a connection that was opened with this entry may carry requests for a host; if not,
    /// the answer is 421 (RFC 9110, section 15.5.20).
    ///
    /// Of an entry with several certificates all must cover the host: which of them the client saw is
    /// not known until [`CertEntry::for_client`] has chosen.
    pub fn covers(&self, host: &NormalizedHost) -> bool {
        self.certificates
            .iter()
            .all(|certificate| certificate.covers(host))
    }
}

/// Whether a client can check a certificate's signatures. In TLS 1.2 its cipher suites say so as well:
/// a client may offer suites for RSA alone and yet list every signature scheme that it knows.
fn can_use(client: &ClientHello<'_>, certificate: &ServedCertificate) -> bool {
    let algorithm = certificate.key().key.algorithm();
    let mut suites = DEFAULT_CIPHER_SUITES.iter();
    certificate.signs_with_any(client.signature_schemes())
        && suites.any(|suite| {
            suite.usable_for_signature_algorithm(algorithm)
                && client.cipher_suites().contains(&suite.suite())
        })
}

impl fmt::Debug for CertEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self
            .certificates
            .iter()
            .map(|certificate| certificate.pair());
        f.debug_list().entries(pairs).finish()
    }
}

/// Shows one certificate: who gets which was decided before.
#[derive(Debug)]
struct Always(Arc<ServedCertificate>);

impl ResolvesServerCert for Always {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(self.0.key()))
    }
}
