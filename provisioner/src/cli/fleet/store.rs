//! `provisioner fleet store`.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use broker::admin::client::{Client, ClientError};
use broker::hosts::pool::Pool;
use broker::state::{AdoptionRequest, Dump, PresentedOrder, Recovery, provided, secrets_serial};
use broker::storage::key::Key;
use clap::Subcommand;
use config::broker::{BrokerConfig, PlansFile};
use config::pool::PoolFile;
use daemon::files::Replacement;
use daemon::output;

use crate::cli::terminal::agreed;
use crate::cli::{FAILED, OK};
use crate::model::input::read_as;
use crate::service::orders;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Write all records to a file; the broker may be running
    Backup {
        /// File to write; an earlier backup of the store is replaced
        file: PathBuf,
    },
    /// Fill an empty store, embedded or etcd, from a backup; stop the brokers first
    Restore {
        /// File from `fleet store backup`
        file: PathBuf,
    },
    /// Move the embedded store's records to the etcd in `store`; stop the broker first
    Migrate,
    /// With `replication`, let this broker lead although it may lack the newest backups
    ///
    /// Use it when every broker that has all backups is lost. The others then copy this one's, and delete any newer ones.
    Promote,
    /// Continue with an old or empty store, or without lost backups; stop the brokers first
    ///
    /// Corrects the records by the provider's hosts and the backup files, cancels unfinished operations, and pauses the
    /// fleet. No host is released and no backup is deleted.
    Accept {
        /// Only show the corrections
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// After `accept`, confirm that no cluster or binding without a record is left
    ///
    /// Until then, the broker refuses to report an unknown ID as deleted.
    Resolve,
    /// Record the clusters whose sealed orders are on standard input or, without the pool, on the provider's hosts; stop the broker first
    #[command(hide = true)]
    Adopt {
        /// The time of the backup that the store was just restored from, in milliseconds since 1970
        #[arg(long)]
        backup_time: Option<u64>,
        /// Ask the provider only for this cluster
        #[arg(long)]
        cluster: Option<String>,
        /// The ID of an order that counts although only a retired key proves it
        #[arg(long)]
        trust: Vec<String>,
    },
    /// Print the highest serial of the platform's secrets that an order on the provider's hosts has
    #[command(hide = true)]
    SecretsSerial,
    /// Give an account's clusters to another account; stop the brokers first
    RenameAccount {
        /// Account that ordered the clusters
        old: String,
        /// Account in the configuration file
        new: String,
    },
}

pub(super) fn run(command: &Command, config: &Path) -> Result<u8> {
    let config = broker::service::read_config(config)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(execute(command, &config))
}

async fn execute(command: &Command, config: &BrokerConfig) -> Result<u8> {
    let client = Client::new(config.state.clone());
    let result = match command {
        Command::Backup { file } => {
            let dump = match client.back_up_store() {
                Err(ClientError::NotRunning(_)) => Recovery::back_up(config).await?,
                dump => dump?,
            };
            write(file, &dump).with_context(|| format!("cannot write {}", file.display()))?;
            format!(
                "Backed up the store to {}. Clusters: {}.\n",
                file.display(),
                dump.clusters()
            )
        }
        Command::Restore { file } => {
            let dump = read(file).with_context(|| file.display().to_string())?;
            open(config).await?.restore(&dump).await?;
            format!(
                "Restored the store. Clusters: {}.\nIf a broker has run since the backup, run `provisioner fleet store accept` next.\n",
                dump.clusters()
            )
        }
        Command::Migrate => match open(config).await?.migrate().await? {
            true => "Moved the records to etcd.\n".to_owned(),
            false => "There is no embedded store to move.\n".to_owned(),
        },
        Command::Promote => {
            client.promote()?;
            "This broker takes over. Check each cluster's backups with `provisioner fleet status CLUSTER`.\n".to_owned()
        }
        Command::Accept { dry_run, yes } => return accept(config, *dry_run, *yes).await,
        Command::Adopt {
            backup_time,
            cluster,
            trust,
        } => adopt(config, *backup_time, cluster.as_deref(), trust).await?,
        Command::SecretsSerial => {
            super::owner::become_owner(config)?;
            let (presented, unread) = orders::read(config, &provided::clusters(&config.provider)?)?;
            anyhow::ensure!(
                !presented.is_empty() || unread.is_empty(),
                "{}",
                unread.join("; ")
            );
            format!(
                "{}\n",
                secrets_serial(&Key::load(&config.backups.key)?, &presented)
            )
        }
        Command::Resolve => {
            client.resolve_store()?;
            "The broker reports unknown IDs as deleted.\n".to_owned()
        }
        Command::RenameAccount { old, new } => {
            let count = open(config).await?.rename_account(old, new).await?;
            format!("Renamed {old} to {new}. Clusters: {count}.\n")
        }
    };
    output::print(&result)?;
    Ok(OK)
}

