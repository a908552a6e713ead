//! `provisioner plan`: what would be done.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use daemon::output;
use serde_json::json;

use super::ordered::{self, ORDERED};
use super::{CHANGES, ClusterArgs, FAILED, OK};
use crate::cli::progress::told;
use crate::model::plan::shown;
use crate::operations::{self, Departures, Preview, Problem, Wanted};
use crate::planning::survey::read_spec;
use crate::service;

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    departures: DepartureArgs,
    /// Print JSON: {"problems": [...], "steps": [...]}
    #[arg(long)]
    json: bool,
}

/// What happens to hosts that were taken out of the file.
#[derive(Debug, Args)]
pub(super) struct DepartureArgs {
    /// Remove this host without resetting it, if it is no longer in the cluster file and is unreachable. May be repeated
    #[arg(long, value_name = "HOST")]
    abandon: Vec<String>,
    /// An earlier cluster.yaml that has the hosts to remove. Needed if it was never applied from this machine
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
}

impl DepartureArgs {
    /// Reads the cluster file, the bundle and the earlier file.
    pub(super) fn wanted(&self, cluster: &ClusterArgs) -> Result<Wanted> {
        let wanted = cluster.wanted()?;
        let Some(file) = &self.previous else {
            return Ok(wanted);
        };
        let earlier = read_spec(file)?;
        if earlier.name != wanted.spec.name {
            bail!(
                "{} describes the cluster {}, not {}",
                file.display(),
                earlier.name,
                wanted.spec.name
            );
        }
        Ok(wanted.with_previous(&earlier)?)
    }

    pub(super) fn departures(&self) -> Departures {
        if let Some(ordered) = ORDERED.get() {
            return service::departures(&ordered.target);
        }
        Departures {
            abandon: self.abandon.iter().cloned().collect(),
            abandon_all: false,
        }
    }
}

pub(super) fn run(args: &PlanArgs) -> Result<u8> {
    let Preview {
        plan,
        problems,
        is_complete,
        ..
    } = match preview(args) {
        Err(error) if args.json => {
            let problem = Problem {
                host: args.cluster.spec.file.display().to_string(),
                what: format!("{error:#}"),
                fatal: true,
            };
            output::print(&format!("{:#}\n", json!({"problems": [problem]})))?;
            return Err(error);
        }
        assessed => assessed?,
    };
    let plan = plan.with_deferred();
    let is_fatal = problems.iter().any(|it| it.fatal);
    if args.json {
        let key = if is_complete {
            "steps"
        } else {
            "partial_steps"
        };
        let text = json!({"problems": problems, key: plan.steps});
        output::print(&format!("{text:#}\n"))?;
    } else {
        output::complain(&ordered::advice(&told(&problems)));
        if !plan.is_empty() || !is_fatal {
            output::print(&shown(&plan))?;
        }
    }
    Ok(match () {
        () if is_fatal => FAILED,
        () if plan.is_empty() => OK,
        () => CHANGES,
    })
}

fn preview(args: &PlanArgs) -> Result<Preview> {
    let wanted = args.departures.wanted(&args.cluster)?;
    let environment = args.cluster.spec.environment()?;
    Ok(operations::plan(
        &wanted,
        &args.departures.departures(),
        &environment,
    )?)
}
