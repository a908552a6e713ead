//! Runs `provisioner fleet` and `provisioner pool` on the leading broker's host, from the operator's machine.

use std::env;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Args;
use config::platform::PlatformSpec;
use daemon::output;

use crate::cli::SpecArgs;
use crate::cli::audit::OPERATOR;
use crate::cli::scope::Scope;
use crate::host::remote::attached;
use crate::model::input::read_as;
use crate::platform;
use crate::platform::model::PROVISIONER;

pub(super) const DEFAULT_FILE: &str = "platform.yaml";

#[derive(Debug, Args)]
pub(super) struct RemoteArgs {
    /// The subcommand and its arguments. Paths are those of the broker's host
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

impl RemoteArgs {
    pub(super) fn run(&self, hosts: &SpecArgs, command: &str) -> Result<u8> {
        forward(
            hosts,
            &[&[command.to_owned()], &self.arguments[..]].concat(),
        )
    }
}

/// Whether the working directory has a platform file.
pub(crate) fn has_platform() -> bool {
    Path::new(DEFAULT_FILE).exists()
}

pub(crate) fn forward_own_arguments() -> Result<u8> {
    let hosts = SpecArgs {
        file: DEFAULT_FILE.into(),
        ssh_config: env::var_os("GATEHOUSE_SSH_CONFIG").map(Into::into),
        is_here: false,
    };
    let arguments = env::args_os()
        .skip(1)
        .map(|it| it.to_string_lossy().into_owned());
    forward(&hosts, &Vec::from_iter(arguments))
}

/// Replaces this process by ssh.
fn forward(hosts: &SpecArgs, arguments: &[String]) -> Result<u8> {
    let spec = read_as(&hosts.file, PlatformSpec::parse)?;
    let environment = hosts.environment(Scope::Platform)?;
    let host = platform::operations::broker_host(&spec, &environment)?;
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if has_terminal {
        output::complain(&format!("On {}:\n", host.name));
    }
    let operator = format!(
        "{OPERATOR}={}",
        platform::operations::audit::author(&environment.holder)
    );
    let words = [
        &["env".to_owned(), operator, PROVISIONER.to_owned()],
        arguments,
    ]
    .concat();
    Err(attached(&host, hosts.ssh_config.as_deref(), &words, has_terminal).exec())
        .context("cannot run ssh")
}