async fn accept(config: &BrokerConfig, dry_run: bool, yes: bool) -> Result<u8> {
    let recovery = open(config).await?;
    let corrections = recovery.compare().await?;
    match corrections.notes.is_empty() {
        true => output::print("The records match the provider's hosts and the backup files.\n")?,
        false => output::print(&(corrections.notes.join("\n") + "\n"))?,
    }
    if dry_run {
        return Ok(OK);
    }
    if !yes && !agreed("This store becomes the current one, and the fleet is paused.")? {
        return Ok(FAILED);
    }
    recovery.accept(&corrections).await?;
    output::print(
        "Accepted the store and paused the fleet. Start the broker, and follow \"After accepting\" in docs/operator/standalone/broker.md.\n",
    )?;
    Ok(OK)
}

/// Returns the report as JSON.
async fn adopt(
    config: &BrokerConfig,
    backup_time: Option<u64>,
    cluster: Option<&str>,
    trusted: &[String],
) -> Result<String> {
    let mut presented: Vec<PresentedOrder> = serde_json::from_reader(std::io::stdin().lock())?;
    let recovery = open(config).await?;
    let pool = crate::cli::pool::file_of(&config.provider).transpose()?;
    let pool = pool
        .map(|file| read_as(&file, PoolFile::parse).map(Pool))
        .transpose()?;
    let mut failures = Vec::new();
    if pool.is_none() {
        let listed = cluster.map_or_else(
            || provided::clusters(&config.provider),
            |name| Ok(vec![name.to_owned()]),
        );
        let clusters = match listed {
            Ok(clusters) => clusters,
            Err(error) => {
                failures.push(format!(
                    "the provider does not list its clusters, so run `provisioner platform adopt CLUSTER` for each that was ordered since the backup ({error:#})"
                ));
                recovery.cluster_names().await?
            }
        };
        let (found, unread) = orders::read(config, &clusters)?;
        presented = found;
        failures.extend(unread);
    }
    let request = AdoptionRequest {
        presented: &presented,
        backup_time,
        trusted,
        key: &Key::load(&config.backups.key)?,
        plans: &read_as(&config.plans, PlansFile::parse)?,
        pool: pool.as_ref(),
    };
    let mut report = recovery.adopt(&request).await?;
    report.refused.extend(failures);
    Ok(serde_json::to_string(&report)?)
}

/// Root first becomes the broker's user, who must own the new files and whose SSH keys the provider may need.
async fn open(config: &BrokerConfig) -> Result<Recovery<'_>> {
    super::owner::become_owner(config)?;
    Recovery::open(config).await
}

fn read(file: &Path) -> Result<Dump> {
    Dump::parse(&fs::read(file)?)
}

fn write(file: &Path, dump: &Dump) -> Result<()> {
    if let Ok(existing) = file.metadata() {
        anyhow::ensure!(
            existing.is_file() && (existing.len() == 0 || read(file).is_ok()),
            "it exists, and is not a backup of a store: choose another path"
        );
    }
    let mut replacement = Replacement::begin(file, 0o600)?;
    replacement.write_all(&serde_json::to_vec_pretty(dump)?)?;
    Ok(replacement.finish()?)
}
