//! `nodeguard reload` and `confirm`: a daemon reads its files now, and says what came of it.

use anyhow::bail;
use clap::Args;
use daemon::output;

use super::{DaemonArgs, FAILED, OK};
use crate::control::{Answer, Question, ask};

#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Skip the lockout safeguards: apply the files even if they list no peers, drop more than half
    /// of them, or omit this node or all masters
    #[arg(long)]
    force: bool,
    /// Apply a change that was rolled back again; it then needs `nodeguard confirm`
    #[arg(long)]
    retry: bool,
}

pub(super) fn reload(args: &ReloadArgs) -> anyhow::Result<u8> {
    let force = args.force;
    let question = match args.retry {
        true => Question::Retry { force },
        false => Question::Reload { force },
    };
    request(&args.daemon, question, "the active policy is unchanged\n")
}

pub(super) fn confirm(daemon: &DaemonArgs) -> anyhow::Result<u8> {
    request(daemon, Question::Confirm, "nothing was confirmed\n")
}

fn request(daemon: &DaemonArgs, question: Question, on_failure: &str) -> anyhow::Result<u8> {
    let runtime = daemon.runtime();
    match ask(&runtime, question)? {
        None => {
            let has_unknown_runtime = daemon.runtime.is_none()
                && daemon.config.config.exists()
                && crate::load::load_config(&daemon.config.config).is_err();
            if has_unknown_runtime {
                bail!(
                    "{} is invalid, so the daemon's socket is unknown: run `nodeguard check`",
                    daemon.config.config.display()
                );
            }
            bail!(
                "the daemon is not running: no control socket is listening in {}",
                runtime.display()
            )
        }
        Some(Answer::Reloaded { summary }) => {
            output::print(&format!("ok: {summary}\n"))?;
            Ok(OK)
        }
        Some(Answer::Refused { reasons }) => {
            for reason in reasons {
                output::complain(&format!("{}\n", reason.trim_end()));
            }
            output::complain(on_failure);
            Ok(FAILED)
        }
        Some(Answer::Status(_)) => bail!("unexpected response from the daemon"),
    }
}
