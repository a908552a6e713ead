//! `provisioner backup`.

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use age::secrecy::ExposeSecret as _;
use age::{Recipient, pq};
use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use config::cluster::ClusterSpec;
use daemon::output;

use super::{ClusterArgs, OK};
use crate::backup::archive::Manifest;
use crate::backup::{destination, kept, take, trial};
use crate::bundle::Bundle;
use crate::execute::Site;
use crate::layout;
use crate::phases::etcd;
use crate::progress::Display;
use crate::render::backup::STAMP;
use crate::survey::{read_as, read_spec};

const EXAMPLES: &str = "\
Examples:
  provisioner backup key --output backup.key >backup.pub
      Once: who has backup.key reads the backups, so keep it elsewhere. backup.pub only makes them.
  provisioner backup create --recipients backup.pub --output acme-7.backup
      A snapshot of etcd, the keys that masters share, and cluster.yaml.
  provisioner backup create --recipients backup.pub | restic backup --stdin
      The same to another program.
  provisioner backup verify acme-7.backup --identity backup.key
      Restores it into an etcd of its own on this machine, and decrypts its secrets.
  provisioner restore acme-7.backup --identity backup.key
      Puts it on all masters.";

/// `provisioner backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Take a backup, encrypted for whoever has a recipient's key
    Create(CreateArgs),
    /// Restore a backup into an etcd of its own on this machine, and decrypt its secrets
    Verify(BackupFile),
    /// Make a key that reads backups, and print its public half
    Key {
        /// Where to write it
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    cluster: super::SpecArgs,
    /// Who may read it: a file with what `backup key` or `age-keygen -pq` prints, a line for each
    #[arg(long, short, value_name = "FILE")]
    recipients: PathBuf,
    /// Where to write it; standard output when absent
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// A folder for it, in which the last seven are kept
    #[arg(long, value_name = "DIR", conflicts_with = "output")]
    folder: Option<PathBuf>,
    /// On the master of this name: takes it there, if that one leads etcd, and else does nothing
    #[arg(long, value_name = "HOST", hide = true)]
    here: Option<String>,
    /// There: hands it to the program that `backup.command` names
    #[arg(long, requires = "here", conflicts_with_all = ["output", "folder"], hide = true)]
    to_command: bool,
    /// Not of how everything is, but of how it was before etcd's members or a version changed last
    #[arg(long)]
    kept: bool,
}

/// A backup, how to read it, and the cluster that it is of.
#[derive(Debug, Args)]
pub(super) struct BackupFile {
    /// The backup
    pub(super) backup: PathBuf,
    /// A file with a key that reads it
    #[arg(long, short, value_name = "FILE")]
    pub(super) identity: PathBuf,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) fn run(args: &BackupArgs) -> Result<u8> {
    match &args.command {
        BackupCommand::Create(args) => create(args),
        BackupCommand::Verify(args) => {
            let spec = read_spec(&args.cluster.spec.file)?;
            let bundle = args.cluster.bundle.clone().or(spec.bundle);
            let bundle = bundle.context("etcd comes from a bundle: name one by --bundle")?;
            let (manifest, secrets) =
                trial::verify(&args.backup, &args.identity, &Bundle::open(&bundle)?)?;
            let (described, count) = (told(&manifest), secrets.readable);
            output::print(&format!("whole: {described}; {count} secrets decrypt\n"))?;
            if secrets.unproven > 0 {
                output::complain(&format!(
                    "warning: {} secrets use a provider other than secretbox: only the names of their keys were checked\n",
                    secrets.unproven
                ));
            }
            Ok(OK)
        }
        BackupCommand::Key { output } => {
            let key = pq::Identity::generate();
            let name = || output.display().to_string();
            if output.symlink_metadata().is_ok() {
                bail!("{} is there already, and backups may need it", name());
            }
            let text = format!(
                "# {}\n{}\n",
                key.to_public(),
                key.to_string().expose_secret()
            );
            destination::file(output, |it| {
                it.write_all(text.as_bytes()).with_context(name)
            })?;
            output::print(&format!("{}\n", key.to_public()))?;
            Ok(OK)
        }
    }
}

fn create(args: &CreateArgs) -> Result<u8> {
    let (mut spec, text) = read_as(&args.cluster.file, |text, file| {
        Ok((ClusterSpec::parse(text, file)?, text.to_owned()))
    })?;
    let recipients = recipients(&args.recipients)?;
    let has_destination = args.output.is_some() || args.folder.is_some() || args.to_command;
    if !has_destination && io::stdout().is_terminal() {
        bail!("a backup is nothing to look at: give --output FILE, or pipe it to a program");
    }
    let display = Display::new(false)?;
    spec.workers.clear();
    let site = match &args.here {
        None => args.cluster.masters(&spec, &display)?,
        Some(host) => {
            spec.masters.retain(|it| it.name == *host);
            let mut client = args.cluster.client()?;
            client.is_here = true;
            let site = Site::connect(&spec, None, &display, client)?;
            if !etcd::is_led_by(&site, host)? {
                output::complain("another master leads etcd, and takes the backup\n");
                return Ok(OK);
            }
            site
        }
    };
    let take = |output: &mut dyn Write| match args.kept {
        true => kept::take(&site, text, &recipients, output),
        false => take::take(&site, text, &recipients, output),
    };
    let manifest = if let Some(file) = &args.output {
        destination::file(file, take)?
    } else if let Some(folder) = &args.folder {
        destination::folder(folder, &spec.name, SystemTime::now(), take)?
    } else if args.to_command {
        let command = spec.backup.as_ref().map_or(&[][..], |it| &it.command);
        destination::program(command, Path::new(layout::STATE), take)?
    } else {
        take(&mut io::stdout().lock())?
    };
    if args.here.is_some() {
        std::fs::write(STAMP, format!("{}\n", manifest.taken)).context(STAMP)?;
    }
    output::complain(&format!("{}\n", told(&manifest)));
    Ok(OK)
}

fn recipients(file: &Path) -> Result<Vec<Box<dyn Recipient + Send>>> {
    let name = file.display();
    let text = read_as(file, |text, _| Ok(text.to_owned()))?;
    let mut found: Vec<Box<dyn Recipient + Send>> = Vec::new();
    for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match line.parse::<pq::Recipient>() {
            Ok(recipient) => found.push(Box::new(recipient)),
            // It may be the key, which nobody is to read in a log.
            Err(_) => bail!(
                "{name}:{}: is no recipient: `provisioner backup key` prints one",
                number + 1
            ),
        }
    }
    if found.is_empty() {
        bail!("{name} names nobody who could read the backup");
    }
    Ok(found)
}

fn told(manifest: &Manifest) -> String {
    let Manifest {
        cluster,
        taken,
        revision,
        keys,
        bytes,
        ..
    } = manifest;
    format!("{cluster} as of {taken}: {keys} keys at revision {revision}, {bytes} bytes")
}
