//! `provisioner etcd`: maintenance of the cluster's etcd.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};

use super::terminal::{DEFRAGMENT, agreed};
use super::{ClusterArgs, FAILED, OK};
use crate::phases::etcd::defragment::Defragmentation;
use crate::site::Site;

#[derive(Debug, Args)]
pub(super) struct EtcdArgs {
    #[command(subcommand)]
    command: EtcdCommand,
}

#[derive(Debug, Subcommand)]
enum EtcdCommand {
    /// Shrink the database of each member in turn, and clear the NOSPACE alarm
    ///
    /// If the database is full or nearly full, old revisions are discarded first. Each member pauses while it is
    /// defragmented, and so does the API server on its host; the leader goes last.
    Defragment {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

pub(super) fn run(args: &EtcdArgs) -> Result<u8> {
    let EtcdCommand::Defragment { cluster, yes } = &args.command;
    let wanted = cluster.wanted()?;
    let environment = cluster.spec.environment()?;
    let mut site = Site::reach_masters(&wanted.spec, &environment)?;
    site.lock("etcd defragment", false)?;
    let found = wanted.look(&site)?;
    let defragmentation = Defragmentation::plan(&wanted.view(&found))?;
    if !yes && !agreed(DEFRAGMENT)? {
        return Ok(FAILED);
    }
    let full = defragmentation.run(&site, |line| environment.notice(line))?;
    ensure!(
        full.is_empty(),
        "etcd's database on {} still exceeds its quota: delete objects from the cluster or raise the quota, then run this \
         command again",
        full.join(", ")
    );
    Ok(OK)
}
