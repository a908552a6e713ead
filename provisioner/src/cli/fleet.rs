//! `provisioner fleet`: the operator's commands for a running broker.

mod owner;
mod rollout;
mod run;
mod runs;
mod store;
pub(crate) mod text;
mod unbind;

use std::path::{Path, PathBuf};

use anyhow::Result;
use broker::admin::client::Client;
use broker::decisions::commands::Command as Change;
use broker::model::record::{Phase, Subject};
use clap::{Args, Subcommand};
use daemon::colour::Tone;
use daemon::output;
use serde::Serialize;

use self::rollout::RolloutArgs;
use super::terminal::agreed;
use super::{FAILED, OK};
use crate::platform::cli::remote;

const DEFAULT_CONFIG: &str = "/etc/gatehouse/broker.yaml";

#[derive(Debug, Args)]
pub(super) struct FleetArgs {
    /// The broker's configuration file
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        default_value = DEFAULT_CONFIG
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
        /// List only the clusters with this component: containerd=2.3, 'runc<1.4.5' or linkerd
        #[arg(long, value_name = "COMPONENT=VERSION")]
        runs: Option<runs::Runs>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what needs attention in the fleet, or everything about one cluster
    ///
    /// Exits with 1 if a cluster is unhealthy, its operation or maintenance has failed, or the broker itself has a problem.
    /// A tenant's own mistakes are listed, but do not count.
    Status {
        /// Name or instance ID of a cluster
        cluster: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Upgrade all clusters to the last release in the plans file
    ///
    /// One cluster goes first. Each cluster waits until it is healthy and its maintenance window is open. A cluster that its
    /// tenant blocks is skipped. Any other failure stops the upgrade; run the command again to continue.
    Upgrade(RolloutArgs),
    /// Preview, repeat or cancel the rollout of the shared settings in the plans file
    ///
    /// The broker starts this rollout by itself when it starts with new settings or a new binary. One cluster goes first. If it
    /// fails its health check, it is rolled back and the rollout stops.
    Reconfigure(RolloutArgs),
    /// Patch and reboot the hosts of all clusters
    ///
    /// Runs `provisioner maintain` on each cluster while its maintenance window is open, with the same order and checks as
    /// `upgrade`.
    Maintain(RolloutArgs),
    /// Stop repairs, replacements, rollouts, host releases and the deletion of backups
    ///
    /// Health checks, backups and tenants' orders continue. Certificates are not renewed.
    Pause {
        /// Name or instance ID of a cluster [default: the whole fleet]
        cluster: Option<String>,
        /// Let the rollout of shared settings run, until the next `pause` or `resume`
        #[arg(long, conflicts_with = "cluster")]
        allow_reconfigure: bool,
    },
    /// End a pause, or close the circuit breaker
    ///
    /// If the fleet is not paused, this closes the circuit breaker. For one cluster, it also resets the daily limit on
    /// replacements and retries failed maintenance at once.
    Resume {
        /// Name or instance ID of a cluster [default: the whole fleet]
        cluster: Option<String>,
    },
    /// Replace a worker or a master with a new host
    Replace(ReplaceArgs),
    /// Run a provisioner command, such as verify, kubeconfig or restore, on an ordered cluster
    ///
    /// The command gets the cluster's file and the broker's SSH settings, router CA and backup key. Root runs it as the
    /// broker's user.
    Run(run::RunArgs),
    /// Revoke service bindings, and wait until their kubeconfigs are rejected
    Unbind(unbind::UnbindArgs),
    /// Restore a deleted cluster from a backup, on new hosts
    Undelete {
        /// Name or instance ID of the cluster
        cluster: String,
        /// File, date or time of the backup, as `fleet status CLUSTER` lists it [default: the newest]
        #[arg(long)]
        backup: Option<String>,
    },
    /// Delete a cluster whose final backup cannot be taken
    ///
    /// Its pods are stopped, and its volumes get a last restore point. A host whose volumes that point lacks is kept as it is.
    Delete {
        /// Name or instance ID of the cluster
        cluster: String,
        /// Take no final backup of etcd; changes to Kubernetes objects since the last restore point are lost
        #[arg(long, required = true)]
        skip_backup: bool,
        /// Keep no host for its volumes, and delete the cluster even if the broker's key opens none of its backups
        #[arg(long)]
        accept_data_loss: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Back up, restore and repair the broker's store
    #[command(subcommand)]
    Store(store::Command),
}

#[derive(Debug, Args)]
struct ReplaceArgs {
    /// Name or instance ID of the cluster
    cluster: String,
    /// Name of the node, such as worker-2
    node: String,
    /// Delete the volumes on it instead of moving them
    #[arg(long)]
    accept_data_loss: bool,
    /// Its machine and that machine's own disk are gone: move its data disk, or else restore its volumes, or the control plane that has lost its quorum, from the newest restore point
    #[arg(long, conflicts_with = "accept_data_loss")]
    disk_lost: bool,
    /// Withdraw an earlier request
    #[arg(long, conflicts_with_all = ["accept_data_loss", "disk_lost"])]
    cancel: bool,
}

pub(super) fn run(args: &FleetArgs) -> Result<u8> {
    if let Command::Run(args) = &args.command {
        run::exit_if_help(args);
    }
    if args.config == Path::new(DEFAULT_CONFIG) && !args.config.exists() && remote::has_platform() {
        return remote::forward_own_arguments();
    }
    let config = broker::service::read_config(&args.config)?;
    let client = Client::new(config.state.clone());
    if !matches!(args.command, Command::List { .. } | Command::Status { .. }) {
        super::audit::record_own_command();
    }
    match &args.command {
        Command::List { tenant, runs, json } => {
            list(&client, tenant.as_deref(), runs.as_ref(), *json)
        }
        Command::Status { cluster, json } => status(&client, cluster.as_deref(), *json),
        Command::Run(args) => run::run(args, &config),
        Command::Store(command) => store::run(command, &args.config),
        Command::Upgrade(args) => rollout::run(&client, &config, Subject::Release, args),
        Command::Reconfigure(args) => rollout::run(&client, &config, Subject::Settings, args),
        Command::Maintain(args) => rollout::run(&client, &config, Subject::Hosts, args),
        Command::Pause {
            allow_reconfigure: true,
            ..
        } => {
            output::print(&text::holds(&client.pause_except_settings()?))?;
            Ok(OK)
        }
        Command::Pause { cluster, .. } => set_paused(&client, cluster.as_deref(), true),
        Command::Resume { cluster } => set_paused(&client, cluster.as_deref(), false),
        Command::Unbind(args) => unbind::run(&client, args),
        Command::Replace(args) => replace(&client, args),
        Command::Undelete { cluster, backup } => {
            output::print(&text::undeleting(
                &client.command(cluster, Change::Undelete(backup.clone()))?,
            ))?;
            Ok(OK)
        }
        Command::Delete {
            cluster,
            accept_data_loss,
            yes,
            ..
        } => delete(&client, cluster, *accept_data_loss, *yes),
    }
}

fn list(
    client: &Client,
    tenant: Option<&str>,
    runs: Option<&runs::Runs>,
    json: bool,
) -> Result<u8> {
    let mut fleet = client.fleet()?;
    let clusters = &mut fleet.clusters;
    clusters.retain(|it| tenant.is_none_or(|tenant| it.tenant == tenant));
    if let Some(runs) = runs {
        let unknown = clusters
            .iter()
            .filter(|it| it.phase == Phase::Running && it.components.is_empty());
        output::warn(&Vec::from_iter(unknown.map(|it| {
            format!(
                "the versions of {} are unknown until its next health check",
                it.name
            )
        })));
        clusters.retain(|it| runs.selects(it));
    }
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
            let is_good = check_store(fleet.store_connected)
                && fleet.totals.need_attention == 0
                && fleet.problems.is_empty();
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

fn set_paused(client: &Client, cluster: Option<&str>, is_paused: bool) -> Result<u8> {
    let text = match cluster {
        Some(cluster) => {
            let change = if is_paused {
                Change::Pause
            } else {
                Change::Resume
            };
            let summary = client.command(cluster, change)?.summary;
            match (is_paused, summary.paused) {
                (true, _) => format!("Automatic changes to {} are paused.\n", summary.name),
                (false, true) => format!(
                    "{} resumes with the fleet, which is still paused.\n",
                    summary.name
                ),
                (false, false) => format!("Automatic changes to {} are resumed.\n", summary.name),
            }
        }
        None => {
            let resumed = if is_paused {
                ""
            } else {
                "Automatic changes are resumed.\n"
            };
            resumed.to_owned() + &text::holds(&client.set_paused(is_paused)?)
        }
    };
    output::print(&text)?;
    Ok(OK)
}

fn replace(client: &Client, args: &ReplaceArgs) -> Result<u8> {
    let (node, accept_data_loss) = (args.node.clone(), args.accept_data_loss);
    let (change, doing) = match args.cancel {
        true => (
            Change::CancelReplace(node),
            "Withdrew the request to replace",
        ),
        false if args.disk_lost => (Change::ReplaceLost(node), "Replacing"),
        false => (
            Change::Replace {
                node,
                accept_data_loss,
            },
            "Replacing",
        ),
    };
    let name = client.command(&args.cluster, change)?.summary.name;
    output::print(&format!(
        "{doing} {}. Follow it with `provisioner fleet status {name}`.\n",
        args.node
    ))?;
    Ok(OK)
}

fn delete(client: &Client, cluster: &str, accept_data_loss: bool, yes: bool) -> Result<u8> {
    let details = client.cluster(cluster)?;
    let name = &details.summary.name;
    if details.summary.phase == Phase::Deleted {
        output::print(&format!("{name} is already deleted.\n"))?;
        return Ok(OK);
    }
    if !yes && !agreed(&text::delete_warning(&details))? {
        return Ok(FAILED);
    }
    client.command(name, Change::Delete { accept_data_loss })?;
    output::print(&format!(
        "Deleting {name} without a final backup of etcd. Follow it with `provisioner fleet status {name}`.\n"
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
