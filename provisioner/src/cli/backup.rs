//! `provisioner backup`.

mod copies;

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use daemon::output;

use super::scope::Scope;
use super::{ClusterArgs, FAILED, OK};
use crate::backup::destination;
use crate::model::bundle::Bundle;
use crate::model::input::read_as;
use crate::operations::CancelToken;
use crate::operations::backup::{
    self, BackupOptions, Destination, KeyPair, Manifest, Recipients, Retention, VolumeBackup,
    VolumeOptions,
};

const EXAMPLES: &str = "\
Examples:
  provisioner backup key --output backup.key >backup.pub
      Generate a key pair, once. backup.key decrypts the backups: store it separately.
  provisioner backup create --recipients backup.pub --output acme-7.backup
      Back up etcd, the masters' CAs and keys, and cluster.yaml. Volumes go to acme-7.volumes.
  provisioner backup create --recipients backup.pub | restic backup --stdin
      Pipe the backup to another command.
  provisioner backup verify acme-7.backup --identity backup.key
      Restore it to a temporary etcd on this machine, decrypt its secrets, and read its volumes.
  provisioner restore acme-7.backup --identity backup.key
      Restore it on all masters.";

/// `provisioner backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Create a backup, encrypted to the recipients' public keys
    Create(CreateArgs),
    /// Test a backup: restore it to a temporary etcd on this machine, decrypt its secrets, and read its volumes
    Verify(BackupFile),
    /// Download the second copy of the scheduled backups from the cluster's hosts, as after the loss of the master
    Fetch(copies::FetchArgs),
    /// Send this master's scheduled backups to the host that stores their second copy
    #[command(hide = true)]
    SendCopy(copies::SendArgs),
    /// Generate a private key for backups, and print its public key
    Key {
        /// File for the private key
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// File of public keys, one per line, from `backup key` or `age-keygen -pq`
    #[arg(long, short, value_name = "FILE")]
    recipients: PathBuf,
    /// Output file; default: standard output
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write the backup to this directory, and keep only the newest seven there
    #[arg(long = "directory", value_name = "DIR", conflicts_with = "output")]
    folder: Option<PathBuf>,
    /// Directory for the data of volumes; default: CLUSTER.volumes beside the backup file
    #[arg(long, value_name = "DIR", conflicts_with_all = ["folder", "kept"])]
    volume_directory: Option<PathBuf>,
    /// Run locally on this master; does nothing unless it is the etcd leader
    #[arg(long, value_name = "HOST", hide = true)]
    here: Option<String>,
    /// With --here: pipe the backup to `backup.command`
    #[arg(long, requires = "here", conflicts_with_all = ["output", "folder"], hide = true)]
    to_command: bool,
    /// Use the snapshot that `apply` saved before the last upgrade or etcd membership change, not the current state
    #[arg(long = "pre-change")]
    kept: bool,
}

