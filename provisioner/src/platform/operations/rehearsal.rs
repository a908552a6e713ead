//! Opens all that a restore would use, on this machine. It contacts no host.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use agent::component::Shared;
use agent::edge::{LEASES_FILE, SNAPSHOT};
use agent::layout;
use anyhow::{Context as _, Result, ensure};
use broker::hosts::pool;
use broker::model::record::{Cluster, Phase};
use broker::state::Dump;
use config::broker::parse_settings;
use config::cluster::ClusterSpec;
use store::{Embedded, Store};

use super::{PlatformBackup, check_header};
use crate::host::environment::CancelToken;
use crate::model::bundle::Bundle;
use crate::model::error::Error;
use crate::model::pki::Keyring;
use crate::operations::backup;
use crate::planning::survey::Wanted;
use crate::platform::backup as archive;
use crate::platform::backup::offsite::{FROZEN, STAGE};
use crate::platform::backup::{BACKUPS, Header};
use crate::platform::model::Source;

/// A backup, unpacked.
struct Unpacked<'a> {
    root: &'a Path,
    /// Where it has the stores, and the clusters' backups.
    stores: PathBuf,
    backups: PathBuf,
    source: &'a Source,
    cancel: &'a CancelToken,
}

/// Unpacks a backup into a temporary directory in `scratch`, opens its stores, and restores each cluster's newest backup to a
/// temporary etcd. `report` gets the name and the result of each part.
///
/// # Errors
/// If the backup cannot be unpacked, or does not fit the platform file.
pub fn rehearse(
    wanted: &Wanted,
    backup: &PlatformBackup,
    scratch: &Path,
    cancel: &CancelToken,
    report: &mut dyn FnMut(&str, Result<String>),
) -> Result<(), Error> {
    let header = archive::verify(backup, cancel).map_err(Error::invalid)?;
    check_header(wanted, &header)?;
    let directory = tempfile::Builder::new()
        .prefix("gatehouse-rehearsal-")
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir_in(scratch);
    let directory =
        directory.with_context(|| format!("cannot create a directory in {}", scratch.display()))?;
    let root = directory.path();
    archive::read(backup, cancel, |it| Ok(tar::Archive::new(it).unpack(root)?))?;
    let [stores, backups] = match backup {
        PlatformBackup::File { .. } => [SNAPSHOT, BACKUPS],
        PlatformBackup::Offsite(..) => [STAGE, FROZEN],
    }
    .map(|it| root.join(&it[1..]));
    let unpacked = Unpacked {
        root,
        stores,
        backups,
        source: wanted.source()?,
        cancel,
    };
    let is_outdated = super::outdated::has_later_rotation(backup, &header, cancel)?;
    let remark = match is_outdated {
        true => {
            "; they have been rotated since, so a restore generates new ones and needs your SSH access to the pool's hosts"
        }
        false => "",
    };
    report("secrets", secrets(&header).map(|summary| summary + remark));
    report("route registry", unpacked.registry());
    if unpacked.source.spec.pool.is_some() {
        report("pool", unpacked.leases());
    }
    let dump = fs::read(unpacked.stores.join("broker.json")).map_err(Into::into);
    let clusters = dump
        .and_then(|it| Dump::parse(&it)?.cluster_records())
        .context("cannot read the broker's records")?;
    report(
        "broker",
        Ok(format!("{} cluster record(s)", clusters.len())),
    );
    let mut key = tempfile::NamedTempFile::new_in(root).context("cannot write the backup key")?;
    key.write_all(header.record.backup_key.as_bytes())
        .context("cannot write the backup key")?;
    for cluster in clusters
        .iter()
        .filter(|it| it.phase == Phase::Running || !it.backups.is_empty())
    {
        cancel.check()?;
        report(&cluster.name, unpacked.cluster(cluster, key.path()));
    }
    Ok(())
}

fn secrets(header: &Header) -> Result<String> {
    let text = |it| {
        (
            it,
            header
                .keys
                .get(layout::shared(it))
                .cloned()
                .unwrap_or_default(),
        )
    };
    Keyring::read(&BTreeMap::from(Shared::ALL.map(text)))?;
    Ok(format!(
        "the CAs and {} password(s), as of {}",
        header.record.passwords.len(),
        header.taken
    ))
}

impl Unpacked<'_> {
    fn registry(&self) -> Result<String> {
        let directory = self.stores.join("registry");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listing = runtime.block_on(async {
            Store::Embedded(Embedded::open(&directory).await?)
                .list()
                .await
        })?;
        ensure!(!listing.entries.is_empty(), "its store is empty");
        Ok(format!("{} records", listing.entries.len()))
    }

    fn leases(&self) -> Result<String> {
        let files = [
            self.stores.join("leases.json"),
            self.root.join(&LEASES_FILE[1..]),
        ];
        let Some(file) = files.iter().find(|it| it.exists()) else {
            return Ok("no host has been leased".to_owned());
        };
        Ok(format!(
            "{} leased host(s)",
            pool::count_leases(&fs::read(file)?)?
        ))
    }

    fn cluster(&self, cluster: &Cluster, key: &Path) -> Result<String> {
        let Some(newest) = cluster.backups.first() else {
            return Ok("it has no backup yet".to_owned());
        };
        let catalog = &self.source.spec.catalog.value;
        let mut listed = self.source.bundles.iter().zip(&catalog.releases);
        let bundle = match listed.find(|it| Path::new(it.0) == newest.release.bundle) {
            Some((_, release)) => release.bundle.clone(),
            None => self.root.join(newest.release.bundle.strip_prefix("/")?),
        };
        let (bundle, file) = (
            Bundle::open(&bundle)?,
            self.backups.join(&cluster.name).join(&newest.file),
        );
        let (_, secrets) = backup::verify_untrusted(&file, key, &bundle, self.cancel)?;
        let spec = ClusterSpec {
            name: cluster.name.clone(),
            ..parse_settings(&catalog.cluster)?
        };
        let volumes = backup::volumes_of(&file, key, None)?
            .map(backup::with_newest_points)
            .transpose()?;
        let volumes = volumes
            .map(|it| backup::verify_volumes(&it, Some(&spec), &bundle, self.cancel))
            .transpose()?;
        let count = volumes.unwrap_or_default().len();
        Ok(format!(
            "{}: {} secrets decrypted, {count} volume(s) read",
            newest.file, secrets.readable
        ))
    }
}
