//! The CAs of the routers' client certificates: one for each tenant, all derived from one secret.
//!
//! An endpoint that trusts its tenant's CA therefore rejects a router that connects on another tenant's behalf. Ed25519 signatures
//! are deterministic, so every router computes the same CA certificate, and none has to be stored.

use std::fmt;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use time::{Duration, OffsetDateTime};
use zeroize::Zeroizing;

use crate::issue::{Pair, may_sign, params};

/// A client certificate is valid for this long before and after it is issued, since endpoints' clocks may be wrong.
const VALIDITY: Duration = Duration::days(2);

/// The secret from which every tenant's CA is derived.
pub struct ClientCaSecret {
    key: hmac::Key,
    id: String,
}

impl ClientCaSecret {
    /// `secret` must be random.
    #[must_use]
    pub fn new(secret: &[u8; 32]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let mut id = [0; 8];
        id.copy_from_slice(&hmac::sign(&key, b"id").as_ref()[..8]);
        let id = format!("{:016x}", u64::from_be_bytes(id));
        Self { key, id }
    }

    /// Its public name, which is part of the subject of its CAs.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether this distinguished name, in DER, is that of one of its CAs.
    #[must_use]
    pub fn is_named_by(&self, subject: &[u8]) -> bool {
        subject.ends_with(self.id.as_bytes())
    }

    /// A tenant's CA certificate, in PEM.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn ca(&self, tenant: &str) -> Result<String, rcgen::Error> {
        let (params, key) = self.derive(tenant)?;
        Ok(params.self_signed(&key)?.pem())
    }

    /// Issues a client certificate from a tenant's CA, with a new key.
    ///
    /// # Errors
    /// The system provides no random numbers.
    pub fn issue(&self, tenant: &str, now: SystemTime) -> Result<Pair, rcgen::Error> {
        let now = OffsetDateTime::from(now);
        let (ca, ca_key) = self.derive(tenant)?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = params(now - VALIDITY, now + VALIDITY)?;
        params
            .distinguished_name
            .push(DnType::OrganizationName, tenant);
        params
            .distinguished_name
            .push(DnType::CommonName, "Gatehouse router");
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(Pair {
            certificate: params.signed_by(&key, &Issuer::new(ca, ca_key))?.pem(),
            key: Zeroizing::new(key.serialize_pem()),
        })
    }

    fn derive(&self, tenant: &str) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
        let seed = hmac::sign(&self.key, format!("tenant {tenant}").as_bytes());
        let key = Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).ok();
        let key = key
            .and_then(|it| it.to_pkcs8v1().ok())
            .ok_or(rcgen::Error::RingUnspecified)?;
        // It is replaced by rotation: an expiry date would cut off all tenants on the same day.
        let mut params = params(date_time_ymd(2020, 1, 1), date_time_ymd(9999, 1, 1))?;
        params.serial_number = Some(1.into());
        params
            .distinguished_name
            .push(DnType::OrganizationName, tenant);
        may_sign(&mut params, &format!("Gatehouse client CA {}", self.id), 0);
        Ok((params, KeyPair::try_from(key.as_ref())?))
    }
}

impl fmt::Debug for ClientCaSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client CA {}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};
    use x509_parser::prelude::{FromDer as _, X509Certificate};

    use super::*;
    use crate::pem;

    #[test]
    fn each_tenant_and_secret_has_its_own_ca_key() {
        let key = |secret, tenant| {
            let ca = ClientCaSecret::new(&[secret; 32]).ca(tenant).unwrap();
            let der = pem::certificates(ca.as_bytes()).unwrap();
            X509Certificate::from_der(&der[0])
                .unwrap()
                .1
                .public_key()
                .raw
                .to_vec()
        };
        assert_ne!(key(1, "acme"), key(1, "other"));
        assert_ne!(key(1, "acme"), key(2, "acme"));
    }

    /// Endpoints hold this certificate, so no release may derive another one.
    #[test]
    fn the_derivation_never_changes() {
        let ca = ClientCaSecret::new(&[1; 32]).ca("acme").unwrap();
        assert_eq!(
            format!("{:?}", digest(&SHA256, ca.as_bytes())),
            "SHA256:735f8a8c9b9df1f290cbb7ed7e51dd04982df576e6a2e58fbe10197fd3d89ac7"
        );
    }
}
