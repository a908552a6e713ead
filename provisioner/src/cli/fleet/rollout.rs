//! `provisioner fleet upgrade`, `reconfigure` and `maintain`.

use std::num::NonZeroU16;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use broker::admin::client::{Client, RolloutOptions};
use broker::fleet::{FleetUpgrade, FleetUpgradeState};
use broker::model::record::Subject;
use clap::Args;
use config::broker::{BrokerConfig, PlansFile};
use daemon::{files, output};

use super::{OK, code, text};

const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct RolloutArgs {
    /// Clusters to change at a time, after the first
    #[arg(long, value_name = "N", default_value = "1")]
    parallel: NonZeroU16,
    /// Leave out this cluster; may be repeated
    #[arg(long, value_name = "CLUSTER")]
    skip: Vec<String>,
    /// Show what the plans file on disk would change, and change nothing
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Start on no further cluster; those that have started continue
    #[arg(long, conflicts_with_all = ["parallel", "skip", "wait", "dry_run"])]
    cancel: bool,
    /// Show progress until the rollout ends, and exit with 1 unless it is done; Ctrl-C does not cancel it
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(
    client: &Client,
    config: &BrokerConfig,
    subject: Subject,
    args: &RolloutArgs,
) -> Result<u8> {
    if args.cancel {
        output::print(&text::upgrade(&client.cancel(subject)?))?;
        return Ok(OK);
    }
    let plans = files::parse(&config.plans, PlansFile::parse).map_err(|it| anyhow!(it.report()))?;
    let started = client.roll_out(RolloutOptions {
        subject,
        parallel: args.parallel,
        skip: args.skip.clone(),
        release: plans.latest().clone(),
        shared: plans.cluster,
        is_dry_run: args.dry_run,
    })?;
    if args.dry_run {
        output::print(&text::preview(&started))?;
        return Ok(OK);
    }
    output::print(&text::upgrade(&started))?;
    match args.wait {
        true => wait(client, &started),
        false => Ok(OK),
    }
}

fn wait(client: &Client, started: &FleetUpgrade) -> Result<u8> {
    let (mut shown, noun) = (text::progress(started), started.subject.noun());
    loop {
        thread::sleep(POLL);
        let fleet = client
            .fleet()
            .with_context(|| format!("cannot follow the {noun}, which is not cancelled"))?;
        let rollout = fleet
            .into_rollouts()
            .find(|it| it.id == started.id)
            .with_context(|| {
                format!("another {noun} has replaced this one: see `provisioner fleet status`")
            })?;
        if rollout.state != FleetUpgradeState::Running {
            output::print(&text::upgrade(&rollout))?;
            return Ok(code(rollout.state == FleetUpgradeState::Done));
        }
        let progress = text::progress(&rollout);
        if progress != shown {
            output::print(&format!("{progress}\n"))?;
            shown = progress;
        }
    }
}
