//! Creates and verifies encrypted backups. Neither takes a lock or asks for approval.

use std::io::Write;
use std::path::Path;
use std::time::SystemTime;

use age::Recipient;
use agent::layout;
use agent::storage::jobs::Job;
use anyhow::{Context as _, Result, ensure};
use config::cluster::ClusterSpec;
use deletion::{Asset, Deletion, Reason, Request};

pub use crate::backup::archive::Manifest;
pub use crate::backup::key_files::KeyPair;
use crate::backup::restic::Restic;
pub use crate::backup::secrets::Tally;
use crate::backup::{archive, destination, kept, take, trial};
use crate::host::environment::{CancelToken, Environment};
use crate::host::site::Site;
use crate::model::bundle::Bundle;
use crate::model::error::Error;
use crate::model::render::backup::{FOLDER, STAMP};
use crate::volumes;
use crate::volumes::backup::points;
pub use crate::volumes::backup::points::RestorePoint;
pub use crate::volumes::backup::{
    Retention, SharedQuota, VolumeFailure, VolumeOptions, VolumeOutcome, VolumesOutcome,
};
pub use crate::volumes::model::catalog::VolumeBackup;

/// Options of [`create`].
pub struct BackupOptions<'a> {
    /// The text of `cluster.yaml`, which the backup includes.
    pub spec_text: &'a str,
    /// Who can decrypt the backup.
    pub recipients: &'a Recipients,
    /// Where it goes.
    pub destination: Destination<'a>,
    /// Use the snapshot that `apply` saved before the last upgrade or etcd membership change, not the current state.
    pub pre_change: bool,
    /// Where the data of volumes goes. A pre-change backup has none.
    pub volumes: VolumeOptions,
}

/// A backup that was written.
#[derive(Clone, Debug)]
pub struct Created {
    /// What it says of itself.
    pub manifest: Manifest,
    /// A message for each volume that could not be read. The backup has that volume's previous data, if there is any.
    pub failed_volumes: Vec<String>,
    /// The result for each volume.
    pub volumes: VolumesOutcome,
}

/// Where a backup goes.
pub enum Destination<'a> {
    /// A file with mode 0600, which appears only once it is complete.
    File(&'a Path),
    /// A new file in this directory, which keeps the cluster's newest seven.
    Directory(&'a Path),
    /// The standard input of `backup.command`. Only on a master.
    Command,
    /// A stream, which gets a partial backup in case of a failure.
    Stream(&'a mut dyn Write),
}

/// The public keys to which a backup is encrypted; at least one.
pub struct Recipients(pub(crate) Vec<Box<dyn Recipient + Send>>);

/// Backs up etcd, the volumes, the masters' CAs and keys, and `cluster.yaml`.
///
/// # Errors
/// If no master is reachable or can take a snapshot, or the destination cannot be written.
pub fn create(
    spec: &ClusterSpec,
    options: BackupOptions<'_>,
    environment: &Environment<'_>,
) -> Result<Created, Error> {
    write(Site::reach_masters(spec, environment)?, options, false)
}

/// The scheduled backup, which every master runs locally. Returns `None` unless `host` is the etcd leader.
pub(crate) fn create_on_leader(
    mut spec: ClusterSpec,
    host: &str,
    options: BackupOptions<'_>,
    environment: &Environment<'_>,
) -> Result<Option<Created>> {
    let Some(site) = as_leader(&mut spec, host, environment)? else {
        return Ok(None);
    };
    let created = write(site, options, true)?;
    std::fs::write(STAMP, format!("{}\n", created.manifest.taken)).context(STAMP)?;
    Ok(Some(created))
}

/// Adds a restore point to the directory of [`VolumeOptions`], whose retention is ignored. It has the volumes and, if a master
/// responds, the cluster's objects. The restore point has no backup file of its own. To restore it, use any of that directory's
/// backup files: each holds the repository's password. Without a master, that password must be in [`VolumeOptions::previous`].
///
/// A [final](VolumeOptions::is_final) point includes the volumes without snapshots. A worker's pods stay stopped only if all its
/// volumes were saved; otherwise each of those volumes has a failure in the result.
///
/// # Errors
/// If no host is reachable, the directory cannot be written, or a cluster without volumes cannot save its objects.
pub fn create_point(
    spec: &ClusterSpec,
    options: VolumeOptions,
    environment: &Environment<'_>,
) -> Result<VolumesOutcome, Error> {
    Ok(write_point(
        Site::try_masters(spec, environment)?,
        options,
        false,
    )?)
}

/// The scheduled restore point. Returns `None` unless `host` is the etcd leader.
pub(crate) fn create_point_on_leader(
    mut spec: ClusterSpec,
    host: &str,
    options: VolumeOptions,
    environment: &Environment<'_>,
) -> Result<Option<VolumesOutcome>> {
    let site = as_leader(&mut spec, host, environment)?;
    site.map(|it| write_point(it, options, true)).transpose()
}

/// Starts the pods that a final backup has stopped.
///
/// # Errors
/// If a worker that responds does not start its kubelet.
pub fn start_pods(spec: &ClusterSpec, environment: &Environment<'_>) -> Result<(), Error> {
    let (site, unreachable) = Site::reach(spec, None, environment)?;
    let workers = spec
        .hosts()
        .filter(|(role, it)| role.is_worker() && !unreachable.contains_key(&it.name));
    let results =
        Vec::from_iter(workers.map(|(_, it)| site.storage::<()>(&it.name, &Job::StartPods)));
    Ok(results.into_iter().collect::<Result<()>>()?)
}

fn as_leader<'a>(
    spec: &'a mut ClusterSpec,
    host: &str,
    environment: &'a Environment<'a>,
) -> Result<Option<Site<'a>>> {
    spec.masters.retain(|it| it.name == host);
    let site = Site::connect_masters(spec, None, environment)?;
    let leads = site.etcd(host).status()?.leads();
    Ok(leads.then_some(site))
}

