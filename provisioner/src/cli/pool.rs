//! `provisioner pool`: the built-in host provider, and the operator's commands for it.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use broker::hosts::pool::{HostStatus, Pool, PoolError, read_request};
use broker::hosts::provider::{NO_CAPACITY, OVER_QUOTA};
use clap::{Args, FromArgMatches as _, Subcommand};
use config::broker::Program;
use config::pool::{PoolFile, parse_host_key};
use daemon::{files, output, table};

use super::OK;
use crate::platform::cli::remote;
use crate::service::CloudInit;

#[derive(Debug, Args)]
pub(super) struct PoolArgs {
    /// Pool file; relative paths in it are resolved against its directory. Default: pool.yaml, here or else in /etc/gatehouse
    #[arg(long, short, global = true, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(subcommand)]
    command: PoolCommand,
}

#[derive(Debug, Subcommand)]
enum PoolCommand {
    /// Show each host's state, its cluster, and why it is quarantined
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run the reimage hook for a quarantined host, and free the host if it succeeds
    Reimage {
        /// The host's name in the pool
        host: String,
    },
    /// Free a host that you have reinstalled, or forget one that you have removed from the pool file
    ///
    /// Nothing is checked on the host. Its last tenant was root, and whatever that tenant left reaches the next one.
    MarkClean {
        /// The host's name in the pool
        host: String,
        /// The host's new public SSH key, as `TYPE BASE64`
        #[arg(long, value_name = "KEY", value_parser = host_key)]
        host_key: Option<String>,
    },
    /// Keep a host that is not leased from being leased, until it is reimaged or marked clean
    Quarantine {
        /// The host's name in the pool
        host: String,
        /// What `status` shows
        #[arg(long, default_value = "by the operator")]
        reason: String,
    },
    /// Write the leases to a new file, in the format of leases.json
    Backup {
        /// File to write
        output: PathBuf,
    },
    /// Move the leases from leases.json in `state` to the etcd in `store`
    Migrate,
    /// Provider protocol: lease a host; exits with 69 if none is available, or 122 at the tenant's limit
    Acquire,
    /// Provider protocol: list a cluster's hosts
    List,
    /// Provider protocol: resize a leased host
    Resize,
    /// Provider protocol: end a lease, and reimage or quarantine the host
    Release,
}

impl PoolArgs {
    /// A provider never falls back to `/etc/gatehouse`, which may hold another broker's pool.
    fn file(&self) -> &Path {
        let [here, system] = ["pool.yaml", "/etc/gatehouse/pool.yaml"].map(Path::new);
        match &self.file {
            Some(file) => file,
            None if self.is_operators() && !here.exists() && system.exists() => system,
            None => here,
        }
    }

    fn is_operators(&self) -> bool {
        use PoolCommand::{Acquire, List, Release, Resize};
        !matches!(self.command, Acquire | List | Resize | Release)
    }
}

pub(super) fn run(args: &PoolArgs) -> Result<u8> {
    if args.file.is_none() && args.is_operators() && !args.file().exists() && remote::has_platform()
    {
        return remote::forward_own_arguments();
    }
    if args.is_operators()
        && !matches!(
            args.command,
            PoolCommand::Status { .. } | PoolCommand::Backup { .. }
        )
    {
        super::audit::record_own_command();
    }
    // The broker resolves a relative `ssh.key` against another directory.
    let file = std::path::absolute(args.file()).context("resolve --file")?;
    let file = files::parse(&file, PoolFile::parse);
    let pool = Pool(file.map_err(|it| anyhow!("{}", it.report().trim_end()))?);
    match respond(&pool, &args.command) {
        Ok(response) => output::print(&response)?,
        Err(error) if matches!(error.downcast_ref(), Some(PoolError::NoCapacity(_))) => {
            output::fail("provisioner", &error.to_string());
            return Ok(NO_CAPACITY);
        }
        Err(error) if matches!(error.downcast_ref(), Some(PoolError::OverQuota(_))) => {
            output::fail("provisioner", &error.to_string());
            return Ok(OVER_QUOTA);
        }
        Err(error) => return Err(error),
    }
    Ok(OK)
}

