//! `nodeguard run`: the daemon.

use anyhow::Context as _;
use clap::Args;
use daemon::logging::{self, LogFormat};

use super::{ConfigArgs, OK};
use crate::guard::{Guard, Last, hold_if_open};
use crate::lock::LockError;
use crate::nft::NftError;
use crate::service::serve;

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Skip the lockout safeguards at startup: apply the files even if they list no peers, drop more
    /// than half of them, or omit this node or all masters
    #[arg(long)]
    force: bool,
    /// Log format; auto is text on a terminal and JSON otherwise
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Log filter in RUST_LOG syntax, for example info,nodeguard::guard=debug
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

pub(super) fn run(args: &RunArgs) -> anyhow::Result<u8> {
    let logs = logging::start(args.log_format, args.log.as_deref(), None)?;
    let result = start(args);
    logs.finish();
    result.map(|()| OK)
}

fn start(args: &RunArgs) -> anyhow::Result<()> {
    match Guard::start(&args.config.config, args.force) {
        Ok(guard) => serve(guard),
        Err(error) => {
            // Another daemon enforces, and sees to what is to be enforced.
            if !is_another_daemon(&error) {
                // Without a file there is nothing to follow, but nothing may be open either.
                match hold_if_open() {
                    Ok(None) => tracing::error!("cannot start: the existing rules stay in place"),
                    Ok(Some(Last { origin, damage, .. })) => {
                        if let Some(error) = damage {
                            tracing::error!(%error, "cannot read the last good policy");
                        }
                        let policy = origin.as_str();
                        tracing::error!(policy, "cannot start: enforcing a fallback policy");
                    }
                    Err(held) => tracing::error!(error = %held, "cannot enforce any policy"),
                }
            }
            Err(error).with_context(|| format!("{}", args.config.config.display()))
        }
    }
}

fn is_another_daemon(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(LockError::AnotherDaemon { .. }))
        || matches!(error.downcast_ref(), Some(NftError::OwnedByAnother { .. }))
}
