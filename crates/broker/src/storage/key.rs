//! The broker's age key, which encrypts backups and the stored credentials of bindings.

use std::io::{Read as _, Write as _};
use std::path::Path;

use age::{Decryptor, Encryptor, IdentityFile, NoCallbacks};
use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

const MAX_KEY_FILE: u64 = 64 * 1024;

/// An identity file. Data is encrypted to all of its keys, and any of them decrypts it.
pub struct Key(Zeroizing<String>);

impl Key {
    /// Reads the file.
    ///
    /// # Errors
    /// If others can read it, or it has anything but post-quantum age keys.
    pub fn load(file: &Path) -> Result<Self> {
        let bytes = daemon::files::read_owners(file, MAX_KEY_FILE);
        let bytes = Zeroizing::new(bytes.map_err(|problem| problem.of(file))?);
        let text = config::document::text_of(&bytes, file)?;
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let keys: Vec<&str> = lines
            .filter(|it| !it.is_empty() && !it.starts_with('#'))
            .collect();
        ensure!(
            !keys.is_empty()
                && keys
                    .iter()
                    .all(|it| it.parse::<age::pq::Identity>().is_ok()),
            "{} is not a file of post-quantum age keys: create one with `provisioner backup key`",
            file.display()
        );
        Ok(Self(Zeroizing::new(keys.join("\n"))))
    }

    /// The public keys, one per line.
    #[must_use]
    pub fn recipients(&self) -> String {
        let keys = self
            .0
            .lines()
            .filter_map(|it| it.parse::<age::pq::Identity>().ok());
        keys.map(|it| it.to_public().to_string())
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// A short name for each public key.
    pub(crate) fn fingerprints(&self) -> Vec<String> {
        let fingerprint =
            |key: &str| STANDARD.encode(&digest(&SHA256, key.as_bytes()).as_ref()[..12]);
        self.recipients().lines().map(fingerprint).collect()
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> Result<String> {
        let recipients = self.identities()?.to_recipients()?;
        let encryptor = Encryptor::with_recipients(recipients.iter().map(|it| &**it as _))?;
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

    fn identities(&self) -> std::io::Result<IdentityFile<NoCallbacks>> {
        IdentityFile::from_buffer(self.0.as_bytes())
    }
}
