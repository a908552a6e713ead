//! The scheduled backups of a cluster whose file says nothing about them.
//!
//! Their recipients come from the key files beside the cluster file, or else from the masters, so that a run on another machine
//! never replaces the key. Only if neither has any does a run generate one, and it saves that before its first step.

use std::path::Path;

use agent::facts::Facts;
use anyhow::{Context as _, Result};
use config::cluster::{Backup, ClusterSpec};

use crate::backup::key_files::{KeyFiles, KeyPair};
use crate::host::environment::Environment;
use crate::model::recipients;
use crate::model::render::backup::RECIPIENTS;

/// Who manages a cluster, which decides whether it gets the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manager {
    /// The command line. The cluster gets it.
    Operator,
    /// A program that uses the library, and has not agreed to new files. The cluster gets it if the key files exist.
    Library,
    /// A broker, which takes the backups itself.
    Broker,
}

/// A key that exists only in memory so far.
pub(super) struct GeneratedKey {
    key: KeyPair,
    files: KeyFiles,
}

/// Adds the default to the spec of `file` where it applies. Returns the recipients of the spec's backups, if it has any.
pub(super) fn complete(
    spec: &mut ClusterSpec,
    file: &Path,
    manager: Manager,
) -> Result<(String, Option<GeneratedKey>)> {
    if let Some(backup) = &spec.backup {
        return Ok((recipients::read(&backup.recipients)?, None));
    }
    if spec.declines_backup || manager == Manager::Broker {
        return Ok((String::new(), None));
    }
    let files = KeyFiles::beside(file, &format!("{}.backup", spec.name));
    let backup = Backup::with_recipients(files.recipients.clone());
    let found = match files.read_recipients()? {
        Some(recipients) => (recipients, None),
        None if manager == Manager::Library => return Ok((String::new(), None)),
        None => {
            let key = KeyPair::generate();
            (key.recipients(), Some(GeneratedKey { key, files }))
        }
    };
    spec.backup = Some(backup);
    Ok(found)
}

/// The recipients that a master has already, if it was asked for them.
pub(super) fn installed_recipients<'a>(masters: impl Iterator<Item = &'a Facts>) -> Option<String> {
    let mut texts = masters.filter_map(|it| it.answer(RECIPIENTS));
    let usable = texts.find(|text| recipients::parse(text, RECIPIENTS).is_ok());
    usable.map(str::to_owned)
}

impl GeneratedKey {
    /// Saves it if the masters are about to get it as their `recipients`, and it is not saved yet.
    pub(super) fn save_if_used(
        &self,
        recipients: &str,
        environment: &Environment<'_>,
    ) -> Result<()> {
        if recipients != self.key.recipients()
            || self.files.read_recipients()?.as_deref() == Some(recipients)
        {
            return Ok(());
        }
        self.files
            .save(&self.key)
            .context("cannot save the key of the scheduled backups (to use another, set `backup.recipients`; to decline them, write `backup: none`)")?;
        environment.notice(&format!(
            "Generated {}, which alone decrypts the cluster's scheduled backups. Keep a copy of it on another machine.",
            self.files.identity.display()
        ));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operators_cluster_gets_a_new_key_and_no_ordered_one_gets_the_default() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.yaml");
        let example = include_str!("../../../../config/examples/cluster-single.yaml");
        let run = |more: &str, manager| {
            let mut spec = ClusterSpec::parse(&format!("{example}{more}"), &file).unwrap();
            let (recipients, generated) = complete(&mut spec, &file, manager).unwrap();
            assert_eq!(spec.backup.is_some(), !recipients.is_empty());
            (recipients, generated)
        };
        assert_eq!(run("backup: none\n", Manager::Operator).0, "");
        assert_eq!(run("", Manager::Library).0, "");
        let (recipients, generated) = run("", Manager::Operator);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);

        let generated = generated.unwrap();
        generated.files.save(&generated.key).unwrap();
        for manager in [Manager::Operator, Manager::Library] {
            let (again, generated) = run("", manager);
            assert!(again == recipients && generated.is_none());
        }
        assert_eq!(run("", Manager::Broker).0, "");
    }
}
