//! The pre-change snapshot: it stays on a master's disk, together with the keys of its moment.

use std::collections::BTreeMap;
use std::io::Write;

use age::Recipient;
use agent::component::Shared;
use agent::layout;
use agent::protocol::{NewFile, Request, Source};
use anyhow::{Context as _, Result, bail};
use deletion::{Asset, Deletion, Expiry, Reason};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::archive::{Backup, Keys, Manifest};
use super::take::{read_keys, save, send};
use crate::host::site::Site;

const SNAPSHOT: &str = "/var/lib/etcd/before-change.db";
/// The snapshot's manifest and keys. Without this file there is no kept snapshot.
const DESCRIPTION: &str = "/var/lib/etcd/before-change.db.json";
/// While any master has this file, the kept snapshot is not replaced.
pub(crate) const IN_PROGRESS: &str = "/var/lib/gatehouse/change-in-progress";

#[derive(Serialize, Deserialize)]
struct Description {
    #[serde(flatten)]
    manifest: Manifest,
    /// The shared keys by path. Older provisioners kept none.
    #[serde(default)]
    files: BTreeMap<String, Zeroizing<String>>,
}

impl Description {
    fn new(manifest: Manifest, keys: Keys) -> Self {
        let by_path = |(shared, text)| (layout::shared(shared).to_owned(), text);
        let files = keys.into_iter().map(by_path).collect();
        Self { manifest, files }
    }

    fn keys(&self) -> Option<Keys> {
        let text = |it: Shared| Some((it, self.files.get(layout::shared(it))?.clone()));
        Shared::ALL.into_iter().map(text).collect()
    }
}

/// Replaces the kept snapshot on a master, and protects it until [`release`].
///
/// # Errors
/// etcd does not answer there, or the disk is full.
pub(crate) fn keep(site: &Site<'_>, master: &str) -> Result<()> {
    let new = format!("{SNAPSHOT}.new");
    site.run(master, &["rm", "-f", &new], "")?;
    let (manifest, keys) = save(site, master, &new)?;
    let description = serde_json::to_string(&Description::new(manifest, keys))?;
    let old = format!("{master}:{SNAPSHOT} of any earlier change");
    Deletion::decide(Asset::BackupFile, &old, Reason::Expired(Expiry::Retention))?.consume(&old)?;
    // The old description must never describe the new snapshot.
    site.run(master, &["rm", "-f", DESCRIPTION], "")?;
    site.run(master, &["mv", &new, SNAPSHOT], "")?;
    site.write(master, vec![private(DESCRIPTION, description)])?;
    protect(site, master)
}

/// Marks a change as in progress.
pub(crate) fn protect(site: &Site<'_>, master: &str) -> Result<()> {
    site.write(master, vec![private(IN_PROGRESS, String::new())])
}

/// Marks the change as complete.
///
/// # Errors
/// The marker cannot be removed.
pub(crate) fn release(site: &Site<'_>, master: &str) -> Result<()> {
    let marker = vec![IN_PROGRESS.to_owned()];
    site.call(master, Request::Remove(marker)).map(drop)
}

fn private(path: &str, text: String) -> NewFile {
    NewFile {
        path: path.to_owned(),
        mode: 0o600,
        owner: None,
        source: Source::Text(text),
    }
}

/// Writes the newest kept snapshot as a backup. etcd need not answer.
///
/// # Errors
/// No master that answers has one, or the output takes no more.
pub(crate) fn take(
    site: &Site<'_>,
    cluster: String,
    recipients: &[Box<dyn Recipient + Send>],
    output: impl Write,
) -> Result<Manifest> {
    let warn = |text: String| site.environment.notice(&format!("warning: {text}"));
    let mut kept = Vec::new();
    for master in site.masters() {
        match describe(site, master) {
            Ok(description) => kept.extend(description.map(|it| (it, master))),
            Err(error) => warn(format!(
                "cannot check whether {master} has a pre-change snapshot: {error:#}"
            )),
        }
    }
    kept.sort_by(|a, b| a.0.manifest.taken.cmp(&b.0.manifest.taken));
    let Some((description, master)) = kept.pop() else {
        bail!(
            "no reachable master has a pre-change snapshot: `apply` saves one only before an \
             upgrade or a change of etcd's members"
        );
    };
    let keys = match description.keys() {
        Some(keys) => keys,
        None => {
            warn(format!(
                "the pre-change snapshot on {master} was saved without its keys, so the current \
                 keys are used: check the backup with `{}`",
                site.environment.target.command("backup verify")
            ));
            read_keys(site, master)?
        }
    };
    let backup = Backup {
        volumes: None,
        manifest: description.manifest,
        cluster,
        keys,
    };
    send(site, master, SNAPSHOT, &backup, recipients, output)?;
    Ok(backup.manifest)
}

fn describe(site: &Site<'_>, master: &str) -> Result<Option<Description>> {
    const SCRIPT: &str = r#"[ ! -e "$0" ] || cat "$0""#;
    let text = Zeroizing::new(site.run(master, &["sh", "-c", SCRIPT, DESCRIPTION], "")?);
    let description = (!text.is_empty()).then(|| serde_json::from_str(&text));
    // serde's message may quote a key.
    let description = description.transpose().ok();
    description.with_context(|| format!("cannot parse {DESCRIPTION}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the first release wrote it.
    const OLD: &str = r#"{"format":1,"cluster":"acme-7","taken":"2026-12-23T14:00:00.000000Z","kubernetes":"1.20.2",
        "revision":9,"keys":3,"bytes":20480,"sha256":"00"}"#;

    #[test]
    fn a_description_holds_the_keys_of_its_moment_and_one_without_keys_still_opens() {
        let old: Description = serde_json::from_str(OLD).unwrap();
        assert_eq!((old.manifest.keys, old.keys()), (3, None));

        let keys: Keys = Shared::ALL.map(|it| (it, format!("{it:?}").into())).into();
        let new = Description::new(old.manifest.clone(), keys.clone());
        let text = serde_json::to_string(&new).unwrap();
        let read: Description = serde_json::from_str(&text).unwrap();
        assert_eq!((read.keys(), read.manifest), (Some(keys), old.manifest));
    }
}
