//! `provisioner plan`: what would be done.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;
use daemon::output;
use serde_json::json;

use super::scope::Scope;
use super::{CHANGES, ClusterArgs, FAILED, OK};
use crate::cli::progress::{converged, told};
use crate::model::plan::shown;
use crate::model::problem::Code;
use crate::operations::{self, Departures, Error, Plan, Preview, Problem, Wanted};
use crate::planning::survey::read_spec;
use crate::service;

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    departures: DepartureArgs,
    #[command(flatten)]
    rescue: RescueArgs,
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
    /// Do not move this removed worker's volumes, or this claim's (NAMESPACE/NAME). May be repeated
    #[arg(long, value_name = "HOST_OR_CLAIM")]
    accept_data_loss: Vec<String>,
}

/// Where the volumes of abandoned workers come from.
#[derive(Debug, Args)]
pub(super) struct RescueArgs {
    /// Restore the unreadable volumes of abandoned workers from this backup, or from a newer restore point in its directory
    #[arg(
        long,
        value_name = "BACKUP",
        requires = "abandon",
        requires = "restore_identity"
    )]
    restore_from: Option<PathBuf>,
    /// File with a private key that decrypts that backup
    #[arg(long, value_name = "FILE", requires = "restore_from")]
    restore_identity: Option<PathBuf>,
    /// Directory with the data of its volumes; default: CLUSTER.volumes beside the backup
    #[arg(long, value_name = "DIR", requires = "restore_from")]
    volume_directory: Option<PathBuf>,
}

impl RescueArgs {
    pub(super) fn add_to(&self, mut departures: Departures) -> Result<Departures> {
        if let Some((file, identity)) = self
            .restore_from
            .as_ref()
            .zip(self.restore_identity.as_ref())
        {
            departures.backup = Some(
                super::backup::required_volumes(
                    file,
                    identity,
                    self.volume_directory.as_deref(),
                    true,
                )?
                .into(),
            );
        }
        Ok(departures)
    }
}

impl DepartureArgs {
    /// Reads the cluster file, the bundle and the earlier file.
    pub(super) fn wanted(&self, cluster: &ClusterArgs, scope: Scope<'_>) -> Result<Wanted> {
        let wanted = cluster.wanted(scope)?;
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

    pub(super) fn departures(&self, scope: Scope<'_>) -> Departures {
        if let Some(ordered) = scope.ordered() {
            return service::departures(&ordered.target);
        }
        Departures {
            abandon: self.abandon.iter().cloned().collect(),
            accept_data_loss: self.accept_data_loss.iter().cloned().collect(),
            ..Departures::default()
        }
    }
}

pub(super) fn run(args: &PlanArgs, scope: Scope<'_>) -> Result<u8> {
    let Preview {
        plan,
        problems,
        is_complete,
        ..
    } = with_json_error(preview(args, scope), &args.cluster.spec.file, args.json)?;
    report(
        scope,
        &plan.with_deferred(),
        &problems,
        is_complete,
        args.json,
    )
}

/// With `json`, also prints a failure to plan as a problem of the file.
pub(crate) fn with_json_error<T>(result: Result<T>, file: &Path, json: bool) -> Result<T> {
    if json && let Err(error) = &result {
        let code = match error.downcast_ref() {
            Some(Error::Invalid(_)) => Code::Configuration,
            Some(Error::Unreachable(_)) => Code::HostUnreachable,
            _ => Code::NotChecked,
        };
        let problem = code.at(file.display().to_string(), true, format!("{error:#}"));
        output::print(&format!("{:#}\n", json!({"problems": [problem]})))?;
    }
    result
}

/// Prints a plan, and returns the exit code.
pub(crate) fn report(
    scope: Scope<'_>,
    plan: &Plan,
    problems: &[Problem],
    is_complete: bool,
    json: bool,
) -> Result<u8> {
    let is_fatal = problems.iter().any(|it| it.fatal);
    if json {
        let key = if is_complete {
            "steps"
        } else {
            "partial_steps"
        };
        let mut text = json!({"problems": problems, key: plan.steps});
        if !plan.changes.is_empty() {
            text["changes"] = json!(plan.changes);
        }
        output::print(&format!("{text:#}\n"))?;
    } else {
        output::complain(&told(problems));
        if !plan.is_empty() {
            output::print(&shown(plan))?;
        } else if !is_fatal {
            output::print(&converged(&scope.target(), 0))?;
        }
    }
    Ok(match () {
        () if is_fatal => FAILED,
        () if plan.is_empty() => OK,
        () => CHANGES,
    })
}

fn preview(args: &PlanArgs, scope: Scope<'_>) -> Result<Preview> {
    let wanted = args.departures.wanted(&args.cluster, scope)?;
    let environment = args.cluster.spec.environment(scope)?;
    Ok(operations::plan(
        &wanted,
        &args.rescue.add_to(args.departures.departures(scope))?,
        &environment,
    )?)
}
