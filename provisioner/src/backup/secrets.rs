//! Whether a backup's keys decrypt the secrets in its snapshot.

use anyhow::{Context as _, Result, bail};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit as _, StreamCipher as _};
use serde_json::Value;
use zeroize::Zeroizing;

use crate::model::untrusted;

/// Where API servers store secrets: `NAMESPACE/NAME` follows.
pub(super) const PREFIX: &str = "/registry/secrets/";
/// What an encrypted value begins with: `PROVIDER:VERSION:KEY:` follows.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// How many secrets were checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Decrypted, or stored unencrypted.
    pub readable: u64,
    /// Encrypted by a provider that the operator configured by hand. Only the key's name was checked.
    pub unproven: u64,
}

/// Checks stored secrets against an `EncryptionConfiguration`.
pub(super) struct Checker {
    providers: Vec<Value>,
    pub(super) tally: Tally,
}

impl Checker {
    pub(super) fn new(configuration: &str) -> Result<Self> {
        let root = config::document::parse(configuration).root;
        let root = root.context("cannot parse the backup's encryption configuration")?;
        let root = root.to_json();
        let covers = |it: &Value| matches!(it.as_str(), Some("secrets" | "*." | "*.*"));
        let rules = list(&root["resources"]).iter();
        let rules = rules.filter(|rule| list(&rule["resources"]).iter().any(covers));
        let providers = rules.flat_map(|rule| list(&rule["providers"]));
        Ok(Self {
            providers: providers.cloned().collect(),
            tally: Tally::default(),
        })
    }

    /// Checks one key of etcd.
    pub(super) fn check(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.open(value).with_context(|| {
            let key = String::from_utf8_lossy(key);
            let name = untrusted::line(key.trim_start_matches(PREFIX));
            format!("the secret {name} cannot be decrypted")
        })
    }

    fn open(&mut self, value: &[u8]) -> Result<()> {
        let Some(rest) = value.strip_prefix(ENCRYPTED) else {
            let has_identity = self.providers.iter().any(|it| it.get("identity").is_some());
            if !has_identity && !self.providers.is_empty() {
                bail!(
                    "it is not encrypted, and the backup's configuration has no identity provider"
                );
            }
            self.tally.readable += 1;
            return Ok(());
        };
        let parts: Vec<&[u8]> = rest.splitn(4, |it| *it == b':').collect();
        let [provider, _version, name, sealed] = parts[..] else {
            bail!("its header is malformed");
        };
        let [provider, name] = [provider, name].map(String::from_utf8_lossy);
        let settings = self.providers.iter().filter_map(|it| it.get(&*provider));
        // KMS providers have a name of their own in place of keys.
        let keys = settings.flat_map(|it| list(&it["keys"]).iter().chain([it]));
        let keys: Vec<&Value> = keys.filter(|it| it["name"] == *name).collect();
        let label = untrusted::line(&format!("{provider} key {name}"));
        if keys.is_empty() {
            bail!("the backup does not have the {label}");
        }
        if provider != "secretbox" {
            self.tally.unproven += 1;
            return Ok(());
        }
        let opens = |key: &&Value| {
            let secret = STANDARD.decode(key["secret"].as_str().unwrap_or_default());
            secret.is_ok_and(|it| is_authentic(&Zeroizing::new(it), sealed).is_some())
        };
        if !keys.iter().any(opens) {
            bail!("the backup's {label} is not the one that encrypted it");
        }
        self.tally.readable += 1;
        Ok(())
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Checks the tag of a NaCl secretbox that follows its nonce. That is the only step at which opening one can fail.
fn is_authentic(key: &[u8], sealed: &[u8]) -> Option<()> {
    let (nonce, rest) = sealed.split_at_checked(24)?;
    let (tag, ciphertext) = rest.split_at_checked(16)?;
    let mut mac_key = Zeroizing::new([0; 32]);
    let mut cipher = XSalsa20::new_from_slices(key, nonce).ok()?;
    cipher.apply_keystream(&mut *mac_key);
    let mac = Poly1305::new_from_slice(&*mac_key).ok()?;
    verify_slices_are_equal(&mac.compute_unpadded(ciphertext), tag).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the tests of golang.org/x/crypto/nacl/secretbox, which API servers use: the key is all ones, the nonce all twos.
    const BOX: &str = "8442bc313f4626f1359e3b50122b6ce6fe66ddfe7d39d14e637eb4fd5b45beadab55198df6ab5368439792a23c87db70\
                       acb6156dc5ef957ac04f6276cf6093b84be77ff0849cc33e34b7254d5a8f65ad";

    fn stored(header: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&BOX[at..at + 2], 16).unwrap();
        let sealed: Vec<u8> = (0..BOX.len()).step_by(2).map(byte).collect();
        [header.as_bytes(), &[2; 24], &sealed].concat()
    }

    fn check(name: &str, byte: u8, value: &[u8]) -> Result<Tally, String> {
        let secret = STANDARD.encode([byte; 32]);
        let keys = format!("{{keys: [{{name: {name}, secret: \"{secret}\"}}]}}");
        let text = format!(
            "resources: [{{resources: [secrets], providers: [{{secretbox: {keys}}}, {{aescbc: {keys}}}, {{identity: {{}}}}]}}]"
        );
        let mut checker = Checker::new(&text).unwrap();
        let checked = checker.check(b"/registry/secrets/shop/payroll", value);
        checked.map_err(|it| format!("{it:#}"))?;
        Ok(checker.tally)
    }

    #[test]
    fn a_secret_needs_the_very_key_that_encrypted_it() {
        let value = stored("k8s:enc:secretbox:v1:key-1:");
        assert_eq!(check("key-1", 1, &value).unwrap().readable, 1);
        let rotated = check("key-2", 1, &value).unwrap_err();
        assert_eq!(
            rotated,
            "the secret shop/payroll cannot be decrypted: the backup does not have the secretbox key key-1"
        );
        // Another cluster's first key has the same name.
        let other = check("key-1", 7, &value).unwrap_err();
        assert!(other.contains("is not the one"), "{other}");
        for length in ENCRYPTED.len()..value.len() {
            check("key-1", 1, &value[..length]).unwrap_err();
        }
    }

    #[test]
    fn plain_secrets_are_readable_and_other_providers_are_checked_by_name() {
        assert_eq!(check("key-1", 1, b"k8s\0plain").unwrap().readable, 1);
        let value = stored("k8s:enc:aescbc:v1:key-1:");
        assert_eq!(check("key-1", 1, &value).unwrap().unproven, 1);
        check("key-2", 1, &value).unwrap_err();
    }
}
