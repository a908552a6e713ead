//! `provisioner etcd`: maintenance of the cluster's etcd.

use anyhow::Result;
use clap::{Args, Subcommand};

use super::scope::Scope;
use super::terminal::approver;
use super::{ClusterArgs, exit_code};
use crate::model::plan::Approval;
use crate::operations;

#[derive(Debug, Args)]
pub(crate) struct EtcdArgs<F: Args = ClusterArgs> {
    #[command(subcommand)]
    pub(crate) command: EtcdCommand<F>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EtcdCommand<F: Args> {
    /// Shrink the database of each member in turn, and clear the NOSPACE alarm
    ///
    /// If the database is full or nearly full, old revisions are discarded first. Each member pauses while it is
    /// defragmented, and so does any API server on its host; the leader goes last.
    Defragment {
        #[command(flatten)]
        cluster: F,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) fn run(args: &EtcdArgs, scope: Scope<'_>) -> Result<u8> {
    let EtcdCommand::Defragment { cluster, yes } = &args.command;
    let wanted = cluster.wanted(scope)?;
    let mut environment = cluster.spec.environment(scope)?;
    environment.approve = approver(scope, &wanted.spec, Approval::of_harmless_steps(), *yes);
    exit_code(operations::defragment(&wanted, &environment))
}
