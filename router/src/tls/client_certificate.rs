//! The certificate that the router presents to a tenant's endpoints. It is issued in the handshake that needs it, and its key
//! exists only in memory.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwapOption;
use certificates::client_ca::ClientCaSecret;
use certificates::{pem, signing_key};
use registry::client_cas::ClientCas;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs;
use rustls::sign::CertifiedKey;

const RENEW_AFTER: Duration = Duration::from_secs(3600);

/// Issues and renews the client certificate of one upstream.
pub(super) struct ClientCertificate {
    cas: Arc<ClientCas>,
    tenant: Box<str>,
    issued: ArcSwapOption<Issued>,
}

struct Issued {
    by: Arc<ClientCaSecret>,
    at: SystemTime,
    key: Arc<CertifiedKey>,
}

impl ClientCertificate {
    pub(super) fn new(cas: Arc<ClientCas>, tenant: &str) -> Self {
        Self {
            cas,
            tenant: tenant.into(),
            issued: ArcSwapOption::empty(),
        }
    }

    fn signed_by(
        &self,
        ca: Arc<ClientCaSecret>,
        now: SystemTime,
    ) -> anyhow::Result<Arc<CertifiedKey>> {
        if let Some(issued) = &*self.issued.load()
            && issued.by.id() == ca.id()
            && now
                .duration_since(issued.at)
                .is_ok_and(|age| age < RENEW_AFTER)
        {
            return Ok(Arc::clone(&issued.key));
        }
        let pair = ca.issue(&self.tenant, now)?;
        let key = Arc::new(CertifiedKey::new(
            pem::parse_chain(pair.certificate.as_bytes())?,
            signing_key(pair.key.as_bytes(), &aws_lc_rs::default_provider())?,
        ));
        self.issued.store(Some(Arc::new(Issued {
            by: ca,
            at: now,
            key: Arc::clone(&key),
        })));
        Ok(key)
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, subjects: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.signed_by(self.cas.accepted_by(subjects)?, SystemTime::now())
            .inspect_err(|error| tracing::error!(%error, "cannot issue a client certificate"))
            .ok()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client certificate for {}", self.tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_renewed_with_age_when_the_clock_goes_back_and_for_another_ca() {
        let certificate = ClientCertificate::new(Arc::default(), "acme");
        let start = SystemTime::now();
        let mut last = Vec::new();
        for (secret, seconds, is_new) in [
            (1, 0, true),
            (1, 3599, false),
            (1, 3600, true),
            (1, 0, true),
            (2, 0, true),
        ] {
            let ca = Arc::new(ClientCaSecret::new(&[secret; 32]));
            let key = certificate
                .signed_by(ca, start + Duration::from_secs(seconds))
                .unwrap();
            assert_eq!(key.cert != last, is_new, "{secret}, {seconds}");
            last.clone_from(&key.cert);
        }
    }
}
