//! The recovery file: a backup of the platform without the clusters' backups, which stays beside `platform.yaml`.
//!
//! It is encrypted to the operator's key and to the platform's newest backup key. A platform replaces only a file that its own keys
//! open and that is not from a later restore or rotation. Any other file may be all that is left of another platform, and is renamed.

use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use age::{Decryptor, IdentityFile, Recipient};
use anyhow::{Context as _, Result};

use super::{Header, read_header};
use crate::backup::destination;
use crate::backup::key_files::{KeyFiles, KeyPair, first_recipient};
use crate::model::recipients;
use crate::platform::model::Record;

/// Where a platform's recovery file and its keys are.
pub(crate) struct RecoveryFile {
    pub path: PathBuf,
    pub keys: KeyFiles,
}

impl RecoveryFile {
    /// It is named after the zone, because one platform may have several files, and one directory several platforms.
    pub(crate) fn beside(platform_file: &Path, zone: &str) -> Self {
        let name = format!("{zone}.recovery");
        Self {
            keys: KeyFiles::beside(platform_file, &name),
            path: platform_file.with_file_name(name),
        }
    }

    /// Has `write` make the new file for these recipients. `notice` gets what the operator must know.
    pub(crate) fn replace(
        &self,
        header: &Header,
        notice: impl Fn(&str),
        write: impl FnOnce(&mut dyn Write, &[Box<dyn Recipient + Send>]) -> Result<()>,
    ) -> Result<()> {
        let operators = match self.keys.read_recipients()? {
            Some(text) => text,
            None => {
                let key = KeyPair::generate();
                self.keys.save(&key)?;
                notice(&format!(
                    "Generated {}, the key of the recovery file {}. Keep a copy of both on another machine: without them or a backup, the clusters cannot be adopted after the loss of the platform's hosts.",
                    self.keys.identity.display(),
                    self.path.display()
                ));
                key.recipients()
            }
        };
        let mut recipients =
            recipients::parse(&operators, &self.keys.recipients.display().to_string())?;
        let own = first_recipient(&header.record.backup_key);
        recipients.push(Box::new(own.context("the platform has no backup key")?));
        destination::file(&self.path, |output| {
            write(output, &recipients)?;
            if fs::exists(&self.path)? && !self.is_superseded_by(&header.record) {
                let mut aside = self.path.clone().into_os_string();
                aside.push(format!(".before-{}", header.taken));
                fs::rename(&self.path, &aside)?;
                notice(&format!(
                    "warning: the earlier recovery file is another platform's, has later secrets or cannot be read, so it is kept as {}",
                    aside.display()
                ));
            }
            Ok(())
        })
    }

    fn is_superseded_by(&self, record: &Record) -> bool {
        let open = || {
            let keys =
                IdentityFile::from_buffer(record.backup_key.as_bytes())?.into_identities()?;
            let decryptor = Decryptor::new_buffered(BufReader::new(File::open(&self.path)?))?;
            let plaintext = decryptor.decrypt(keys.iter().map(|key| &**key as _))?;
            anyhow::Ok(read_header(&self.path, plaintext)?.0.record)
        };
        open().is_ok_and(|old| {
            old.generation <= record.generation && old.secrets_serial <= record.secrets_serial
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::platform::backup as archive;
    use crate::platform::backup::FORMAT;

    fn keep(file: &RecoveryFile, taken: &str, backup_key: &str, secrets_serial: u64) {
        let header = Header {
            format: FORMAT,
            taken: taken.to_owned(),
            record: Record {
                backup_key: backup_key.to_owned(),
                secrets_serial,
                ..Record::default()
            },
            keys: BTreeMap::new(),
            bundles: BTreeMap::new(),
        };
        file.replace(
            &header,
            |_| {},
            |output, recipients| archive::write(output, recipients, &header, &mut std::io::empty()),
        )
        .unwrap();
    }

    /// When each of the directory's recovery files was taken, as the operator's key shows.
    fn kept(file: &RecoveryFile) -> Vec<String> {
        let entries = fs::read_dir(file.path.parent().unwrap()).unwrap();
        let opened =
            entries.filter_map(|it| archive::open(&it.unwrap().path(), &file.keys.identity).ok());
        let mut times = Vec::from_iter(opened.map(|(header, _)| header.taken));
        times.sort();
        times
    }

    #[test]
    fn only_the_same_platform_with_secrets_as_new_replaces_a_recovery_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = RecoveryFile::beside(&directory.path().join("platform.yaml"), "example.org");
        let [first, second, foreign] = [(); 3].map(|()| KeyPair::generate().identity.to_string());
        let rotated = format!("{second}# retired\n{first}");
        keep(&file, "1", &first, 0);
        keep(&file, "2", &first, 0);
        keep(&file, "3", &rotated, 5);
        assert_eq!(kept(&file), ["3"]);
        let mode = fs::metadata(&file.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        // Two restores of backups from before a rotation, and a new platform.
        keep(&file, "4", &rotated, 4);
        keep(&file, "5", &first, 9);
        keep(&file, "6", &foreign, 9);
        assert_eq!(kept(&file), ["3", "4", "5", "6"]);
    }
}
