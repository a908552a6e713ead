//! `nodeguard reload`: a daemon reads its files now, and says what came of it.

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
}

pub(super) fn reload(args: &ReloadArgs) -> anyhow::Result<u8> {
    let runtime = args.daemon.runtime();
    let question = Question::Reload { force: args.force };
    match ask(&runtime, question)? {
        None => bail!(
            "the daemon is not running: no control socket is listening in {}",
            runtime.display()
        ),
        Some(Answer::Reloaded { summary }) => {
            output::print(&format!("ok: {summary}\n"))?;
            Ok(OK)
        }
        Some(Answer::Refused { reasons }) => {
            for reason in reasons {
                output::complain(&format!("{}\n", reason.trim_end()));
            }
            output::complain("the active policy is unchanged\n");
            Ok(FAILED)
        }
        Some(Answer::Status(_)) => bail!("unexpected response from the daemon"),
    }
}
