//! `provisioner platform backup`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use daemon::{output, table};

use super::PlatformArgs;
use crate::model::input::read_as;
use crate::operations::backup::Recipients;
use crate::operations::{CancelToken, Wanted};
use crate::platform;
use crate::platform::operations::{PlatformBackup, scheduled};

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
    /// Prove a backup: unpack it on this machine, open its stores, and restore each cluster's newest backup to a temporary etcd
    ///
    /// It contacts no host. It needs as much space as the backup has data, and leaves nothing behind.
    Rehearse {
        #[command(flatten)]
        backup: BackupFile,
        /// Where to unpack it
        #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
        scratch: PathBuf,
    },
    /// List the scheduled backups
    List {
        #[command(flatten)]
        place: Place,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Take this host's scheduled backup, if it is due
    #[command(hide = true)]
    Scheduled,
    /// Link the clusters' backups on this host into a directory that does not change
    #[command(hide = true)]
    Freeze,
    /// Tell this host's broker of a backup file
    #[command(hide = true)]
    Taken { seconds: u64 },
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
    /// ID of a scheduled backup or, with --identity, the recovery file or a file from `provisioner platform backup create` [default: the newest scheduled one]
    backup: Option<PathBuf>,
    /// File with a private key that decrypts that file
    #[arg(
        long,
        short,
        value_name = "FILE",
        requires = "backup",
        conflicts_with = "from"
    )]
    identity: Option<PathBuf>,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, Args)]
struct Place {
    /// Where this machine has mounted `backups.directory`, or has a copy of it
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
}

impl BackupFile {
    pub(super) fn backup(&self, wanted: &Wanted) -> Result<PlatformBackup> {
        match (self.backup.clone(), self.identity.clone()) {
            (Some(file), Some(identity)) => return Ok(PlatformBackup::File { file, identity }),
            (Some(file), None) => ensure!(
                !file.is_file(),
                "{} is a file: name its key with --identity",
                file.display()
            ),
            _ => {}
        }
        let repository =
            platform::operations::offsite_repository(wanted, self.place.from.as_deref())?;
        let mut snapshots = platform::operations::snapshots(&repository, &CancelToken::default())?;
        snapshots.retain(|it| {
            self.backup
                .as_ref()
                .is_none_or(|id| id.as_os_str() == &*it.id)
        });
        let newest = snapshots
            .pop()
            .context("there is no such scheduled backup: see `provisioner platform backup list`")?;
        Ok(PlatformBackup::Offsite(Box::new(repository), newest.id))
    }
}

fn rehearse(args: &PlatformArgs, backup: &BackupFile, scratch: &std::path::Path) -> Result<String> {
    let (wanted, environment) = args.open(false)?;
    let mut failures = 0;
    let mut report = |part: &str, result: Result<String>| {
        failures += usize::from(result.is_err());
        let line = result.map_or_else(
            |it| format!("FAILED    {part}: {it:#}"),
            |it| format!("verified  {part}: {it}"),
        );
        // The exit status has the result too.
        let _ = output::print(&(line + "\n"));
    };
    platform::operations::rehearse(
        &wanted,
        &backup.backup(&wanted)?,
        scratch,
        &environment.cancel,
        &mut report,
    )?;
    ensure!(
        failures == 0,
        "{failures} part(s) of the backup cannot be restored"
    );
    Ok("The backup can be restored. No host was contacted.\n".to_owned())
}

fn list(wanted: &Wanted, place: &Place, json: bool) -> Result<String> {
    let repository = platform::operations::offsite_repository(wanted, place.from.as_deref())?;
    let backups = platform::operations::scheduled_backups(&repository, &CancelToken::default())?;
    if json {
        return Ok(serde_json::to_string_pretty(&backups)? + "\n");
    }
    let newest_secrets = backups
        .iter()
        .filter_map(|backup| backup.secrets_serial)
        .max();
    let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let rows = backups.into_iter().map(|backup| {
        let is_replaced = backup.secrets_serial.unwrap_or(0) < newest_secrets.unwrap_or(0);
        let secrets = if is_replaced { "replaced" } else { "newest" };
        [
            backup.snapshot.id,
            backup.snapshot.time,
            number(backup.generation),
            number(backup.clusters),
            secrets.to_owned(),
        ]
    });
    Ok(table::table(
        ["ID", "TIME", "GENERATION", "CLUSTERS", "SECRETS"],
        rows,
    ))
}

impl BackupArgs {
    /// Returns the text to print.
    pub(super) fn run(&self, args: &PlatformArgs) -> Result<String> {
        let CreateArgs { recipients, output } = match &self.command {
            Some(Command::Verify(file)) => {
                let wanted = args.wanted()?;
                let taken = platform::operations::verify_backup(&wanted, &file.backup(&wanted)?)?;
                return Ok(format!("verified: the platform as of {taken}\n"));
            }
            Some(Command::Rehearse { backup, scratch }) => return rehearse(args, backup, scratch),
            Some(Command::List { place, json }) => return list(&args.wanted()?, place, *json),
            Some(Command::Scheduled) => {
                return Ok(String::from_iter(
                    scheduled::run()?.then_some("took an off-site backup\n"),
                ));
            }
            Some(Command::Freeze) => return scheduled::freeze().map(|()| String::new()),
            Some(Command::Taken { seconds }) => {
                return platform::operations::note_backup(*seconds).map(|()| String::new());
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
        platform::operations::back_up(&wanted, &recipients, output, &environment)?;
        Ok(format!(
            "Wrote {}. A restore also needs {} and the files that it names.\n",
            output.display(),
            args.file.display()
        ))
    }
}
