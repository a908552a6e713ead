//! `nodeguard check`: what `run` would say to the files.

use clap::Args;
use config::ConfigErrors;
use config::guard::GuardConfig;
use daemon::files::Lint;
use daemon::output;
use serde_json::json;

use super::{ConfigArgs, FAILED, OK};
use crate::devices::Devices;
use crate::load::{Loaded, load};
use crate::policy::Policy;
use crate::safeguard::{Objection, objections};
use crate::state::Store;
use crate::surroundings::Surroundings;
use crate::warnings::{Scene, warnings};

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Skip the lockout safeguards, like `reload --force`
    #[arg(long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn check(args: &CheckArgs) -> anyhow::Result<u8> {
    let loaded = load(&args.config.config);
    let against = match &loaded {
        Ok(loaded) if !args.force => {
            let before = Store::new(&loaded.config.state).load()?;
            objections(&loaded.policy(), &loaded.config.addresses, before.as_ref())
        }
        _ => Vec::new(),
    };
    let is_good = loaded.is_ok() && against.is_empty();
    let mut warnings = Lint::of::<GuardConfig>(&args.config.config).into_warnings();
    warnings.extend(loaded.iter().flat_map(told));
    if args.json {
        let json = as_json(&loaded, &against, &warnings);
        output::print(&format!("{json:#}\n"))?;
    } else {
        output::warn(&warnings);
        match &loaded {
            Err(errors) => output::complain(&errors.report()),
            Ok(loaded) => {
                for objection in &against {
                    output::complain(&format!("rejected: {objection}\n"));
                }
                if against.is_empty() {
                    output::print(&format!("ok: {}\n", loaded.policy().summary()))?;
                } else {
                    output::complain("to apply the files anyway, run `nodeguard reload --force`\n");
                }
            }
        }
    }
    Ok(if is_good { OK } else { FAILED })
}

/// What is no fault: of the files, and of this machine if it is the node that they speak of.
fn told(loaded: &Loaded) -> Vec<String> {
    let ignored = loaded.ignored.iter().map(ToString::to_string);
    ignored.chain(of_this_node(&loaded.policy())).collect()
}

fn of_this_node(policy: &Policy) -> Vec<String> {
    let Ok(devices) = Devices::list() else {
        return Vec::new();
    };
    let mut own = policy.own_addresses();
    if !own.any(|address| devices.addresses.contains(&address)) {
        return Vec::new();
    }
    let around = Surroundings::look(&devices);
    warnings(policy, &Scene::look(&devices, &around))
}

fn as_json(
    loaded: &Result<Loaded, ConfigErrors>,
    against: &[Objection],
    warnings: &[String],
) -> serde_json::Value {
    let objections: Vec<String> = against.iter().map(ToString::to_string).collect();
    match loaded {
        Ok(loaded) => json!({
            "ok": against.is_empty(),
            "errors": [],
            "objections": objections,
            "warnings": warnings,
            "policy": loaded.policy(),
        }),
        Err(errors) => json!({ "ok": false, "errors": errors.to_json(), "objections": [] }),
    }
}
