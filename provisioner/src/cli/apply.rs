//! `provisioner apply`: makes hosts what the file says.

use anyhow::Result;
use clap::Args;

use super::plan::{DepartureArgs, RescueArgs};
use super::scope::Scope;
use super::terminal::approver;
use super::{ClusterArgs, exit_code};
use crate::model::plan::Approval;
use crate::operations::{self, ApplyOptions};

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Take over the hosts' locks even if their holder is still active
    #[arg(long)]
    force_lock: bool,
    #[command(flatten)]
    departures: DepartureArgs,
    #[command(flatten)]
    rescue: RescueArgs,
    /// Switch to another ingress controller even if its responses differ from the current one's
    #[arg(long = "accept-response-changes")]
    accept_answers: bool,
}

pub(super) fn run(args: &ApplyArgs, scope: Scope<'_>) -> Result<u8> {
    let wanted = args.departures.wanted(&args.cluster, scope)?;
    let mut environment = args.cluster.spec.interruptible(scope, true)?;
    environment.approve = approver(scope, &wanted.spec, Approval::default(), args.yes);
    let options = ApplyOptions {
        departures: args.rescue.add_to(args.departures.departures(scope))?,
        force_lock: args.force_lock,
        accept_response_changes: args.accept_answers,
        ..ApplyOptions::default()
    };
    exit_code(operations::apply(&wanted, &options, &environment))
}
