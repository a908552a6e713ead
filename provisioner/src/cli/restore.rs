//! `provisioner restore`.

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use tenant_api::{PointSelector, parse_point_name, parse_point_time};

use super::backup::{BackupFile, required_volumes};
use super::exit_code;
use super::plan::DepartureArgs;
use super::scope::Scope;
use super::terminal::approver;
use crate::model::plan::Approval;
use crate::operations::{
    self, ClaimRestore, ClaimRestoreOptions, Departures, PointFile, RestoreOptions, RestorePolicy,
    RestoredVolumes,
};
use crate::volumes::phases::transfer::replace::UndoPolicy;

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    #[command(flatten)]
    from: BackupFile,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    departures: DepartureArgs,
    /// Do not run `backup verify` on this machine first
    #[arg(long)]
    skip_verify: bool,
    /// Which volumes get the backup's data
    #[arg(long, value_enum, default_value_t, value_name = "WHICH")]
    volumes: RestoredVolumes,
    /// Restore only this claim's volume, and nothing else. May be repeated
    #[arg(long, value_name = "NAMESPACE/NAME", conflicts_with_all = ["volumes", "abandon", "previous", "accept_data_loss"])]
    claim: Vec<String>,
    /// Restore the claim as a new one with this name, and leave the original as it is. Give it once for each --claim
    #[arg(long = "as", value_name = "NAME", requires = "claim")]
    new_name: Vec<String>,
    /// Use the newest restore point at or before this time in UTC, such as 2026-12-24T10:15
    #[arg(long, value_name = "TIME", value_parser = parse_point_time)]
    at: Option<String>,
    /// Use the newest restore points, not the data as of the backup. Without --claim, that includes the cluster's objects
    #[arg(long, conflicts_with = "at")]
    newest_volumes: bool,
    /// Use the restore point with this name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["at", "newest_volumes"], value_parser = parse_point_name)]
    point: Option<String>,
    /// Replace a claim's data without that of the claims that were captured with it
    #[arg(long, requires = "claim", conflicts_with = "new_name")]
    partial: bool,
    /// Take no undo point, and delete the volumes' data that is replaced
    #[arg(long, conflicts_with = "new_name")]
    without_undo: bool,
}

pub(super) fn run(args: &RestoreArgs, scope: Scope<'_>) -> Result<u8> {
    let BackupFile {
        backup,
        identity,
        cluster,
        volume_directory,
    } = &args.from;
    let wanted = args.departures.wanted(cluster, scope)?;
    let mut environment = cluster.spec.interruptible(scope, true)?;
    environment.approve = approver(scope, &wanted.spec, Approval::of_harmless_steps(), args.yes);
    let volume_directory = volume_directory.as_deref();
    let undo = UndoPolicy {
        is_waived: args.without_undo,
        shared_quota: None,
    };
    let named = args.point.clone().map(PointSelector::Named);
    let point = named.or(args.at.clone().map(PointSelector::At));
    if !args.claim.is_empty() {
        let (claims, names) = (&args.claim, &args.new_name);
        ensure!(
            names.is_empty() || names.len() == claims.len(),
            "--as is given {} times for {} claims: give it once for each",
            names.len(),
            claims.len()
        );
        let restore = |(index, claim): (usize, &String)| ClaimRestore {
            claim: claim.clone(),
            new_name: names.get(index).cloned(),
        };
        let claims = Vec::from_iter(claims.iter().enumerate().map(restore));
        let volumes = match point {
            // The file only has to provide the password.
            Some(_) => operations::backup::volumes_of(backup, identity, volume_directory)?
                .with_context(|| {
                    format!("{} has no volumes: use another backup", backup.display())
                })?,
            None => required_volumes(backup, identity, volume_directory, args.newest_volumes)?,
        };
        let options = ClaimRestoreOptions {
            point,
            is_partial: args.partial,
            undo,
            requested: None,
        };
        return exit_code(operations::restore_claims_with(
            &wanted,
            &volumes,
            &claims,
            &options,
            &environment,
        ));
    }
    let mut options = RestoreOptions {
        backup,
        identity,
        departures: Departures {
            // The broker may have replaced hosts since the backup.
            abandon_all: scope.ordered().is_some(),
            ..args.departures.departures(scope)
        },
        revoked: scope.ordered().map(|it| &it.revoked),
        skip_verify: args.skip_verify,
        volumes: args.volumes,
        volume_directory,
        uses_newest_points: args.newest_volumes,
    };
    options.uses_newest_points |= point.is_none() && operations::abandons_quorum(&options)?;
    let policy = RestorePolicy {
        undo,
        replaces_masters: false,
    };
    let restore = |options: &RestoreOptions<'_>| {
        operations::restore_with(&wanted, options, policy, &environment)
    };
    exit_code(match point {
        Some(selector) => PointFile::chosen(&wanted, &options, &selector, &environment)
            .and_then(|file| restore(&file.options(&options))),
        None => restore(&options),
    })
}
