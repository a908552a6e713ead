//! The broker's age key, which encrypts backups and the stored credentials of bindings.

mod token_key;

use std::fs::File;
use std::io::{self, BufReader, Read as _, Write as _};
use std::path::Path;

use age::{Decryptor, Encryptor, IdentityFile, NoCallbacks};
use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

pub(crate) use self::token_key::TokenKey;

const MAX_KEY_FILE: u64 = 64 * 1024;

/// The line of an identity file after which keys only decrypt.
pub const RETIRED: &str = "# retired";

/// An identity file. Data is encrypted to all of its keys that are not [retired](RETIRED), and any key decrypts.
#[derive(Clone)]
pub struct Key {
    all: Zeroizing<String>,
    /// How many of them, from the start, encrypt.
    active: usize,
}

impl Key {
    /// Reads the file.
    ///
    /// # Errors
    /// If others can read it, or it has anything but post-quantum age keys.
    pub fn load(file: &Path) -> Result<Self> {
        let bytes = daemon::files::read_owners(file, MAX_KEY_FILE);
        let bytes = Zeroizing::new(bytes.map_err(|problem| problem.of(file))?);
        let text = config::document::text_of(&bytes, file)?;
        let lines = text.lines().map(str::trim);
        let is_key = |it: &&str| !it.is_empty() && !it.starts_with('#');
        let keys: Vec<&str> = lines.clone().filter(is_key).collect();
        let active = lines.take_while(|it| *it != RETIRED).filter(is_key).count();
        ensure!(
            active > 0
                && keys
                    .iter()
                    .all(|it| it.parse::<age::pq::Identity>().is_ok()),
            "{} is not a file of post-quantum age keys: create one with `provisioner backup key`",
            file.display()
        );
        let all = Zeroizing::new(keys.join("\n"));
        Ok(Self { all, active })
    }

    /// The public keys that data is encrypted to, one per line.
    #[must_use]
    pub fn recipients(&self) -> String {
        let keys = self.public_keys().take(self.active);
        Vec::from_iter(keys.map(|it| it.to_string())).join("\n")
    }

    /// A short name for each key that encrypts, and for each retired one.
    pub(crate) fn fingerprints(&self) -> (Vec<String>, Vec<String>) {
        let fingerprint = |key: age::pq::Recipient| {
            STANDARD.encode(&digest(&SHA256, key.to_string().as_bytes()).as_ref()[..12])
        };
        let mut active = Vec::from_iter(self.public_keys().map(fingerprint));
        let retired = active.split_off(self.active);
        (active, retired)
    }

    /// A cluster's signing keys, one for each key of the file. The first is the newest.
    pub(crate) fn token_keys(&self, cluster: &str) -> impl Iterator<Item = TokenKey> {
        self.all
            .lines()
            .map(move |it| TokenKey::derive(it, cluster))
    }

    /// The password for a new repository of a cluster's volumes. Every attempt at the first backup gets the same one, and so the
    /// same repository. The newest key opens the backup file that stores the password, so it gains no power.
    #[must_use]
    pub fn volume_password(&self, cluster: &str) -> Zeroizing<String> {
        self.volume_passwords(cluster).next().unwrap_or_default()
    }

    /// The same for each key of the file, newest first.
    pub fn volume_passwords(&self, cluster: &str) -> impl Iterator<Item = Zeroizing<String>> {
        let text = format!("gatehouse volume password {cluster}");
        self.all.lines().map(move |key| {
            let secret = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
            let tag = hmac::sign(&secret, text.as_bytes());
            Zeroizing::new(hex::encode(tag))
        })
    }

    fn public_keys(&self) -> impl Iterator<Item = age::pq::Recipient> {
        let keys = self.all.lines().flat_map(str::parse::<age::pq::Identity>);
        keys.map(|it| it.to_public())
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> Result<String> {
        let recipients = Vec::from_iter(self.public_keys().take(self.active));
        let encryptor = Encryptor::with_recipients(recipients.iter().map(|it| it as _))?;
        let mut output = encryptor.wrap_output(Vec::new())?;
        output.write_all(plaintext)?;
        Ok(STANDARD.encode(output.finish()?))
    }

    pub(crate) fn decrypt(&self, encrypted: &str) -> Result<Zeroizing<Vec<u8>>> {
        let bytes = STANDARD.decode(encrypted)?;
        let identities = self.identities()?.into_identities()?;
        let input =
            Decryptor::new_buffered(&bytes[..])?.decrypt(identities.iter().map(|it| &**it as _));
        let mut plaintext = Zeroizing::new(Vec::new());
        input
            .context("`backups.key` lacks the key that encrypted the credentials")?
            .read_to_end(&mut plaintext)?;
        Ok(plaintext)
    }

    /// Whether all of a file can be decrypted, which also authenticates it.
    pub(crate) fn can_decrypt(&self, file: &Path) -> bool {
        let decrypt = || -> Result<u64> {
            let identities = self.identities()?.into_identities()?;
            let mut input = Decryptor::new_buffered(BufReader::new(File::open(file)?))?
                .decrypt(identities.iter().map(|it| &**it as _))?;
            Ok(io::copy(&mut input, &mut io::sink())?)
        };
        decrypt().is_ok()
    }

    /// The private keys, oldest first.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.all.lines().rev()
    }

    /// The private keys that are not retired, newest first.
    pub(super) fn active_secrets(&self) -> impl Iterator<Item = &str> {
        self.all.lines().take(self.active)
    }

    fn identities(&self) -> std::io::Result<IdentityFile<NoCallbacks>> {
        IdentityFile::from_buffer(self.all.as_bytes())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use age::secrecy::ExposeSecret as _;

    use super::*;

    pub(crate) fn load(lines: &[&str]) -> Result<Key> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(lines.join("\r\n").as_bytes())?;
        Key::load(file.path())
    }

    #[test]
    fn a_retired_key_opens_old_data_and_no_new_data() {
        let [old, new] = [(); 2].map(|()| age::pq::Identity::generate().to_string());
        let [old, new] = [&old, &new].map(|it| it.expose_secret());
        let (before, after) = (load(&[old]).unwrap(), load(&[new, RETIRED, old]).unwrap());
        assert!(after.decrypt(&before.encrypt(b"old").unwrap()).is_ok());
        assert!(before.decrypt(&after.encrypt(b"new").unwrap()).is_err());
        assert_eq!(after.recipients(), load(&[new]).unwrap().recipients());
        assert!(load(&[RETIRED, old]).is_err());
    }
}
