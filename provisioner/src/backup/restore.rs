//! Puts a backup on every master. What they have is moved aside; `apply` starts everything afterwards.
//!
//! All masters begin from the same snapshot as a cluster with a new token, so that no member of the old one can meet
//! them. Revisions go on far above those that anybody has seen: controllers and kubelets would else wait for changes
//! that have long happened (etcd's documentation, "Restoring with revision bump").

use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use super::archive::{self, Backup};
use super::snapshot_tool;
use crate::component::Shared;
use crate::execute::Site;
use crate::layout;
use crate::protocol::{NewFile, Source};
use crate::render::etcd::{DATA, peer_url};
use crate::sha256;

/// More changes than a cluster makes between a backup and its end.
const BUMP: &str = "--bump-revision=1000000000";

/// Reads a backup to its end, and holds it against what it says of itself.
///
/// # Errors
/// It is damaged, or of another cluster than `name`.
pub fn check(file: &Path, identity: &Path, name: &str) -> Result<archive::Manifest> {
    archive::read(file, identity, |backup, snapshot| {
        let manifest = &backup.manifest;
        if manifest.cluster != name {
            bail!(
                "it is of the cluster {}, and not of {name}",
                manifest.cluster
            );
        }
        if sha256::of_all(snapshot)? != manifest.sha256 {
            bail!("its snapshot is damaged");
        }
        Ok(manifest.clone())
    })
}

/// Replaces what all masters have. `now` names what is moved aside, and the new cluster for its members. Can be repeated
/// wherever it was cut off.
///
/// # Errors
/// The first thing that fails. Before the first master is stopped that is an etcd which cannot do it.
pub fn restore(site: &Site<'_>, file: &Path, identity: &Path, now: &str) -> Result<()> {
    let masters: Vec<String> = site.masters().map(str::to_owned).collect();
    for master in &masters {
        let tool = snapshot_tool(site, master)?;
        let help = site.run(master, &[&tool, "snapshot", "restore", "--help"], "");
        let help = help.with_context(|| format!("{master}: `provisioner apply` comes first"))?;
        if !help.contains("--bump-revision") {
            bail!(
                "{master}: its etcd is older than 3.4.27 or 3.5.10, and restores nothing that controllers would believe"
            );
        }
    }
    // While the cluster still serves. Read for each, so that nothing of it lies here unencrypted.
    let sent = site.on_all(&masters, |master| {
        site.say(master, "gets what the backup holds");
        let send = |backup: &Backup, snapshot: &mut dyn Read| {
            let manifest = &backup.manifest;
            site.put(master, &manifest.sha256, manifest.bytes, snapshot)
        };
        archive::read(file, identity, send).with_context(|| master.to_owned())
    });
    sent.into_iter().collect::<Result<()>>()?;
    for unit in layout::MASTER_UNITS {
        let ends = site.on_all(&masters, |master| site.stop(master, unit));
        ends.into_iter().collect::<Result<()>>()?;
    }
    let cluster = masters.iter().map(|master| {
        let address = site.host(master)?.address;
        Ok(format!("{master}={}", peer_url(address)))
    });
    let cluster = cluster.collect::<Result<Vec<_>>>()?.join(",");
    archive::read(file, identity, |backup, _| {
        let restored = site.on_all(&masters, |master| {
            one(site, master, backup, &cluster, now).with_context(|| master.to_owned())
        });
        restored.into_iter().collect()
    })
}

fn one(site: &Site<'_>, master: &str, backup: &Backup, cluster: &str, now: &str) -> Result<()> {
    let keys = Shared::ALL.map(|shared| NewFile {
        path: layout::shared(shared).to_owned(),
        mode: shared.mode(),
        owner: None,
        source: Source::Text(backup.keys[&shared].to_string()),
    });
    site.write(master, keys.into())?;
    let (new, before) = (format!("{DATA}.restored"), format!("{DATA}.before-{now}"));
    let item = layout::item(&backup.manifest.sha256);
    let program = snapshot_tool(site, master)?;
    let own = peer_url(site.host(master)?.address);
    let restore = [
        &program,
        "snapshot",
        "restore",
        &item,
        BUMP,
        "--mark-compacted",
        &format!("--data-dir={new}"),
        &format!("--name={master}"),
        &format!("--initial-advertise-peer-urls={own}"),
        &format!("--initial-cluster={cluster}"),
        &format!("--initial-cluster-token={now}"),
    ];
    site.run(master, &["rm", "-rf", "--one-file-system", &new], "")?;
    site.run(master, &restore, "")?;
    // It may have been moved before an earlier attempt was cut off. Else the next line fails.
    let _ = site.run(master, &["mv", "--no-target-directory", DATA, &before], "");
    site.run(master, &["mv", "--no-target-directory", &new, DATA], "")?;
    site.run(master, &["rm", "-f", &item], "").map(drop)
}
