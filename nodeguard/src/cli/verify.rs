//! `nodeguard verify`: whether isolated ports answer here as the policy says.

use clap::Args;
use daemon::{output, table};
use serde_json::json;

use super::{ConfigArgs, FAILED, OK, UNPROVEN};
use crate::load::load;
use crate::verify::{Found, Outcome, Trial, verify as try_all};

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// A port that is not isolated, used to check that a node is up; a refused connection counts as up
    #[arg(long = "liveness-port", value_name = "PORT", default_value_t = 22)]
    awake: u16,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn verify(args: &VerifyArgs) -> anyhow::Result<u8> {
    let policy = match load(&args.config.config) {
        Ok(loaded) => loaded.policy(),
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(FAILED);
        }
    };
    let trials = try_all(&policy, args.awake);
    let count = |outcome| trials.iter().filter(|it| it.outcome == outcome).count();
    let (wrong, unproven) = (count(Outcome::Wrong), count(Outcome::Unproven));
    if args.json {
        let json = json!({"wrong": wrong, "unproven": unproven, "trials": trials});
        output::print(&format!("{json:#}\n"))?;
    } else {
        let head = ["NODE", "ADDRESS", "PORT", "", "POLICY", "RESULT", ""];
        output::print(&table::table(head, trials.iter().map(row)))?;
        let right = count(Outcome::Right);
        output::complain(&format!(
            "{right} of {} ports match the policy, {wrong} do not, {unproven} inconclusive\n",
            trials.len()
        ));
    }
    Ok(match (wrong, unproven) {
        (0, 0) if !trials.is_empty() => OK,
        (0, _) => UNPROVEN,
        _ => FAILED,
    })
}

fn row(trial: &Trial) -> [String; 7] {
    let found = match trial.found {
        Found::Answer => "connected",
        Found::Refusal => "connection refused",
        Found::Silence => "timeout",
        Found::NoWay => "no route to host",
    };
    let outcome = match trial.outcome {
        Outcome::Right => "",
        Outcome::Wrong => "MISMATCH",
        Outcome::Unproven => "inconclusive: node unreachable",
    };
    [
        trial.node.clone(),
        trial.address.to_string(),
        trial.port.to_string(),
        trial.name.clone(),
        if trial.allowed { "allow" } else { "block" }.to_owned(),
        found.to_owned(),
        outcome.to_owned(),
    ]
}