/// A backup, how to read it, and the cluster that it is of.
#[derive(Debug, Args)]
pub(super) struct BackupFile {
    /// Backup file
    pub(super) backup: PathBuf,
    /// File with a private key that decrypts the backup
    #[arg(long, short, value_name = "FILE")]
    pub(super) identity: PathBuf,
    /// Directory with the data of its volumes; default: CLUSTER.volumes beside the backup file
    #[arg(long, value_name = "DIR")]
    pub(super) volume_directory: Option<PathBuf>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) fn run(args: &BackupArgs, scope: Scope<'_>) -> Result<u8> {
    match &args.command {
        BackupCommand::Create(args) => create(args, scope),
        BackupCommand::Fetch(args) => copies::fetch(args, scope),
        BackupCommand::SendCopy(args) => copies::send(args),
        BackupCommand::Verify(args) => {
            let ClusterArgs { spec, bundle } = &args.cluster;
            // After a disaster, the backup and the bundle may be all that is left.
            let has_spec = bundle.is_none() || scope.ordered().is_some() || spec.file.exists();
            let spec = has_spec
                .then(|| spec.read(scope))
                .transpose()?
                .map(|it| it.0);
            let bundle = bundle.clone().or_else(|| spec.as_ref()?.bundle.clone());
            let bundle =
                bundle.context("verification needs the etcd from a bundle: use --bundle")?;
            if let Err(error) = sandbox::check() {
                output::complain(&format!("warning: etcd runs unconfined: {error}\n"));
            }
            let bundle = Bundle::open(&bundle)?;
            let (manifest, secrets) = backup::verify(&args.backup, &args.identity, &bundle)?;
            let volumes = backup::volumes_of(
                &args.backup,
                &args.identity,
                args.volume_directory.as_deref(),
            )?;
            let volumes = volumes
                .map(|it| {
                    backup::verify_volumes(&it, spec.as_ref(), &bundle, &CancelToken::default())
                })
                .transpose()?;
            let (described, count) = (told(&manifest), secrets.readable);
            output::print(&format!(
                "verified: {described}; {count} secrets decrypted\n"
            ))?;
            for line in volumes.unwrap_or_default() {
                output::print(&format!("verified: {line}\n"))?;
            }
            if secrets.unproven > 0 {
                output::complain(&format!(
                    "warning: {} secrets use a provider other than secretbox: only the names of their keys were checked\n",
                    secrets.unproven
                ));
            }
            Ok(OK)
        }
        BackupCommand::Key { output } => {
            let key = KeyPair::generate();
            let name = || output.display().to_string();
            if output.symlink_metadata().is_ok() {
                bail!(
                    "{} already exists, and existing backups may need that key: choose another \
                     path",
                    name()
                );
            }
            destination::file(output, |it| {
                it.write_all(key.identity.as_bytes()).with_context(name)
            })?;
            output::print(&format!("{}\n", key.recipient))?;
            Ok(OK)
        }
    }
}

fn create(args: &CreateArgs, scope: Scope<'_>) -> Result<u8> {
    let (spec, text) = args.cluster.spec.read(scope)?;
    let recipients = read_as(&args.recipients, |text, _| Ok(text.to_owned()))?;
    let recipients = Recipients::parse(&recipients, &args.recipients.display().to_string())?;
    let has_destination = args.output.is_some() || args.folder.is_some() || args.to_command;
    if !has_destination && io::stdout().is_terminal() {
        bail!(
            "refusing to write a backup to a terminal: use --output FILE, or pipe it to a command"
        );
    }
    let cluster = super::SpecArgs {
        is_here: args.here.is_some(),
        ..args.cluster.spec.clone()
    };
    let environment = cluster.interruptible(scope, false)?;
    let mut stdout = io::stdout();
    let options = BackupOptions {
        spec_text: &text,
        recipients: &recipients,
        destination: match (&args.output, &args.folder) {
            (Some(file), _) => Destination::File(file),
            (None, Some(directory)) => Destination::Directory(directory),
            (None, None) if args.to_command => Destination::Command,
            (None, None) => Destination::Stream(&mut stdout),
        },
        pre_change: args.kept,
        volumes: VolumeOptions {
            directory: args
                .volume_directory
                .clone()
                .map(|it| (it, Retention::Manual)),
            bundle: args.cluster.bundle.clone(),
            ..VolumeOptions::default()
        },
    };
    let created = match &args.here {
        None => Some(backup::create(&spec, options, &environment)?),
        Some(host) => backup::create_on_leader(spec, host, options, &environment)?,
    };
    let Some(created) = created else {
        output::complain("skipped: another master is the etcd leader and takes the backup\n");
        return Ok(OK);
    };
    output::complain(&format!("{}\n", told(&created.manifest)));
    for failure in &created.failed_volumes {
        output::complain(&format!("error: {failure}\n"));
    }
    Ok(if created.failed_volumes.is_empty() {
        OK
    } else {
        FAILED
    })
}

pub(super) fn required_volumes(
    file: &Path,
    identity: &Path,
    directory: Option<&Path>,
    uses_newest_points: bool,
) -> Result<VolumeBackup> {
    let mut volumes = backup::volumes_of(file, identity, directory)?;
    if uses_newest_points {
        volumes = volumes.map(backup::with_newest_points).transpose()?;
    }
    volumes.take_if(|it| it.catalog.volumes.is_empty());
    volumes.with_context(|| format!("{} has no volumes: use another backup", file.display()))
}

fn told(manifest: &Manifest) -> String {
    let Manifest {
        cluster,
        taken,
        revision,
        keys,
        bytes,
        ..
    } = manifest;
    format!("{cluster} as of {taken}: {keys} keys at revision {revision}, {bytes} bytes")
}
