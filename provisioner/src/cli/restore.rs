//! `provisioner restore`.

use anyhow::Result;
use clap::Args;

use super::backup::{BackupFile, required_volumes};
use super::exit_code;
use super::plan::DepartureArgs;
use super::scope::Scope;
use super::terminal::approver;
use crate::model::plan::Approval;
use crate::operations::{self, Departures, RestoreOptions, RestoredVolumes};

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
    if !args.claim.is_empty() {
        let volumes = required_volumes(backup, identity, volume_directory)?;
        return exit_code(operations::restore_claims(
            &wanted,
            volumes,
            &args.claim,
            &environment,
        ));
    }
    let options = RestoreOptions {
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
    };
    exit_code(operations::restore(&wanted, &options, &environment))
}