fn write_point(
    mut site: Site<'_>,
    mut options: VolumeOptions,
    is_scheduled: bool,
) -> Result<VolumesOutcome> {
    let sources = volumes::backup::sources::list(&site);
    if !is_scheduled && sources.as_ref().is_none_or(|it| !it.is_empty()) {
        site.add_workers()?;
    }
    options
        .directory
        .as_mut()
        .context("a restore point needs a directory")?
        .1 = Retention::Point;
    // A final point reports the volumes that it cannot reach.
    ensure!(
        options.is_final || site.spec.hosts().any(|(_, it)| site.host(&it.name).is_ok()),
        Error::Unreachable("no host of the cluster is reachable: check the hosts".to_owned())
    );
    let mut run = volumes::backup::Run::new(&site, sources, options, is_scheduled);
    run.take(site.connected_masters().next())?;
    run.finish_point()
}

fn write(
    mut site: Site<'_>,
    mut options: BackupOptions<'_>,
    is_scheduled: bool,
) -> Result<Created, Error> {
    let sources = if options.pre_change {
        Some(Vec::new())
    } else {
        volumes::backup::sources::list(&site)
    };
    if !is_scheduled && sources.as_ref().is_none_or(|it| !it.is_empty()) {
        site.add_workers()?;
    }
    let (site, cluster, now) = (&site, &site.spec.name, SystemTime::now());
    options.volumes.directory = options.volumes.directory.or(match options.destination {
        Destination::File(file) => Some((
            VolumeBackup::directory_beside(file, cluster),
            Retention::Manual,
        )),
        Destination::Directory(path) => Some((
            VolumeBackup::directory_in(path, cluster),
            Retention::WithFile(destination::file_name(cluster, now).into()),
        )),
        Destination::Command => Some((
            VolumeBackup::directory_in(Path::new(FOLDER), cluster),
            Retention::Newest,
        )),
        Destination::Stream(_) => None,
    });
    let mut volumes = volumes::backup::Run::new(site, sources, options.volumes, is_scheduled);
    let (text, recipients) = (options.spec_text.to_owned(), &options.recipients.0);
    let take = |output: &mut dyn Write| match options.pre_change {
        true => kept::take(site, text, recipients, output),
        false => take::take(site, text, recipients, output, |master| {
            volumes.take(Some(master))
        }),
    };
    let written = match options.destination {
        Destination::File(file) => destination::file(file, take),
        Destination::Directory(directory) => destination::folder(directory, cluster, now, take),
        Destination::Command => {
            let command = site.spec.backup.as_ref().map_or(&[][..], |it| &it.command);
            destination::program(command, Path::new(layout::STATE), take)
        }
        Destination::Stream(output) => take(output),
    };
    // The archive's writer turns a cancellation into an I/O error.
    let manifest = written.map_err(|error| {
        site.environment
            .cancel
            .check()
            .err()
            .unwrap_or_else(|| error.into())
    })?;
    let volumes = volumes.finish();
    Ok(Created {
        manifest,
        failed_volumes: volumes.failures(),
        volumes,
    })
}

/// The volumes of a cluster's backup, if it has any. Their data is in `directory`, by default beside the file.
///
/// # Errors
/// If the backup cannot be decrypted.
pub fn volumes_of(
    file: &Path,
    identity: &Path,
    directory: Option<&Path>,
) -> Result<Option<VolumeBackup>, Error> {
    let backup =
        archive::read(file, identity, |backup, _| Ok(backup.clone())).map_err(Error::invalid)?;
    let directory = directory.map_or_else(
        || VolumeBackup::directory_beside(file, &backup.manifest.cluster),
        Path::to_owned,
    );
    Ok(backup.volumes.map(|it| VolumeBackup { directory, ..it }))
}

