//! A second key file for a local repository, which restic opens without delay.
//!
//! restic stretches a password with scrypt for half a second in every command, and has no option against that. The password of a
//! cluster's repository has 256 random bits, so stretching adds nothing to it. This file holds the same master key under the same
//! password, with scrypt's lowest cost. restic's own key file stays, and restic falls back to it if this one is gone.
//!
//! The format is that of "Keys, Encryption and MAC" in restic's design document.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::SystemTime;

use anyhow::Result;
use aws_lc_rs::cipher::{AES_128, AES_256, EncryptingKey, UnboundCipherKey};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use daemon::files::Replacement;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::Restic;

/// scrypt's `N`, as a power of two.
const LOG_COST: u8 = 1;

impl Restic {
    /// Adds the key to a local repository that lacks it. The password must be random.
    pub(crate) fn add_fast_key(&self) -> Result<()> {
        if self.s3.is_some() || find(&self.path()).is_some() {
            return Ok(());
        }
        let master_key = Zeroizing::new(self.run(&["--no-lock", "cat", "masterkey"])?);
        let content = key_file(&master_key, &self.password)?;
        let path = self.path().join("keys").join(agent::sha256::of(&content));
        let mut file = Replacement::begin(&path, 0o400)?;
        file.write_all(content.as_bytes())?;
        Ok(file.finish()?)
    }
}

/// The ID of a local repository's fast key.
pub(super) fn find(repository: &Path) -> Option<String> {
    let files = fs::read_dir(repository.join("keys")).ok()?;
    files.flatten().find_map(|file| {
        let content = fs::read(file.path()).ok()?;
        let (id, key) = (
            agent::sha256::of(&content),
            serde_json::from_slice::<Value>(&content).ok()?,
        );
        (key["N"] == 1 << LOG_COST && file.file_name() == *id).then_some(id)
    })
}

fn key_file(master_key: &str, password: &str) -> Result<String> {
    let (mut salt, mut derived) = ([0; 64], Zeroizing::new([0; 64]));
    aws_lc_rs::rand::fill(&mut salt)?;
    let cost = scrypt::Params::new(LOG_COST, 1, 1)?;
    scrypt::scrypt(password.as_bytes(), &salt, &cost, &mut *derived)?;
    let (encryption_key, nonce_key, r) = (&derived[..32], &derived[32..48], &derived[48..]);

    let mut ciphertext = Zeroizing::new(master_key.as_bytes().to_vec());
    let cipher = EncryptingKey::ctr(UnboundCipherKey::new(&AES_256, encryption_key)?)?;
    let context = cipher.encrypt(&mut ciphertext)?;
    let nonce = <&[u8]>::try_from(&context)?;
    // The one-time key of Poly1305-AES is `r` and the encrypted nonce.
    let mut mac_key = Zeroizing::new([r, nonce].concat());
    EncryptingKey::ecb(UnboundCipherKey::new(&AES_128, nonce_key)?)?.encrypt(&mut mac_key[16..])?;
    let tag = Poly1305::new_from_slice(&mac_key)?.compute_unpadded(&ciphertext);

    let key = json!({
        "created": daemon::timestamp::rfc3339_seconds(SystemTime::now()),
        "username": "gatehouse",
        "kdf": "scrypt",
        "N": cost.n(),
        "r": cost.r(),
        "p": cost.p(),
        "salt": BASE64_STANDARD.encode(salt),
        "data": BASE64_STANDARD.encode([nonce, &ciphertext, &tag].concat()),
    });
    Ok(key.to_string())
}
