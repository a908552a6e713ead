//! `nodeguard status`: whether everything is enforced.

use anyhow::bail;
use clap::Args;
use daemon::colour::Tone;
use daemon::output;

use super::{DEGRADED, DaemonArgs, FAILED, OK};
use crate::control::{Answer, Question, ask};
use crate::guard::status_without_daemon;
use crate::load::load_config;
use crate::status::Health;

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn status(args: &StatusArgs) -> anyhow::Result<u8> {
    let runtime = args.daemon.runtime();
    let status = match ask(&runtime, Question::Status)? {
        Some(Answer::Status(status)) => *status,
        Some(_) => bail!("unexpected response from the daemon"),
        None => status_without_daemon(load_config(&args.daemon.config.config).ok().as_ref())?,
    };
    if args.json {
        output::print(&format!("{}\n", serde_json::to_string_pretty(&status)?))?;
    } else {
        let tone = match status.health {
            Health::Ok => Tone::Good,
            Health::Degraded => Tone::Doubtful,
            Health::Open => Tone::Bad,
        };
        output::print_toned(&status.text(), tone)?;
    }
    Ok(match status.health {
        Health::Ok => OK,
        Health::Degraded => DEGRADED,
        Health::Open => FAILED,
    })
}
