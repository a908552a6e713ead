//! `provisioner plan`: what would be done.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use daemon::output;
use serde_json::json;

use super::{CHANGES, ClusterArgs, FAILED, OK};
use crate::execute::Site;
use crate::plan::shown;
use crate::preflight::Problem;
use crate::progress::told;
use crate::survey::{Assessment, Wanted};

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
#[derive(Clone, Debug, Default, Args)]
pub(super) struct DepartureArgs {
    /// Remove this host without resetting it, if it is no longer in the cluster file and is unreachable. May be repeated
    #[arg(long, value_name = "HOST")]
    pub(super) abandon: Vec<String>,
    /// An earlier cluster.yaml that has the hosts to remove. Needed if it was never applied from this machine
    #[arg(long, value_name = "FILE")]
    pub(super) previous: Option<PathBuf>,
}

pub(super) fn run(args: &PlanArgs) -> Result<u8> {
    let (Assessment { plan, problems, .. }, is_complete) = match assess(args) {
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
        output::complain(&told(&problems));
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

/// Also says whether every host could be asked.
fn assess(args: &PlanArgs) -> Result<(Assessment, bool)> {
    let wanted = Wanted::read(&args.cluster.spec.file, args.cluster.bundle.as_deref())?;
    let wanted = wanted.after(args.departures.previous.as_deref())?;
    let environment = args.cluster.spec.environment()?;
    let site = Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), &environment)?;
    let found = wanted.look(&site)?;
    let mut view = wanted.view(&found);
    view.abandoned = args.departures.abandon.iter().cloned().collect();
    let skipped = site.skipped();
    Ok((
        wanted.assess(&mut view, &found, &skipped),
        skipped.is_empty(),
    ))
}
