//! `provisioner openstack`: the built-in provider for OpenStack. It is a Python program, because the official SDK is one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, FromArgMatches as _, Subcommand};
use config::broker::Program;
use config::openstack::OpenStackFile;
use daemon::output;
use serde::Deserialize;
use tempfile::TempDir;

use super::{FAILED, OK};
use crate::model::input::read_as;

/// The name and the text of each file in `provisioner/openstack`.
const PROGRAM: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/openstack.rs"));
/// Debian installs the SDK for this interpreter, which need not be the first in `PATH`.
const PYTHON: &str = "/usr/bin/python3";
const INSTALL_SDK: &str = "install the package python3-openstacksdk on this machine";

#[derive(Debug, Args)]
pub(super) struct OpenStackArgs {
    /// OpenStack file; relative paths in it are resolved against its directory
    #[arg(
        long,
        short,
        global = true,
        value_name = "FILE",
        default_value = "openstack.yaml"
    )]
    file: PathBuf,
    #[command(subcommand)]
    command: OpenStackCommand,
}

#[derive(Debug, Subcommand)]
enum OpenStackCommand {
    /// Check the credentials, the image, the flavors, the network and the quota, without creating anything
    Check,
    /// Provider protocol: create a server; exits with 69 if the cloud or the quota has no room
    Acquire,
    /// Provider protocol: list the clusters that have servers
    Clusters,
    /// Provider protocol: list a cluster's servers
    List,
    /// Provider protocol: power on stopped servers
    Start,
    /// Provider protocol: resize a server
    Resize,
    /// Provider protocol: delete a server with its port and boot volume
    Release,
    /// Provider protocol: create, enlarge and attach a data disk
    Attach,
    /// Provider protocol: delete a server, and keep its port and its data disk
    Destroy,
    /// Provider protocol: delete a data disk
    ReleaseDisk,
}

/// What the provider's `check` has found.
#[derive(Deserialize)]
struct Findings {
    problems: Vec<String>,
    warnings: Vec<String>,
}

/// The provider's files and its settings, which are deleted when this is dropped.
struct Unpacked(TempDir);

pub(super) fn run(args: &OpenStackArgs) -> Result<u8> {
    let file = std::path::absolute(&args.file).context("resolve --file")?;
    let settings = read_as(&file, OpenStackFile::parse)?;
    let verb = match args.command {
        OpenStackCommand::Check => {
            check(&settings)?;
            output::print(&format!(
                "{} is valid, and the cloud has what it names.\n",
                args.file.display()
            ))?;
            return Ok(OK);
        }
        OpenStackCommand::Acquire => "acquire",
        OpenStackCommand::Clusters => "clusters",
        OpenStackCommand::List => "list",
        OpenStackCommand::Start => "start",
        OpenStackCommand::Resize => "resize",
        OpenStackCommand::Release => "release",
        OpenStackCommand::Attach => "attach",
        OpenStackCommand::Destroy => "destroy",
        OpenStackCommand::ReleaseDisk => "release-disk",
    };
    let provider = Unpacked::new(&settings)?;
    let status = provider.command(verb).status();
    let status = status.with_context(|| format!("cannot run {PYTHON}: {INSTALL_SDK}"))?;
    Ok(status
        .code()
        .and_then(|code| code.try_into().ok())
        .unwrap_or(FAILED))
}

/// Asks the cloud whether an order could succeed with these settings, and prints the warnings.
///
/// # Errors
/// Every problem, or why the cloud could not be asked.
pub(crate) fn check(settings: &OpenStackFile) -> Result<()> {
    let provider = Unpacked::new(settings)?;
    let response = provider.command("check").stdin(Stdio::null()).output();
    let response = response.with_context(|| format!("cannot run {PYTHON}: {INSTALL_SDK}"))?;
    ensure!(
        response.status.success(),
        "cannot check the OpenStack settings: {}",
        String::from_utf8_lossy(&response.stderr).trim()
    );
    let findings: Findings =
        serde_json::from_slice(&response.stdout).context("the OpenStack check gave no report")?;
    let prefixed =
        |lines: &[String]| Vec::from_iter(lines.iter().map(|line| format!("openstack: {line}")));
    output::warn(&prefixed(&findings.warnings));
    ensure!(
        findings.problems.is_empty(),
        prefixed(&findings.problems).join("\n")
    );
    Ok(())
}

/// The OpenStack file of a provider command, if that is `provisioner openstack`.
pub(super) fn file_of(provider: &Program) -> Option<Result<PathBuf, clap::Error>> {
    let command = OpenStackArgs::augment_args(clap::Command::new("openstack"));
    let args = super::pool::built_in_call(provider, command)?
        .and_then(|it| OpenStackArgs::from_arg_matches(&it));
    Some(args.map(|args| provider.directory.join(args.file)))
}

impl Unpacked {
    const SETTINGS: &str = "settings.json";

    fn new(settings: &OpenStackFile) -> Result<Self> {
        let write = || -> Result<_> {
            let directory = TempDir::with_prefix("gatehouse-openstack-")?;
            for (name, text) in PROGRAM {
                fs::write(directory.path().join(name), text)?;
            }
            fs::write(
                directory.path().join(Self::SETTINGS),
                serde_json::to_vec(settings)?,
            )?;
            Ok(Self(directory))
        };
        write().context("cannot write the OpenStack provider to a temporary directory")
    }

    fn command(&self, verb: &str) -> Command {
        let directory: &Path = self.0.path();
        let mut command = Command::new(PYTHON);
        // `-I` keeps the caller's Python settings and working directory out of the search path.
        command.args(["-I", "-B"]).arg(directory);
        command.arg(directory.join(Self::SETTINGS)).arg(verb);
        command
    }
}
