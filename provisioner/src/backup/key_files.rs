//! Key pairs for backups, and the two files in which the provisioner keeps one that it has generated on the operator's machine.

use std::fs;
use std::path::{Path, PathBuf};

use age::pq;
use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, Result, ensure};
use zeroize::Zeroizing;

use super::destination;
use crate::model::input::read_as;
use crate::model::recipients;

/// A key pair for backups.
pub struct KeyPair {
    /// The text of an identity file.
    pub identity: Zeroizing<String>,
    /// The public key, for [`Recipients::parse`](crate::operations::backup::Recipients::parse).
    pub recipient: String,
}

/// `STEM.key` and `STEM.pub`. The operator may move the first to a safe place, and add keys to the second.
#[derive(Clone, Debug)]
pub(crate) struct KeyFiles {
    pub identity: PathBuf,
    pub recipients: PathBuf,
}

impl KeyPair {
    /// Generates a post-quantum age key.
    #[must_use]
    pub fn generate() -> Self {
        let key = pq::Identity::generate();
        let recipient = key.to_public().to_string();
        let identity = format!("# {recipient}\n{}\n", key.to_string().expose_secret());
        Self {
            identity: Zeroizing::new(identity),
            recipient,
        }
    }

    /// The text of its recipients file.
    pub(crate) fn recipients(&self) -> String {
        format!("{}\n", self.recipient)
    }
}

impl KeyFiles {
    /// Those in the directory of a configuration file.
    pub(crate) fn beside(file: &Path, stem: &str) -> Self {
        Self {
            identity: file.with_file_name(format!("{stem}.key")),
            recipients: file.with_file_name(format!("{stem}.pub")),
        }
    }

    /// The text of a recipients file; `None` if neither file exists.
    pub(crate) fn read_recipients(&self) -> Result<Option<String>> {
        if exists(&self.recipients)? {
            return recipients::read(&self.recipients).map(Some);
        }
        if !exists(&self.identity)? {
            return Ok(None);
        }
        let text = read_as(&self.identity, |text, _| {
            Ok(Zeroizing::new(text.to_owned()))
        })?;
        let recipient = first_recipient(&text).with_context(|| {
            format!(
                "{} has no post-quantum age key: move it away",
                self.identity.display()
            )
        })?;
        Ok(Some(format!("{recipient}\n")))
    }

    /// Writes both files. It never replaces a private key.
    pub(crate) fn save(&self, key: &KeyPair) -> Result<()> {
        ensure!(
            !exists(&self.identity)?,
            "{} has appeared meanwhile: repeat the command",
            self.identity.display()
        );
        destination::file(&self.identity, |output| {
            Ok(output.write_all(key.identity.as_bytes())?)
        })?;
        destination::file(&self.recipients, |output| {
            Ok(output.write_all(key.recipients().as_bytes())?)
        })
    }
}

/// The public key of the first key in an identity file.
pub(crate) fn first_recipient(identities: &str) -> Option<pq::Recipient> {
    let mut keys = identities
        .lines()
        .flat_map(|line| line.trim().parse::<pq::Identity>());
    keys.next().map(|key| key.to_public())
}

fn exists(file: &Path) -> Result<bool> {
    fs::exists(file).with_context(|| format!("cannot read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn either_file_yields_the_recipient_and_a_private_key_is_never_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let files = KeyFiles::beside(&directory.path().join("cluster.yaml"), "acme.backup");
        assert_eq!(files.read_recipients().unwrap(), None);
        let key = KeyPair::generate();
        files.save(&key).unwrap();
        files.save(&KeyPair::generate()).unwrap_err();
        let mode = fs::metadata(&files.identity).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let away = directory.path().join("away");
        for file in [&files.identity, &files.recipients] {
            fs::rename(file, &away).unwrap();
            assert_eq!(files.read_recipients().unwrap(), Some(key.recipients()));
            fs::rename(&away, file).unwrap();
        }
    }
}
