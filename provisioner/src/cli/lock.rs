//! `provisioner lock`: who is changing hosts.

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use daemon::output;

use super::{FAILED, OK, SpecArgs};
use crate::facts::Query;
use crate::site::Site;

#[derive(Debug, Args)]
pub(super) struct LockArgs {
    #[command(subcommand)]
    command: LockCommand,
}

#[derive(Debug, Subcommand)]
enum LockCommand {
    /// Show each lock's holder, age and last heartbeat
    ///
    /// Exits with 1 if a host is locked.
    Show(SpecArgs),
    /// Release the locks by force
    ///
    /// Use this to stop a holder that is still active. It is not needed for one that has died: its locks can be
    /// taken over after 30 s.
    Break(SpecArgs),
}

pub(super) fn run(args: &LockArgs) -> Result<u8> {
    let (LockCommand::Show(cluster) | LockCommand::Break(cluster)) = &args.command;
    let spec = cluster.read()?.0;
    let environment = cluster.environment()?;
    let mut site = Site::connect(&spec, None, &environment)?;
    let mut hosts: Vec<String> = spec.hosts().map(|(_, host)| host.name.clone()).collect();
    hosts.sort();
    let facts = site.on_all(&hosts, |host| {
        site.facts(host, Query::default()).context(host.to_owned())
    });
    let facts = facts.into_iter().collect::<Result<Vec<_>>>()?;
    let mut held = false;
    for (host, facts) in hosts.iter().zip(facts) {
        let Some(lock) = facts.lock else { continue };
        held = true;
        let state = if lock.expired { ", expired" } else { "" };
        output::print(&format!(
            "{host:16} {}: {} for {} s, last heartbeat {} s ago{state}\n",
            lock.holder, lock.command, lock.age_seconds, lock.silent_seconds
        ))?;
    }
    if !held {
        output::print("No host is locked.\n")?;
        return Ok(OK);
    }
    if matches!(args.command, LockCommand::Show(_)) {
        return Ok(FAILED);
    }
    // Given back when the connections end, which is now.
    site.lock("lock break", true)?;
    output::print("The locks are released.\n")?;
    Ok(OK)
}
