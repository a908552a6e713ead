//! `provisioner fleet`: the operator's commands for a running broker.

mod text;

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use broker::admin::client::Client;
use broker::fleet::{FleetUpgrade, FleetUpgradeState};
use broker::record::Phase;
use clap::{Args, Subcommand};
use daemon::colour::Tone;
use daemon::output;
use serde::Serialize;

use super::terminal::agreed;
use super::{FAILED, OK};

const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct FleetArgs {
    /// The broker's configuration file
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        default_value = "/etc/gatehouse/broker.yaml"
    )]
    config: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the clusters
    List {
        /// List only this tenant's clusters
        #[arg(long)]
        tenant: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what needs attention in the fleet, or everything about one cluster
    ///
    /// Exits with 1 if a cluster is unhealthy, its operation or maintenance has failed, or the broker's store is unavailable.
    Status {
        /// Name or instance ID of a cluster
        cluster: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Upgrade all clusters to the last release in the plans file
    ///
    /// One cluster goes first. Each cluster waits until it is healthy and its maintenance window is open. The first failure
    /// stops the upgrade; run the command again to continue.
    Upgrade(UpgradeArgs),
    /// Restore a deleted cluster from its newest backup, on new hosts
    Undelete {
        /// Name or instance ID of the cluster
        cluster: String,
    },
    /// Delete a cluster whose final backup cannot be taken
    Delete {
        /// Name or instance ID of the cluster
        cluster: String,
        /// Take no final backup; changes since the last backup are lost
        #[arg(long, required = true)]
        skip_backup: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct UpgradeArgs {
    /// Clusters to upgrade at a time, after the first
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    parallel: u16,
    /// Leave out this cluster; may be repeated
    #[arg(long, value_name = "CLUSTER")]
    skip: Vec<String>,
    /// Start no further cluster's upgrade; those that have started continue
    #[arg(long, conflicts_with_all = ["parallel", "skip", "wait"])]
    cancel: bool,
    /// Show progress until the upgrade ends, and exit with 1 unless it is done; Ctrl-C does not cancel it
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(args: &FleetArgs) -> Result<u8> {
    let client = Client::new(broker::service::read_config(&args.config)?.state);
    match &args.command {
        Command::List { tenant, json } => list(&client, tenant.as_deref(), *json),
        Command::Status { cluster, json } => status(&client, cluster.as_deref(), *json),
        Command::Upgrade(args) => upgrade(&client, args),
        Command::Undelete { cluster } => {
            output::print(&text::undeleting(&client.undelete(cluster)?))?;
            Ok(OK)
        }
        Command::Delete { cluster, yes, .. } => delete(&client, cluster, *yes),
    }
}

fn list(client: &Client, tenant: Option<&str>, json: bool) -> Result<u8> {
    let mut fleet = client.fleet()?;
    let clusters = &mut fleet.clusters;
    clusters.retain(|it| tenant.is_none_or(|tenant| it.tenant == tenant));
    match json {
        true => print_json(&fleet.clusters)?,
        false => output::print(&text::list(&fleet))?,
    }
    Ok(code(check_store(fleet.store_connected)))
}

fn status(client: &Client, cluster: Option<&str>, json: bool) -> Result<u8> {
    let is_good = match cluster {
        Some(cluster) => {
            let details = client.cluster(cluster)?;
            let is_good =
                check_store(details.store_connected) && details.summary.problems.is_empty();
            print_status(&details, text::details, json, is_good)?
        }
        None => {
            let fleet = client.fleet()?;
            let is_good = check_store(fleet.store_connected) && fleet.totals.need_attention == 0;
            print_status(&fleet, text::fleet, json, is_good)?
        }
    };
    Ok(code(is_good))
}

/// Returns `is_good`.
fn print_status<T: Serialize>(
    report: &T,
    text: fn(&T) -> String,
    json: bool,
    is_good: bool,
) -> Result<bool> {
    match (json, is_good) {
        (true, _) => print_json(report)?,
        (false, true) => output::print_toned(&text(report), Tone::Good)?,
        (false, false) => output::print_toned(&text(report), Tone::Bad)?,
    }
    Ok(is_good)
}

fn upgrade(client: &Client, args: &UpgradeArgs) -> Result<u8> {
    let started = match args.cancel {
        true => client.cancel_upgrade()?,
        false => client.upgrade(args.parallel.into(), &args.skip)?,
    };
    output::print(&text::upgrade(&started))?;
    match args.wait {
        true => wait(client, &started),
        false => Ok(OK),
    }
}

fn wait(client: &Client, started: &FleetUpgrade) -> Result<u8> {
    let mut shown = text::progress(started);
    loop {
        thread::sleep(POLL);
        let fleet = client
            .fleet()
            .context("cannot follow the fleet upgrade, which is not cancelled")?;
        let upgrade = fleet.upgrade.filter(|it| it.id == started.id).context(
            "another fleet upgrade has replaced this one: see `provisioner fleet status`",
        )?;
        if upgrade.state != FleetUpgradeState::Running {
            output::print(&text::upgrade(&upgrade))?;
            return Ok(code(upgrade.state == FleetUpgradeState::Done));
        }
        let progress = text::progress(&upgrade);
        if progress != shown {
            output::print(&format!("{progress}\n"))?;
            shown = progress;
        }
    }
}

fn delete(client: &Client, cluster: &str, yes: bool) -> Result<u8> {
    let details = client.cluster(cluster)?;
    let name = &details.summary.name;
    if details.summary.phase == Phase::Deleted {
        output::print(&format!("{name} is already deleted.\n"))?;
        return Ok(OK);
    }
    if !yes && !agreed(&text::delete_warning(&details))? {
        return Ok(FAILED);
    }
    client.delete_without_backup(name)?;
    output::print(&format!(
        "Deleting {name} without a final backup. Follow it with `provisioner fleet status {name}`.\n"
    ))?;
    Ok(OK)
}

/// Returns `is_connected`.
fn check_store(is_connected: bool) -> bool {
    if !is_connected {
        output::complain(
            "warning: the broker's store is unavailable, so this report may be incomplete or out of date: see the broker's log\n",
        );
    }
    is_connected
}

fn print_json(report: &impl Serialize) -> Result<()> {
    Ok(output::print(
        &(serde_json::to_string_pretty(report)? + "\n"),
    )?)
}

fn code(is_good: bool) -> u8 {
    if is_good { OK } else { FAILED }
}
