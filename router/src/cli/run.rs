//! `router run`.

use clap::Args;
use daemon::logging::LogFormat;

use super::{ConfigArgs, FAILED, OK, init};
use crate::listen::Neighbours;
use crate::observe::logging;
use crate::start::{self, UpgradeStage};

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Log format; auto is text on a terminal and JSON otherwise
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Log filter in RUST_LOG syntax, for example info,router::control=debug
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Share the listen addresses with a running router in order to replace it; stop the old router
    /// once this one is ready. Without this flag, an address in use is an error
    #[arg(long)]
    take_over: bool,
    /// Set by the running router in an upgrade
    #[arg(long, value_enum, hide = true)]
    upgrade_stage: Option<UpgradeStage>,
}

pub(super) fn run(args: &RunArgs) -> anyhow::Result<u8> {
    let run = match args.upgrade_stage {
        None => start::run,
        Some(UpgradeStage::Launcher) => return start::launch_successor().map(|()| OK),
        Some(UpgradeStage::Successor) => start::run_as_successor,
    };
    let logs = logging::start(args.log_format, args.log.as_deref())?;
    init::renewal::start(&args.config.config);
    let neighbours = match args.take_over {
        true => Neighbours::Predecessor,
        false => Neighbours::None,
    };
    let result = run(&args.config.config, neighbours, &logs);
    logs.finish();
    Ok(if result? { OK } else { FAILED })
}