/// The pool file of a provider command, if that is `provisioner pool`.
pub(super) fn file_of(provider: &Program) -> Option<Result<PathBuf, clap::Error>> {
    let command = PoolArgs::augment_args(clap::Command::new("pool"));
    let args = built_in_call(provider, command)?.and_then(|it| PoolArgs::from_arg_matches(&it));
    Some(args.map(|it| provider.directory.join(it.file())))
}

/// The arguments of a provider's `list`, if the provider is this subcommand of the provisioner.
pub(super) fn built_in_call(
    provider: &Program,
    subcommand: clap::Command,
) -> Option<Result<clap::ArgMatches, clap::Error>> {
    let (binary, arguments) = provider.command.split_first()?;
    if !binary.ends_with("provisioner") || arguments.first()? != subcommand.get_name() {
        return None;
    }
    let words = arguments.iter().map(String::as_str).chain(["list"]);
    Some(subcommand.try_get_matches_from(words))
}

fn respond(pool: &Pool, command: &PoolCommand) -> Result<String> {
    let cloud_init = || CloudInit::new(None, &pool.0.state);
    let response = match command {
        PoolCommand::Status { json: false } => return Ok(status_table(pool.status()?)),
        PoolCommand::Status { json: true } => serde_json::to_string_pretty(&pool.status()?)?,
        PoolCommand::Reimage { host } => {
            pool.reimage(host, &cloud_init())?;
            let blocked = pool
                .status()?
                .into_iter()
                .find(|it| it.host == *host)
                .and_then(|it| it.blocked);
            match blocked {
                Some(reason) => format!("{host} is reimaged, but is not leased yet: {reason}."),
                None => format!("{host} is reimaged and free."),
            }
        }
        PoolCommand::Quarantine { host, reason } => {
            pool.quarantine(host, reason)?;
            format!("{host} is quarantined.")
        }
        PoolCommand::Backup { output } => {
            anyhow::ensure!(
                !output.exists(),
                "{} exists: choose another name",
                output.display()
            );
            let leases = pool.export()?;
            let write = || {
                let mut file = files::Replacement::begin(output, 0o600)?;
                file.write_all(&leases).and_then(|()| file.finish())
            };
            write().with_context(|| format!("cannot write {}", output.display()))?;
            format!("Wrote {}.", output.display())
        }
        PoolCommand::Migrate => match pool.migrate()? {
            true => "Moved the leases to etcd.".to_owned(),
            false => "There is no file of leases to move.".to_owned(),
        },
        PoolCommand::MarkClean { host, host_key } => {
            pool.mark_clean(host, host_key.clone())?;
            match pool.status()?.into_iter().find(|it| it.host == *host) {
                Some(
                    HostStatus {
                        reason: Some(reason),
                        ..
                    }
                    | HostStatus {
                        blocked: Some(reason),
                        ..
                    },
                ) => format!("{host} is clean, but is not leased yet: {reason}."),
                Some(_) => format!("{host} is free."),
                None => format!("{host} is removed from the pool."),
            }
        }
        PoolCommand::Acquire => serde_json::to_string(&pool.acquire(&read_request(io::stdin())?)?)?,
        PoolCommand::List => serde_json::to_string(&pool.list(&read_request(io::stdin())?)?)?,
        PoolCommand::Resize => {
            pool.resize(&read_request(io::stdin())?)?;
            "{}".to_owned()
        }
        PoolCommand::Release => {
            pool.release(&read_request(io::stdin())?, &cloud_init())?;
            "{}".to_owned()
        }
    };
    Ok(response + "\n")
}

fn status_table(hosts: Vec<HostStatus>) -> String {
    let rows = hosts.into_iter().map(|it| {
        let state = if it.blocked.is_some() {
            "blocked"
        } else {
            it.state
        };
        [
            it.host,
            it.address.to_string(),
            it.size.map_or("unknown", |it| it.as_str()).to_owned(),
            state.to_owned(),
            it.cluster.unwrap_or_default(),
            it.reason.or(it.blocked).unwrap_or_default(),
        ]
    });
    let head = ["HOST", "ADDRESS", "SIZE", "STATE", "CLUSTER", "REASON"];
    table::table(head, rows)
}

fn host_key(text: &str) -> Result<String, &'static str> {
    parse_host_key(text).map_err(|_| "expected the content of /etc/ssh/ssh_host_ed25519_key.pub")
}
