//! Responses to the ACME challenges that the CA may be validating now.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::{ClientHello, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// RFC 8555, section 8.3.
const HTTP_PATH: &str = "/.well-known/acme-challenge/";
/// RFC 8737, section 6.2.
const ALPN: &[u8] = b"acme-tls/1";

/// The active challenges, by name. A request for any other is not treated specially, so tenants can
/// run ACME clients of their own.
#[derive(Default)]
pub struct Challenges {
    http: BTreeMap<Box<str>, Box<str>>,
    tls_alpn: BTreeMap<Box<str>, (Box<str>, Arc<ServerConfig>)>,
    /// By the name of the record, which ends with a dot.
    txt: BTreeMap<Box<str>, Vec<Box<str>>>,
}

impl Challenges {
    /// Adds an HTTP-01 challenge.
    pub fn add_http(&mut self, name: &str, key_authorization: &str) {
        self.http.insert(name.into(), key_authorization.into());
    }

    /// Adds the TXT record of a DNS-01 challenge.
    pub fn add_txt(&mut self, record: &str, value: &str) {
        self.txt
            .entry(record.into())
            .or_default()
            .push(value.into());
    }

    /// The values of a TXT record, whose name is in lower case and ends with a dot.
    pub fn txt_values(&self, record: &str) -> &[Box<str>] {
        self.txt.get(record).map_or(&[], Vec::as_slice)
    }

    /// Adds a TLS-ALPN-01 challenge.
    ///
    /// # Errors
    /// Its certificate cannot be generated.
    pub fn add_tls_alpn(&mut self, name: &str, key_authorization: &str) -> anyhow::Result<()> {
        let mut params = CertificateParams::new([name.to_owned()])?;
        let proof = digest(&SHA256, key_authorization.as_bytes());
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(proof.as_ref())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.self_signed(&key)?.der().clone();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let key = provider.key_provider.load_private_key(key.into())?;
        // `with_single_cert` would reject the critical acmeIdentifier extension.
        let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        let challenge = (key_authorization.into(), Arc::new(config));
        self.tls_alpn.insert(name.into(), challenge);
        Ok(())
    }

    /// Whether this challenge is active.
    pub fn has(&self, name: &str, key_authorization: &str) -> bool {
        let active = self
            .http
            .get(name)
            .or(self.tls_alpn.get(name).map(|it| &it.0));
        active.is_some_and(|active| **active == *key_authorization)
    }

    /// The response body, if a plain HTTP request validates an active challenge. The host does not matter: a domain's
    /// old server may redirect the CA to any name of the routers.
    pub fn for_request(&self, method: &str, path: &str) -> Option<&str> {
        let token = path.strip_prefix(HTTP_PATH).filter(|_| method == "GET")?;
        let mut active = self.http.values().map(|it| &**it);
        active.find(|it| it.split_once('.').is_some_and(|(own, _)| own == token))
    }

    /// The configuration for a handshake that validates an active challenge.
    pub fn for_hello(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let (_, config) = self.tls_alpn.get(hello.server_name()?)?;
        hello.alpn()?.eq([ALPN]).then(|| Arc::clone(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_token_is_answered() {
        let mut challenges = Challenges::default();
        challenges.add_http("a.test", "token.thumbprint");
        let get = |token| challenges.for_request("GET", &format!("{HTTP_PATH}{token}"));
        assert_eq!(get("token"), Some("token.thumbprint"));
        for token in ["tok", "token.thumbprint", ""] {
            assert_eq!(get(token), None, "{token}");
        }
        let path = format!("{HTTP_PATH}token");
        assert_eq!(challenges.for_request("HEAD", &path), None);
    }
}
