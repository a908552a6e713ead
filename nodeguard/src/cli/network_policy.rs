//! `nodeguard network-policy`.

use std::path::PathBuf;

use clap::Subcommand;
use daemon::logging::{self, LogFormat};
use daemon::output;

use super::{DaemonArgs, FAILED, OK};
use crate::network_policy::controller::{self, HEALTHY};
use crate::network_policy::directory::Directory;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the daemon. Stopping it leaves the rules in place, and new pods without a network
    Run {
        /// The name of this worker's Node
        #[arg(long, value_name = "NAME")]
        node: String,
        /// Credentials that may list and watch namespaces, pods and NetworkPolicies
        #[arg(long, value_name = "FILE")]
        kubeconfig: PathBuf,
        #[command(flatten)]
        guard: DaemonArgs,
    },
    /// Show whether the rules are up to date; exits with 1 if they are not
    Status(DaemonArgs),
    /// Remove the rules; stop the daemon first
    Teardown(DaemonArgs),
}

pub(super) fn run(command: &Command) -> anyhow::Result<u8> {
    let (Command::Run { guard, .. } | Command::Status(guard) | Command::Teardown(guard)) = command;
    let directory = Directory::beside(&guard.runtime());
    match command {
        Command::Run {
            node, kubeconfig, ..
        } => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let logs = logging::start(LogFormat::Auto, Some("info,kube_client=off"), None)?;
            let Err(error) = runtime.block_on(controller::run(
                directory,
                node,
                &guard.config.config,
                kubeconfig,
            ));
            logs.finish();
            Err(error)
        }
        Command::Status(_) => {
            let status = directory.status()?;
            output::print(&format!("{status}\n"))?;
            Ok(if status == HEALTHY { OK } else { FAILED })
        }
        Command::Teardown(_) => directory.teardown().map(|()| OK),
    }
}
