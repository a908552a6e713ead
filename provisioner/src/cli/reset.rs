//! `provisioner reset` and `destroy`: hosts become what they were before.

use anyhow::{Result, bail};
use clap::Args;
use config::cluster::ClusterSpec;

use super::scope::Scope;
use super::terminal::agreed;
use super::{FAILED, OK, SpecArgs};
use crate::operations::{self, DestroyOptions, Destroyed, Environment};
use crate::planning::survey::read_spec;

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    /// Name of the host in the cluster file
    host: String,
    #[command(flatten)]
    cluster: SpecArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DestroyArgs<F: Args = SpecArgs> {
    #[command(flatten)]
    cluster: F,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Skip unreachable hosts; files and data stay on them
    #[arg(long)]
    skip_unreachable: bool,
}

/// One host, whatever state it is in.
pub(super) fn reset(args: &ResetArgs, scope: Scope<'_>) -> Result<u8> {
    let spec = read_spec(&args.cluster.file)?;
    if spec.hosts().all(|(_, host)| host.name != args.host) {
        bail!(
            "{} has no host named {}",
            args.cluster.file.display(),
            args.host
        );
    }
    let question = format!(
        "This removes the cluster from {}, including its pod data and its etcd data.",
        args.host
    );
    if !args.yes && !agreed(&question)? {
        return Ok(FAILED);
    }
    let environment = args.cluster.interruptible(scope, true)?;
    Ok(code(&operations::reset(&spec, &args.host, &environment)?))
}

/// All hosts. No API server and no etcd has to answer for it.
pub(super) fn destroy(args: &DestroyArgs, scope: Scope<'_>) -> Result<u8> {
    let spec = read_spec(&args.cluster.file)?;
    destroy_hosts(args, &spec, &format!("the cluster {}", spec.name), || {
        args.cluster.interruptible(scope, true)
    })
}

/// `environment` takes over Ctrl-C, so it is made after the confirmation.
pub(crate) fn destroy_hosts<'a>(
    args: &DestroyArgs<impl Args>,
    spec: &ClusterSpec,
    what: &str,
    environment: impl FnOnce() -> Result<Environment<'a>>,
) -> Result<u8> {
    let question = format!(
        "This destroys {what} and all its data on {} hosts.",
        spec.hosts().count()
    );
    if !args.yes && !agreed(&question)? {
        return Ok(FAILED);
    }
    let options = DestroyOptions {
        skip_unreachable: args.skip_unreachable,
        skip_locked_workers: false,
    };
    Ok(code(&operations::destroy(spec, options, &environment()?)?))
}

fn code(destroyed: &Destroyed) -> u8 {
    if destroyed.failed.is_empty() {
        OK
    } else {
        FAILED
    }
}
