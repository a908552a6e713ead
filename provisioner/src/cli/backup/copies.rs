//! `provisioner backup fetch` and `send-copy`: the second copy of the scheduled backups.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use daemon::output;
use daemon::timestamp::{from_unix_seconds, rfc3339_seconds};

use crate::backup::copy::{self, fetch};
use crate::cli::scope::Scope;
use crate::cli::{OK, SpecArgs};
use crate::model::render::admin;
use crate::model::render::backup::{COPY_STAMP, FOLDER, RECIPIENTS};
use crate::model::{recipients, untrusted};

#[derive(Debug, Args)]
pub(super) struct FetchArgs {
    #[command(flatten)]
    cluster: SpecArgs,
    /// File with a private key that decrypts the backups
    #[arg(long, short, value_name = "FILE")]
    identity: PathBuf,
    /// Directory to create
    #[arg(long, short, value_name = "DIR")]
    output: PathBuf,
    /// The copy to fetch, of those that this command lists; default: the newest one with a backup file
    #[arg(long, value_name = "ID")]
    copy: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct SendArgs {
    /// The cluster's name
    cluster: String,
    /// Where the host that stores the copy listens
    to: SocketAddr,
}

pub(super) fn send(args: &SendArgs) -> Result<u8> {
    let recipients = recipients::parse(&recipients::read(RECIPIENTS.as_ref())?, RECIPIENTS)?;
    let connect = || agent::admin_tls::connect(args.to, admin::STEM);
    copy::send(FOLDER.as_ref(), &args.cluster, &recipients, connect)
        .with_context(|| format!("cannot copy the backups to {}", args.to))?;
    fs::write(COPY_STAMP, format!("{}\n", args.to)).context(COPY_STAMP)?;
    Ok(OK)
}

pub(super) fn fetch(args: &FetchArgs, scope: Scope<'_>) -> Result<u8> {
    let FetchArgs {
        identity, output, ..
    } = args;
    ensure!(
        output.symlink_metadata().is_err(),
        "{} exists: choose another directory",
        output.display()
    );
    let spec = args.cluster.read(scope)?.0;
    let environment = args.cluster.interruptible(scope, false)?;
    let mut copies = Vec::new();
    for (_, host) in spec.hosts() {
        let results = fetch::find(host, &spec.name, identity, &environment)
            .unwrap_or_else(|error| vec![Err(error)]);
        environment.cancel.check()?;
        for result in results {
            match result {
                Ok(copy) => {
                    let time = rfc3339_seconds(from_unix_seconds(copy.modified.unsigned_abs()));
                    output::print(&format!(
                        "{} has the copy {}, with data as of {time}\n",
                        host.name, copy.id
                    ))?;
                    copies.push((host, copy));
                }
                Err(error) => output::warn(&[format!(
                    "{}: {}",
                    host.name,
                    untrusted::line(&format!("{error:#}"))
                )]),
            }
        }
    }
    copies.retain(|(_, copy)| args.copy.as_ref().is_none_or(|id| *id == copy.id));
    let newest = copies
        .into_iter()
        .max_by_key(|(_, copy)| (copy.backup.is_some(), copy.modified));
    let (host, copy) = newest.with_context(|| {
        format!(
            "no reachable host has such a copy of the backups of {}: list the host that had it in the cluster file, and check --identity",
            spec.name
        )
    })?;
    let copy = fetch::fetch(host, &copy.id, &spec.name, identity, output, &environment)
        .with_context(|| format!("cannot fetch the copy {} from {}", copy.id, host.name))?;
    output::print(&match copy.backup {
        Some(file) => format!(
            "Fetched the copy {}. Its newest backup is {}\n",
            copy.id,
            output.join(file).display()
        ),
        None => format!(
            "Fetched the copy {}. It has only volumes: put your backup file into {}\n",
            copy.id,
            output.display()
        ),
    })?;
    Ok(OK)
}
