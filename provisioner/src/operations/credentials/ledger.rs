//! The record of valid and revoked credentials, which is kept outside etcd so that a restore does not take it back in time.
//!
//! Each entry is an empty file, `UID.valid` or `UID.revoked`, named after the credential's ServiceAccount. Files need no lock, and
//! copies merge without a conflict. The masters have a copy, and so has the operator's machine.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use agent::call::Call;
use agent::layout::CREDENTIALS;
use anyhow::{Context as _, Result};

use crate::host::site::Site;

const VALID: &str = ".valid";
const REVOKED: &str = ".revoked";
const UID_CHARS: usize = 36;
const TIMEOUT_SECONDS: u64 = 30;

/// `$0` is the directory, and the arguments are the entries. A host that belongs to no cluster is left alone. The deletion comes
/// first because it works on a full disk, and no credential lasts longer than a year.
const WRITE: &str = r#"[ -d "${0%/*}" ] || exit 0
for entry; do case $entry in *.revoked) rm -f "$0/${entry%.*}.valid" ;; esac; done
mkdir -p "$0" && cd "$0" && touch -- "$@" && find . -type f -mtime +366 -delete"#;
const READ: &str = r#"[ ! -d "$0" ] || ls "$0""#;

/// The UIDs of credentials' ServiceAccounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    /// Those that were seen in the running cluster.
    pub valid: BTreeSet<String>,
    /// Those that were revoked, whatever `valid` says.
    pub revoked: BTreeSet<String>,
}

impl Ledger {
    /// Merges the copies of this machine and of the connected hosts.
    ///
    /// # Errors
    /// If a copy on this machine or on a master cannot be read. It may have a revocation that the others lack.
    pub(crate) fn read(site: &Site<'_>) -> Result<Self> {
        let directory = site.environment.state.credentials(&site.spec.name);
        let mut entries =
            list(&directory).with_context(|| format!("cannot read {}", directory.display()))?;
        let hosts = holders(site);
        let copies = site.on_all(&hosts, |host| run(site, host, READ, &[]));
        for (host, copy) in hosts.iter().zip(copies) {
            match copy {
                Ok(text) => entries.extend(text.lines().map(str::to_owned)),
                // A broken worker must not stop a restore.
                Err(_) if site.is_worker(host) => {}
                Err(error) => {
                    return Err(error.context(format!("cannot read {CREDENTIALS} on {host}")));
                }
            }
        }
        Ok(Self::parse(&entries))
    }

    /// Adds its entries to the copies of this machine and of the connected hosts. A failure is only a warning, because it must not
    /// hold up a revocation.
    pub(crate) fn write(&self, site: &Site<'_>) {
        let entries = self.entries();
        if entries.is_empty() {
            return;
        }
        let warn = |place: &str, error: &dyn std::fmt::Display| {
            site.environment.notice(&format!(
                "warning: {place}: cannot record which credentials are valid, so check their list after a restore: {error:#}"
            ));
        };
        let directory = site.environment.state.credentials(&site.spec.name);
        if let Err(error) = create(&directory, &entries) {
            warn(&directory.display().to_string(), &error);
        }
        let hosts = holders(site);
        let results = site.on_all(&hosts, |host| run(site, host, WRITE, &entries));
        for (host, result) in hosts.iter().zip(results) {
            if let Err(error) = result {
                warn(host, &error);
            }
        }
    }

    fn parse(entries: &[String]) -> Self {
        let with = |suffix: &str| {
            let uids = entries.iter().filter_map(|it| it.strip_suffix(suffix));
            uids.filter(|it| is_uid(it)).map(str::to_owned).collect()
        };
        Self {
            valid: with(VALID),
            revoked: with(REVOKED),
        }
    }

    fn entries(&self) -> Vec<String> {
        let valid = self.valid.difference(&self.revoked).map(|it| (it, VALID));
        let all = valid.chain(self.revoked.iter().map(|it| (it, REVOKED)));
        all.filter(|(uid, _)| is_uid(uid))
            .map(|(uid, suffix)| format!("{uid}{suffix}"))
            .collect()
    }
}

/// A UID comes from a host, and becomes a file name on the operator's machine.
fn is_uid(text: &str) -> bool {
    text.len() == UID_CHARS && text.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-')
}

fn holders(site: &Site<'_>) -> Vec<String> {
    let names = site.spec.hosts().map(|(_, host)| host.name.clone());
    names
        .filter(|it| site.host(it).is_ok() && !site.is_skipped(it))
        .collect()
}

fn run(site: &Site<'_>, host: &str, script: &str, arguments: &[String]) -> Result<String> {
    let line = ["sh", "-c", script, CREDENTIALS].map(str::to_owned);
    site.ask(
        host,
        Call::Command([&line, arguments].concat()),
        TIMEOUT_SECONDS,
    )
}

fn list(directory: &Path) -> io::Result<Vec<String>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn create(directory: &Path, entries: &[String]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    entries
        .iter()
        .try_for_each(|it| fs::write(directory.join(it), ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_uid_becomes_an_entry_and_a_revoked_one_is_not_written_as_valid() {
        let uid = "0b0e6c1e-7a43-4d0c-9a55-3c1f4be0a6d2";
        let path = "../../../../../../../../../../../abc";
        let entries = [
            format!("{uid}.valid"),
            format!("{uid}.revoked"),
            format!("{path}.valid"),
            ".valid".to_owned(),
        ];
        let mut ledger = Ledger::parse(&entries);
        assert_eq!((ledger.valid.len(), ledger.revoked.len()), (1, 1));
        ledger.valid.insert(path.to_owned());
        assert_eq!(ledger.entries(), [format!("{uid}.revoked")]);
    }
}
