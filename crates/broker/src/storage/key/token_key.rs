//! The key that signs users' tokens for one cluster.
//!
//! It is derived from a key of `backups.key` and the cluster's name. So all brokers have it without storing it, it rotates with
//! that key, and no other cluster can verify its tokens. That key opens the cluster's backups, so it gains no power.

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde::Serialize;
use zeroize::Zeroizing;

/// The DER of an `ECPrivateKey` (RFC 5915) before and after its 32 bytes. The end names the curve P-256.
const DER_START: &[u8] = &[0x30, 0x31, 0x02, 0x01, 0x01, 0x04, 0x20];
const DER_END: &[u8] = &[
    0xa0, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07,
];
const COORDINATE_BYTES: usize = 32;

pub(crate) struct TokenKey(EcdsaKeyPair);

impl TokenKey {
    pub(super) fn derive(secret: &str, cluster: &str) -> Self {
        let secret = hmac::Key::new(HMAC_SHA256, secret.as_bytes());
        // One candidate in 2^32 exceeds the curve's order (FIPS 186-5, appendix A.2.2).
        let mut candidates = (0..=u8::MAX).filter_map(|counter| {
            let context = format!("gatehouse token key {counter} {cluster}");
            let scalar = hmac::sign(&secret, context.as_bytes());
            let der = Zeroizing::new([DER_START, scalar.as_ref(), DER_END].concat());
            EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, &der).ok()
        });
        Self(
            candidates
                .next()
                .expect("nearly every candidate is a valid key"),
        )
    }

    /// The public key, as `broker_login.keys` has it.
    pub(crate) fn public(&self) -> String {
        self.coordinates().join(".")
    }

    /// Returns a JSON Web Token with these claims.
    pub(crate) fn sign(&self, claims: &impl Serialize) -> anyhow::Result<String> {
        let [x, _] = self.coordinates();
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some(x);
        let key = EncodingKey::from_ec_der(self.0.to_pkcs8v1()?.as_ref());
        Ok(jsonwebtoken::encode(&header, claims, &key)?)
    }

    fn coordinates(&self) -> [String; 2] {
        // The first byte says that the point is not compressed.
        let point = &self.0.public_key().as_ref()[1..];
        let (x, y) = point.split_at(COORDINATE_BYTES);
        [x, y].map(|it| URL_SAFE_NO_PAD.encode(it))
    }
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{DecodingKey, Validation};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_token_verifies_only_with_the_key_of_its_secret_and_its_cluster() {
        let token = TokenKey::derive("secret", "k1")
            .sign(&json!({"exp": u32::MAX}))
            .unwrap();
        let verifies = |secret, cluster| {
            let [x, y] = TokenKey::derive(secret, cluster).coordinates();
            let key = DecodingKey::from_ec_components(&x, &y).unwrap();
            jsonwebtoken::decode::<Value>(&token, &key, &Validation::new(Algorithm::ES256)).is_ok()
        };
        assert!(verifies("secret", "k1"));
        assert!(!verifies("secret", "k2"));
        assert!(!verifies("rotated", "k1"));
    }
}
