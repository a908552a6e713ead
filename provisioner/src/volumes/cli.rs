//! `provisioner volume`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use daemon::output;
use daemon::timestamp::unix_seconds;
use indicatif::HumanBytes;
use tenant_api::parse_point_name;

use crate::backup::destination;
use crate::cli::scope::Scope;
use crate::cli::terminal::approver;
use crate::cli::{ClusterArgs, FAILED, OK, SpecArgs, exit_code};
use crate::model::plan::Approval;
use crate::operations::backup::{self, Retention, VolumeBackup, VolumeOptions};
use crate::operations::{self, VolumeTarget};
use crate::volumes::backup::{cluster_points, names, points};

const EXAMPLES: &str = "\
Examples:
  provisioner volume move shop/data-db-0 --to worker-2
  provisioner volume backup --directory backups
  provisioner volume restore-points --directory backups
  provisioner restore FILE --identity backup.key --claim shop/data-db-0 --at 2026-12-24T10:15 --as data-copy";

/// `provisioner volume`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// Move a claim's volume, and the others that its pods use, to another worker
    ///
    /// Volumes, except static ones, are copied while their pods run. An interrupted move resumes when it is run again.
    Move {
        #[command(flatten)]
        claim: ClaimArgs,
        /// Target worker; default: the one that suits it best
        #[arg(long, value_name = "WORKER")]
        to: Option<String>,
    },
    /// Convert a static volume, or one in a Btrfs container, to a plain image, with the others that its pods use
    ///
    /// The pods restart. For a static volume, they are down while the data is copied.
    Convert(ClaimArgs),
    /// Add a restore point of the cluster's objects, and of the volumes that have snapshots, to a backup directory
    ///
    /// The directory must also get backups from `backup create --directory`, which hold the password.
    Backup {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Backup directory
        #[arg(long, value_name = "DIR")]
        directory: PathBuf,
        /// Keep the restore point under this name until it is deleted. It then includes the volumes without snapshots
        #[arg(long, value_parser = parse_point_name, conflicts_with = "here")]
        name: Option<String>,
        /// Read the password from the directory's newest backup with this private key, so that no master has to respond
        #[arg(long, short, value_name = "FILE", conflicts_with = "here")]
        identity: Option<PathBuf>,
        /// Run locally on this master; does nothing unless it is the etcd leader
        #[arg(long, value_name = "HOST", hide = true)]
        here: Option<String>,
    },
    /// Delete a named restore point
    DeletePoint {
        /// Name of the restore point
        #[arg(value_parser = parse_point_name)]
        name: String,
        #[command(flatten)]
        cluster: SpecArgs,
        /// Backup directory
        #[arg(long, value_name = "DIR")]
        directory: PathBuf,
    },
    /// List the restore points in a backup directory
    RestorePoints {
        #[command(flatten)]
        cluster: SpecArgs,
        /// Backup directory
        #[arg(long, value_name = "DIR")]
        directory: PathBuf,
        /// Print JSON: {"restore_points": [...], "cluster_points": [...]}
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
struct ClaimArgs {
    /// The claim
    #[arg(value_name = "NAMESPACE/NAME")]
    claim: String,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(crate) fn run(args: &VolumeArgs, scope: Scope<'_>) -> Result<u8> {
    match &args.command {
        VolumeCommand::Move { claim, to } => move_to(
            claim,
            to.as_deref()
                .map_or(VolumeTarget::Elsewhere, VolumeTarget::Worker),
            scope,
        ),
        VolumeCommand::Convert(claim) => move_to(claim, VolumeTarget::Converted, scope),
        VolumeCommand::Backup {
            cluster,
            directory,
            name,
            identity,
            here,
        } => back_up(
            cluster,
            directory,
            name.as_deref(),
            identity.as_deref(),
            here.as_deref(),
            scope,
        ),
        VolumeCommand::DeletePoint {
            name,
            cluster,
            directory,
        } => names::delete(&existing(directory, &cluster.read(scope)?.0.name)?, name).map(|()| OK),
        VolumeCommand::RestorePoints {
            cluster,
            directory,
            json,
        } => list(&existing(directory, &cluster.read(scope)?.0.name)?, *json),
    }
}

fn move_to(args: &ClaimArgs, target: VolumeTarget<'_>, scope: Scope<'_>) -> Result<u8> {
    let wanted = args.cluster.wanted(scope)?;
    let mut environment = args.cluster.spec.interruptible(scope, true)?;
    environment.approve = approver(scope, &wanted.spec, Approval::of_harmless_steps(), args.yes);
    exit_code(operations::move_volume(
        &wanted,
        &args.claim,
        target,
        &environment,
    ))
}

fn back_up(
    args: &ClusterArgs,
    directory: &Path,
    name: Option<&str>,
    identity: Option<&Path>,
    here: Option<&str>,
    scope: Scope<'_>,
) -> Result<u8> {
    let spec = args.spec.read(scope)?.0;
    let previous = identity
        .map(|it| newest_backup(directory, &spec.name, it))
        .transpose()?;
    let directory = match here {
        Some(_) => VolumeBackup::directory_in(directory, &spec.name),
        None => existing(directory, &spec.name)?,
    };
    let environment = SpecArgs {
        is_here: here.is_some(),
        ..args.spec.clone()
    }
    .interruptible(scope, false)?;
    let requested = unix_seconds(SystemTime::now());
    if let Some(name) = name {
        names::is_missing(&directory, name, u64::MAX)?;
    }
    let options = VolumeOptions {
        directory: Some((directory.clone(), Retention::Point)),
        bundle: args.bundle.clone(),
        is_only_snapshots: name.is_none(),
        previous,
        ..VolumeOptions::default()
    };
    let outcome = match here {
        None => backup::create_point(&spec, options, &environment)?,
        Some(host) => {
            backup::create_point_on_leader(spec, host, options, &environment)?.unwrap_or_default()
        }
    };
    for skipped in outcome.volumes.iter().filter(|it| it.result.is_none()) {
        let claim = &skipped.claim;
        output::complain(&format!(
            "warning: {claim} is left out, because a volume of its pods has no snapshots: see `volume convert`\n"
        ));
    }
    let failures = outcome.failures();
    for failure in &failures {
        output::complain(&format!("error: {failure}\n"));
    }
    if let Some(name) = name {
        names::add(&directory, name, requested, unix_seconds(SystemTime::now()))?;
    }
    Ok(if failures.is_empty() { OK } else { FAILED })
}

/// The volumes of the cluster's newest backup in a directory.
fn newest_backup(directory: &Path, cluster: &str, identity: &Path) -> Result<VolumeBackup> {
    let mut files =
        destination::list(directory, cluster).with_context(|| directory.display().to_string())?;
    let volumes = files
        .pop()
        .map(|it| backup::volumes_of(&it, identity, None))
        .transpose()?;
    volumes.flatten().with_context(|| {
        format!(
            "{} has no backup of {cluster} with volumes: run `backup create --directory` first",
            directory.display()
        )
    })
}

/// The volume data in a backup directory.
fn existing(directory: &Path, cluster: &str) -> Result<PathBuf> {
    let volumes = VolumeBackup::directory_in(directory, cluster);
    ensure!(
        volumes.is_dir(),
        "{} has no backup of {cluster} with volumes: run `backup create --directory` first",
        directory.display()
    );
    Ok(volumes)
}

fn list(directory: &Path, is_json: bool) -> Result<u8> {
    let points = points::list(directory)?;
    let whole = Vec::from_iter(
        cluster_points::list(directory)?
            .into_iter()
            .map(|it| it.details),
    );
    let text = match is_json {
        true => format!(
            "{:#}\n",
            serde_json::json!({"restore_points": points, "cluster_points": whole})
        ),
        false => {
            let whole = whole.into_iter().map(|it| ("(cluster)".to_owned(), it));
            let claims = points.into_iter().map(|it| (it.claim, it.details));
            let rows = whole.chain(claims).map(|(claim, details)| {
                [
                    claim,
                    details.time.clone(),
                    HumanBytes(details.bytes).to_string(),
                    details.note(),
                ]
            });
            daemon::table::table(["CLAIM", "TIME", "DATA", "NOTE"], rows)
        }
    };
    output::print(&text)?;
    Ok(OK)
}