/// The same backup, with the newest restore point that its directory has of each volume.
///
/// # Errors
/// If the directory cannot be read.
pub fn with_newest_points(backup: VolumeBackup) -> Result<VolumeBackup, Error> {
    Ok(points::newest(backup)?)
}

/// The restore points in a directory of volume data, by claim and then oldest first.
///
/// # Errors
/// If the directory cannot be read.
pub fn restore_points(directory: &Path) -> Result<Vec<RestorePoint>, Error> {
    let points = points::list(directory)?.into_iter();
    Ok(points
        .map(|point| RestorePoint {
            claim: point.claim,
            time: point.details.time,
            bytes: point.details.bytes,
        })
        .collect())
}

/// Reads all data of a backup's volumes, and compares it with its checksums. Returns a line about each.
///
/// # Errors
/// If any is missing or damaged.
pub fn verify_volumes(
    backup: &VolumeBackup,
    spec: Option<&ClusterSpec>,
    bundle: &Bundle,
    cancel: &CancelToken,
) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    if backup.catalog.volumes.is_empty() {
        return Ok(lines);
    }
    let restic = match spec {
        Some(spec) => Restic::new(backup, spec, Some(bundle), cancel)?,
        None => Restic::local(backup, bundle, cancel)?,
    };
    restic
        .as_store()
        .require(&backup.catalog.volumes)
        .inspect_err(|_| points::suspect(backup))?;
    for entry in &backup.catalog.volumes {
        let what = format!("the volume of {} as of {}", entry.source.claim, entry.taken);
        restic
            .as_store()
            .verify(entry)
            .inspect_err(|_| points::suspect(backup))
            .with_context(|| format!("cannot read {what}"))?;
        lines.push(format!("{what}: {}", indicatif::HumanBytes(entry.bytes)));
    }
    Ok(lines)
}

/// Deletes the data of all backups that share this one's repository.
///
/// # Errors
/// If the repository cannot be changed.
pub fn purge_volumes(
    backup: &VolumeBackup,
    spec: &ClusterSpec,
    bundle: &Bundle,
) -> Result<(), Error> {
    Ok(delete_repository(
        backup,
        spec,
        bundle,
        Reason::OwnerRequest(Request::DeleteBackups),
    )?)
}

/// Deletes all generations of a backup's repository.
pub(crate) fn delete_repository(
    backup: &VolumeBackup,
    spec: &ClusterSpec,
    bundle: &Bundle,
    reason: Reason,
) -> Result<()> {
    let restic = Restic::new(backup, spec, Some(bundle), &CancelToken::default())?;
    // The damaged ones come last, because restic may be unable to delete them.
    for number in (0..=points::last_generation(backup)).rev() {
        let store = restic.as_store().generation(number);
        let location = store.location();
        store
            .destroy(Deletion::decide(Asset::Repository, &location, reason)?)
            .with_context(|| {
                format!("cannot delete {location}; if it is damaged, delete it by hand")
            })?;
    }
    Ok(())
}

/// Restores a backup to a temporary etcd on this machine, and decrypts its secrets. `identity` is a file with a private key.
///
/// # Errors
/// If the backup cannot be decrypted or restored, or is incomplete.
pub fn verify(backup: &Path, identity: &Path, bundle: &Bundle) -> Result<(Manifest, Tally), Error> {
    Ok(trial::verify(backup, identity, bundle)?)
}

/// As [`verify`], but it can be cancelled, and never opens the snapshot outside a sandbox.
///
/// # Errors
/// As [`verify`], and if this system has no sandbox.
pub fn verify_untrusted(
    backup: &Path,
    identity: &Path,
    bundle: &Bundle,
    cancel: &CancelToken,
) -> Result<(Manifest, Tally), Error> {
    let trial = trial::Trial {
        requires_sandbox: true,
        cancel: cancel.clone(),
    };
    let verified = trial.run(backup, identity, bundle);
    cancel.check()?;
    Ok(verified?)
}

impl Recipients {
    /// Parses public keys, one per line. `name` is the source that errors name.
    ///
    /// # Errors
    /// If a line is not a post-quantum age recipient, or there is none.
    pub fn parse(text: &str, name: &str) -> Result<Self, Error> {
        crate::model::recipients::parse(text, name)
            .map(Self)
            .map_err(Error::invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_classic_age_recipient_is_rejected_with_the_cause() {
        let error = |line: &str| {
            let parsed = Recipients::parse(&format!("# mine\n{line}\n"), "backup.pub");
            parsed.map(drop).unwrap_err().to_string()
        };
        let classic = error("age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p");
        assert!(classic.contains(":2: classic (X25519) age"), "{classic}");
        let other = error("age1pq1truncated");
        assert!(other.contains(":2: not an age recipient"), "{other}");
    }
}
