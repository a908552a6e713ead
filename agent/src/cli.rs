//! The commands that run on hosts.

use std::io;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};
use daemon::logging::{self, LogFormat};

use crate::balance::{self, BalanceArgs};
use crate::binary;
use crate::host;
use crate::wireguard;

/// The part of the provisioner that runs on hosts. The provisioner uploads and starts it.
#[derive(Debug, Parser)]
#[command(name = binary::NAME, version = binary::VERSION)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Runs the agent's own binary.
#[must_use]
pub fn main() -> ExitCode {
    Cli::parse().command.run()
}

/// What runs on a host. The `provisioner` binary has these commands too, because existing units name it.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent on a host; started over SSH by the provisioner
    #[command(hide = true)]
    Agent,
    /// Run the load balancer through which a worker reaches the masters
    #[command(hide = true)]
    Balance(BalanceArgs),
    /// Maintain the WireGuard tunnels between this host and the other nodes
    #[command(hide = true)]
    Wireguard,
}

impl Command {
    /// Runs it, and prints its error.
    #[must_use]
    pub fn run(&self) -> ExitCode {
        let (name, result) = match self {
            Self::Agent => ("agent", host::serve(io::stdin(), io::stdout())),
            Self::Balance(args) => ("balance", with_logging(|| balance::run(args))),
            Self::Wireguard => ("wireguard", with_logging(wireguard::run)),
        };
        match result {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                daemon::output::complain(&format!("provisioner {name}: {error:#}\n"));
                ExitCode::FAILURE
            }
        }
    }
}

fn with_logging(run: impl FnOnce() -> Result<()>) -> Result<()> {
    let logs = logging::start(LogFormat::Auto, None, None)?;
    let result = run();
    logs.finish();
    result
}
