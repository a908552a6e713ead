//! `provisioner maintain`.

use anyhow::Result;
use clap::Args;
use config::broker::Window;
use daemon::output;

use super::scope::Scope;
use super::terminal::approver;
use super::{ClusterArgs, exit_code};
use crate::model::plan::Approval;
use crate::operations::{self, Error, MaintainOptions};

#[derive(Debug, Args)]
pub(super) struct MaintainArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    roll: RollArgs,
}

/// The options that the platform's command has too.
#[derive(Debug, Args)]
pub(crate) struct RollArgs {
    /// Maintain only these hosts, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    hosts: Vec<String>,
    /// Reboot each host even if no update needs it
    #[arg(long)]
    reboot: bool,
    /// Start on no host outside this time in UTC, such as `Sat,Sun 02:00-06:00`
    #[arg(long, value_parser = |it: &str| Window::parse(it).map_err(|it| it.to_string()))]
    window: Option<Window>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl RollArgs {
    pub(crate) fn run(
        &self,
        maintain: impl FnOnce(&MaintainOptions) -> Result<usize, Error>,
    ) -> Result<u8> {
        let result = maintain(&MaintainOptions {
            hosts: self.hosts.iter().cloned().collect(),
            always_reboots: self.reboot,
            window: self.window,
        });
        if let Ok(count) = result {
            output::print(&format!("Done. Hosts maintained: {count}.\n"))?;
        }
        exit_code(result)
    }
}

pub(super) fn run(args: &MaintainArgs, scope: Scope<'_>) -> Result<u8> {
    let wanted = args.cluster.wanted(scope)?;
    let mut environment = args.cluster.spec.interruptible(scope, true)?;
    environment.approve = approver(scope, &wanted.spec, Approval::default(), args.roll.yes);
    args.roll
        .run(|it| operations::maintain(&wanted, it, &environment))
}
