//! `provisioner lock`: who is changing hosts.

use anyhow::Result;
use clap::{Args, Subcommand};
use config::cluster::ClusterSpec;
use daemon::output;

use super::scope::Scope;
use super::{FAILED, OK, SpecArgs};
use crate::operations::{self, Environment};

#[derive(Debug, Args)]
pub(crate) struct LockArgs<F: Args = SpecArgs> {
    #[command(subcommand)]
    command: LockCommand<F>,
}

#[derive(Debug, Subcommand)]
enum LockCommand<F: Args> {
    /// Show each lock's holder, age and last heartbeat
    ///
    /// Exits with 1 if a host is locked.
    Show(F),
    /// Release the locks by force
    ///
    /// Use this to stop a holder that is still active. It is not needed for one that has died: its locks can be
    /// taken over after 30 s.
    Break(F),
}

pub(super) fn run(args: &LockArgs, scope: Scope<'_>) -> Result<u8> {
    let (LockCommand::Show(cluster) | LockCommand::Break(cluster)) = &args.command;
    run_on(args, &cluster.read(scope)?.0, &cluster.environment(scope)?)
}

pub(crate) fn run_on(
    args: &LockArgs<impl Args>,
    spec: &ClusterSpec,
    environment: &Environment<'_>,
) -> Result<u8> {
    let held = match args.command {
        LockCommand::Show(_) => operations::locks(spec, environment)?,
        LockCommand::Break(_) => operations::break_locks(spec, environment)?,
    };
    for (host, lock) in &held {
        let state = if lock.expired { ", expired" } else { "" };
        output::print(&format!(
            "{host:16} {}: {} for {} s, last heartbeat {} s ago{state}\n",
            lock.holder, lock.command, lock.age_seconds, lock.silent_seconds
        ))?;
    }
    if held.is_empty() {
        output::print("No host is locked.\n")?;
        return Ok(OK);
    }
    if matches!(args.command, LockCommand::Show(_)) {
        return Ok(FAILED);
    }
    output::print("The locks are released.\n")?;
    Ok(OK)
}
