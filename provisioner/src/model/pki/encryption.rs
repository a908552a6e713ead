//! How API servers encrypt secrets before etcd sees them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::issue::random;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zeroize::Zeroizing;

/// A key of the secretbox provider. Its name stands before everything that it encrypts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Key {
    pub(super) name: String,
    secret: Zeroizing<String>,
}

impl Key {
    /// A new one. They are numbered.
    pub(super) fn make(number: u32) -> Result<Self, rcgen::Error> {
        let mut key = Zeroizing::new([0; 32]);
        random(key.as_mut())?;
        Ok(Self {
            name: format!("key-{number}"),
            secret: Zeroizing::new(STANDARD.encode(*key)),
        })
    }

    pub(super) fn number(&self) -> u32 {
        let number = self.name.strip_prefix("key-");
        number.and_then(|it| it.parse().ok()).unwrap_or_default()
    }
}

/// An `EncryptionConfiguration` as JSON, which every reader of YAML takes. The first key encrypts, all decrypt.
///
/// The secretbox provider (XSalsa20 and Poly1305) is there since Kubernetes 1.7. AES-GCM would need a new key every
/// 200,000 writes, and aescbc proves nothing about what it decrypts. `identity` stands last, so that what was written
/// in the clear can still be read.
pub(super) fn configuration(keys: &[Key]) -> Zeroizing<String> {
    let text = json!({
        "kind": "EncryptionConfiguration",
        "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{
            "resources": ["secrets"],
            "providers": [{"secretbox": {"keys": keys}}, {"identity": {}}],
        }],
    });
    Zeroizing::new(format!("{text:#}\n"))
}

/// The keys of a text that [`configuration`] has made.
pub(super) fn keys(text: &str) -> Option<Vec<Key>> {
    let value: Value = serde_json::from_str(text).ok()?;
    let keys = &value["resources"][0]["providers"][0]["secretbox"]["keys"];
    let keys: Vec<Key> = serde_json::from_value(keys.clone()).ok()?;
    let ours: Value = serde_json::from_str(&configuration(&keys)).ok()?;
    (ours == value).then_some(keys)
}

/// Whether a text encrypts at all. People may have rotated keys in it, or written it as YAML.
pub(super) fn check(text: &str) -> Result<(), &'static str> {
    let parsed = config::document::parse(text);
    let value = match parsed.root {
        Some(root) if parsed.faults.is_empty() => root.to_json(),
        _ => return Err("is not valid YAML"),
    };
    if value["kind"] != "EncryptionConfiguration" {
        return Err("is not an EncryptionConfiguration");
    }
    let encrypts = |rule: &Value| {
        let first = rule["providers"][0].as_object();
        first.is_some_and(|first| !first.contains_key("identity"))
    };
    let rules = value["resources"].as_array();
    if rules.is_some_and(|rules| rules.iter().any(encrypts)) {
        Ok(())
    } else {
        Err("encrypts nothing: its first provider must have a key")
    }
}
