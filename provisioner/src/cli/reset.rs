//! `provisioner reset` and `destroy`: hosts become what they were before.

use anyhow::{Result, bail};
use clap::Args;

use super::terminal::agreed;
use super::{FAILED, OK, SpecArgs};
use crate::execute::Site;
use crate::phases::registry;
use crate::protocol::{Answer, Request};
use crate::survey::read_spec;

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
pub(super) struct DestroyArgs {
    #[command(flatten)]
    cluster: SpecArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Skip unreachable hosts; the cluster's files and data stay on them
    #[arg(long)]
    skip_unreachable: bool,
}

/// One host, whatever state it is in.
pub(super) fn reset(args: &ResetArgs) -> Result<u8> {
    let mut spec = read_spec(&args.cluster.file)?;
    spec.masters.retain(|host| host.name == args.host);
    spec.workers.retain(|host| host.name == args.host);
    if spec.hosts().next().is_none() {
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
    let environment = args.cluster.interruptible(true)?;
    let mut site = Site::connect(&spec, None, &environment)?;
    site.lock("reset", false)?;
    clear(&site, std::slice::from_ref(&args.host))
}

/// All hosts. No API server and no etcd has to answer for it.
pub(super) fn destroy(args: &DestroyArgs) -> Result<u8> {
    let spec = read_spec(&args.cluster.file)?;
    let question = format!(
        "This destroys the cluster {} and all its data on {} hosts.",
        spec.name,
        spec.hosts().count()
    );
    if !args.yes && !agreed(&question)? {
        return Ok(FAILED);
    }
    let environment = args.cluster.interruptible(true)?;
    let (mut site, unreachable) = Site::reach(&spec, None, &environment)?;
    for (host, reason) in &unreachable {
        environment.notice(&format!("{host}: {reason}"));
    }
    if !unreachable.is_empty() && !args.skip_unreachable {
        bail!(
            "some hosts are unreachable, so nothing was changed: use --skip-unreachable to \
             destroy the cluster on the others"
        );
    }
    site.lock("destroy", false)?;
    let hosts: Vec<String> = spec
        .hosts()
        .map(|(_, host)| host.name.clone())
        .filter(|name| !unreachable.contains_key(name))
        .collect();
    let code = clear(&site, &hosts)?;
    if let Some(edge) = &site.edge {
        registry::forget_everything(edge, &spec.name)?;
        environment.notice("Removed the cluster's names and tokens from the route registry.");
    }
    Ok(code)
}

fn clear(site: &Site<'_>, hosts: &[String]) -> Result<u8> {
    site.environment.cancel.check()?;
    let ends = site.on_all(hosts, |host| site.call(host, Request::Reset));
    let mut code = OK;
    for (host, end) in hosts.iter().zip(ends) {
        match end {
            Ok(Answer::Removed(removed)) => {
                let count = removed.len();
                site.environment
                    .notice(&format!("  {host:16} reset: {count} items removed"));
            }
            Ok(_) => site
                .environment
                .notice(&format!("  {host:16} nothing to remove")),
            Err(error) => {
                code = FAILED;
                site.environment
                    .notice(&format!("  {host:16} FAILED: {error:#}"));
            }
        }
    }
    Ok(code)
}
