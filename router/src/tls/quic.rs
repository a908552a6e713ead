//! The TLS side of one QUIC handshake. quinn gives no access to the ClientHello, so the certificate is chosen in a callback.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use quinn_proto::crypto::rustls::QuicServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

use super::store::unix_time;
use super::{CertEntry, CertificateStore};

type Select = dyn Fn(Option<&str>) -> Option<Arc<CertEntry>> + Send + Sync;

/// What a handshake has chosen.
pub(crate) struct QuicHandshake {
    select: Box<Select>,
    choice: OnceLock<Choice>,
    has_signed: Arc<AtomicBool>,
}

/// The response to a ClientHello.
pub(crate) struct Choice {
    pub(crate) server_name: Option<Box<str>>,
    /// `None` if the handshake was refused.
    pub(crate) certificate: Option<Arc<CertEntry>>,
}

impl QuicHandshake {
    /// `select` is as for [`super::accept()`].
    pub(crate) fn new(
        select: impl Fn(Option<&str>) -> Option<Arc<CertEntry>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            select: Box::new(select),
            choice: OnceLock::new(),
            has_signed: Arc::default(),
        })
    }

    /// Algorithms and ticket keys are those of TCP clients.
    pub(crate) fn config(self: &Arc<Self>, store: &CertificateStore) -> Arc<QuicServerConfig> {
        let mut config = store.template();
        config.alpn_protocols = vec![b"h3".to_vec()];
        config.cert_resolver = Arc::<Self>::clone(self);
        Arc::new(
            config
                .try_into()
                .expect("the provider has QUIC's initial cipher suite"),
        )
    }

    /// `None` before the ClientHello.
    pub(crate) fn choice(&self) -> Option<&Choice> {
        self.choice.get()
    }

    /// Of a complete handshake.
    pub(crate) fn is_resumed(&self) -> bool {
        !self.has_signed.load(Relaxed)
    }
}

impl ResolvesServerCert for QuicHandshake {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let choice = self.choice.get_or_init(|| Choice {
            server_name: hello.server_name().map(Into::into),
            certificate: (self.select)(hello.server_name())
                .map(|it| it.for_client(&hello, unix_time())),
        });
        let mut certified =
            CertifiedKey::clone(choice.certificate.as_ref()?.certificates()[0].key());
        certified.key = Arc::new(ObservedKey(certified.key, Arc::clone(&self.has_signed)));
        Some(certified.into())
    }
}

impl fmt::Debug for QuicHandshake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuicHandshake").finish_non_exhaustive()
    }
}

/// Notes that it was used, which only a full handshake does. quinn does not say whether a session was resumed.
#[derive(Debug)]
struct ObservedKey(Arc<dyn SigningKey>, Arc<AtomicBool>);

impl SigningKey for ObservedKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.1.store(true, Relaxed);
        self.0.choose_scheme(offered)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}
