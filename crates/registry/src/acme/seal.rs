//! Encrypts private keys for the store, with AES-256-GCM.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use registry_client::hex::{from_hex, to_hex};
use serde::{Deserialize, Serialize};

/// The keys of `acme.encryption_key`. The first encrypts; all decrypt.
pub struct EncryptionKeys(Vec<RandomizedNonceKey>);

/// Nonce, ciphertext and tag, in base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(String);

/// Why a key cannot be read or used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The file's content.
    #[error("expected 64 hexadecimal digits per line; generate a key with `openssl rand -hex 32`")]
    Malformed,
    /// No key fits.
    #[error(
        "cannot decrypt a private key in the store; `acme.encryption_key` must be the same on every router"
    )]
    WrongKey,
    /// The library failed.
    #[error("cannot encrypt: the system provides no random numbers")]
    Random,
}

impl EncryptionKeys {
    /// The text of a file with one new key.
    ///
    /// # Errors
    /// [`SealError::Random`].
    pub fn generate() -> Result<String, SealError> {
        let mut key = [0; 32];
        aws_lc_rs::rand::fill(&mut key).map_err(|_| SealError::Random)?;
        Ok(to_hex(&key) + "\n")
    }

    /// Reads one key per line.
    ///
    /// # Errors
    /// [`SealError::Malformed`].
    pub fn parse(text: &[u8]) -> Result<Self, SealError> {
        let text = String::from_utf8_lossy(text).to_ascii_lowercase();
        let key = |line| RandomizedNonceKey::new(&AES_256_GCM, &from_hex::<32>(line)?).ok();
        let keys: Option<Vec<_>> = text.split_whitespace().map(key).collect();
        let keys = keys.filter(|keys| !keys.is_empty());
        keys.map(Self).ok_or(SealError::Malformed)
    }

    /// Encrypts the private key of `owner`; it does not decrypt as another owner's.
    ///
    /// # Errors
    /// [`SealError::Random`].
    pub fn seal(&self, owner: &str, secret: &[u8]) -> Result<Sealed, SealError> {
        let mut data = secret.to_vec();
        let nonce = self.0[0]
            .seal_in_place_append_tag(Aad::from(owner), &mut data)
            .map_err(|_| SealError::Random)?;
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        Ok(Sealed(BASE64_STANDARD.encode([nonce, &data[..]].concat())))
    }

    /// Decrypts the private key of `owner`.
    ///
    /// # Errors
    /// [`SealError::WrongKey`].
    pub fn open(&self, owner: &str, sealed: &Sealed) -> Result<Vec<u8>, SealError> {
        let mut opened = self.0.iter().filter_map(|key| open(key, owner, sealed));
        opened.next().ok_or(SealError::WrongKey)
    }

    /// Whether the first key encrypted it.
    #[must_use]
    pub fn is_current(&self, owner: &str, sealed: &Sealed) -> bool {
        open(&self.0[0], owner, sealed).is_some()
    }
}

fn open(key: &RandomizedNonceKey, owner: &str, sealed: &Sealed) -> Option<Vec<u8>> {
    let mut bytes = BASE64_STANDARD.decode(&sealed.0).ok()?;
    let (nonce, data) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let secret = key.open_in_place(nonce, Aad::from(owner), data).ok()?;
    Some(secret.to_vec())
}
