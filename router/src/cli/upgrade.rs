//! `router upgrade`.

use clap::Args;
use daemon::output;

use super::OK;
use crate::start::{RequestError, Upgraded, request_reload_or_upgrade, request_upgrade};

/// No running router supports an upgrade. The Debian package then restarts the service.
const NOT_FOUND: u8 = 3;

#[derive(Debug, Args)]
pub(super) struct UpgradeArgs {
    /// The router's process ID; required only if several routers are running
    #[arg(long)]
    pid: Option<u32>,
    /// Only reload if the binary is unchanged and no changed setting needs a new process
    #[arg(long)]
    if_needed: bool,
}

pub(super) fn upgrade(args: &UpgradeArgs) -> anyhow::Result<u8> {
    let result = if args.if_needed {
        request_reload_or_upgrade(args.pid)
    } else {
        request_upgrade(args.pid).map(Some)
    };
    match result {
        Ok(None) => {
            output::print("reloaded: no upgrade is needed\n")?;
            Ok(OK)
        }
        Ok(Some(Upgraded { pid, version })) => {
            output::print(&format!(
                "upgraded: process {pid} runs version {version}; the old process is draining\n"
            ))?;
            Ok(OK)
        }
        Err(error @ RequestError::NotFound) => {
            output::fail("router", &error.to_string());
            Ok(NOT_FOUND)
        }
        Err(error) => Err(error.into()),
    }
}
