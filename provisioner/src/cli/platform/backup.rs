//! `provisioner platform backup`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};

use super::PlatformArgs;
use crate::model::input::read_as;
use crate::operations::backup::Recipients;
use crate::operations::platform::{self, PlatformBackup};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    create: Option<CreateArgs>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a backup. This is the default
    Create(CreateArgs),
    /// Check that a backup decrypts and is undamaged, and that platform.yaml has the zone and the bundles to restore it
    Verify(BackupFile),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// File of public keys to encrypt to, as printed by `provisioner backup key`
    #[arg(long, short, value_name = "FILE")]
    recipients: PathBuf,
    /// File to write
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
}

#[derive(Debug, Args)]
pub(super) struct BackupFile {
    /// File from `provisioner platform backup`
    backup: PathBuf,
    /// File with a private key that decrypts it
    #[arg(long, short, value_name = "FILE")]
    identity: PathBuf,
}

impl BackupFile {
    pub(super) fn backup(&self) -> PlatformBackup {
        PlatformBackup {
            file: self.backup.clone(),
            identity: self.identity.clone(),
        }
    }
}

impl BackupArgs {
    /// Returns the line to print.
    pub(super) fn run(&self, args: &PlatformArgs) -> Result<String> {
        let CreateArgs { recipients, output } = match &self.command {
            Some(Command::Verify(file)) => {
                let taken = platform::verify_backup(&args.wanted()?, &file.backup())?;
                return Ok(format!("verified: the platform as of {taken}"));
            }
            Some(Command::Create(create)) => create,
            None => self
                .create
                .as_ref()
                .expect("clap requires these options without a subcommand"),
        };
        ensure!(
            !output.exists(),
            "{} exists: choose another name",
            output.display()
        );
        let (wanted, environment) = args.open(false)?;
        let keys = read_as(recipients, |text, _| Ok(text.to_owned()))?;
        let recipients = Recipients::parse(&keys, &recipients.display().to_string())?;
        platform::back_up(&wanted, &recipients, output, &environment)?;
        Ok(format!(
            "Wrote {}. A restore also needs {} and the files that it names.",
            output.display(),
            args.file.display()
        ))
    }
}
