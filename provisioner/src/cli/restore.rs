//! `provisioner restore`.

use anyhow::Result;
use clap::Args;

use super::backup::BackupFile;
use super::exit_code;
use super::ordered::ORDERED;
use super::plan::DepartureArgs;
use super::terminal::approver;
use crate::model::plan::Approval;
use crate::operations::{self, Departures, RestoreOptions};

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
}

pub(super) fn run(args: &RestoreArgs) -> Result<u8> {
    let BackupFile {
        backup,
        identity,
        cluster,
    } = &args.from;
    let wanted = args.departures.wanted(cluster)?;
    let mut environment = cluster.spec.interruptible(true)?;
    environment.approve = approver(&wanted.spec, Approval::of_harmless_steps(), args.yes);
    let options = RestoreOptions {
        backup,
        identity,
        departures: Departures {
            // The broker may have replaced hosts since the backup.
            abandon_all: ORDERED.get().is_some(),
            ..args.departures.departures()
        },
        revoked: ORDERED.get().map(|it| &it.revoked),
        skip_verify: args.skip_verify,
    };
    exit_code(operations::restore(&wanted, &options, &environment))
}
