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
use crate::render::backup::STAMP;
use crate::survey::{read_as, read_spec};

const EXAMPLES: &str = "\
Examples:
  provisioner backup key --output backup.key >backup.pub
      Generate a key pair, once. backup.key decrypts the backups: store it separately.
  provisioner backup create --recipients backup.pub --output acme-7.backup
      Back up etcd, the masters' CAs and keys, and cluster.yaml.
  provisioner backup create --recipients backup.pub | restic backup --stdin
      Pipe the backup to another command.
  provisioner backup verify acme-7.backup --identity backup.key
      Restore it to a temporary etcd on this machine, and decrypt its secrets.
  provisioner restore acme-7.backup --identity backup.key
      Restore it on all masters.";

/// `provisioner backup`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Create a backup, encrypted to the recipients' public keys
    Create(CreateArgs),
    /// Test a backup: restore it to a temporary etcd on this machine, and decrypt its secrets
    Verify(BackupFile),
    /// Generate a private key for backups, and print its public key
    Key {
        /// File for the private key
        #[arg(long, short, value_name = "FILE")]
        output: PathBuf,
    },
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    cluster: super::SpecArgs,
    /// File of public keys, one per line, from `backup key` or `age-keygen -pq`
    #[arg(long, short, value_name = "FILE")]
    recipients: PathBuf,
    /// Output file; default: standard output
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Write the backup to this directory, and keep only the newest seven there
    #[arg(
        long = "directory",
        alias = "folder",
        value_name = "DIR",
        conflicts_with = "output"
    )]
    folder: Option<PathBuf>,
    /// Run locally on this master; does nothing unless it is the etcd leader
    #[arg(long, value_name = "HOST", hide = true)]
    here: Option<String>,
    /// With --here: pipe the backup to `backup.command`
    #[arg(long, requires = "here", conflicts_with_all = ["output", "folder"], hide = true)]
    to_command: bool,
    /// Use the snapshot that `apply` saved before the last upgrade or etcd membership change, not the current state
    #[arg(long = "pre-change", alias = "kept")]
    kept: bool,
}

/// A backup, how to read it, and the cluster that it is of.
#[derive(Debug, Args)]
pub(super) struct BackupFile {
    /// Backup file
    pub(super) backup: PathBuf,
    /// File with a private key that decrypts the backup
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
            let bundle =
                bundle.context("verification needs the etcd from a bundle: use --bundle")?;
            let (manifest, secrets) =
                trial::verify(&args.backup, &args.identity, &Bundle::open(&bundle)?)?;
            let (described, count) = (told(&manifest), secrets.readable);
            output::print(&format!(
                "verified: {described}; {count} secrets decrypted\n"
            ))?;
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
                bail!(
                    "{} already exists, and existing backups may need that key: choose another \
                     path",
                    name()
                );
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
        bail!(
            "refusing to write a backup to a terminal: use --output FILE, or pipe it to a command"
        );
    }
    let mut environment = args.cluster.interruptible(false)?;
    spec.workers.clear();
    let site = match &args.here {
        None => Site::reach_masters(&spec, &environment)?,
        Some(host) => {
            spec.masters.retain(|it| it.name == *host);
            environment.client.is_here = true;
            let site = Site::connect(&spec, None, &environment)?;
            if !etcd::is_led_by(&site, host)? {
                output::complain(
                    "skipped: another master is the etcd leader and takes the backup\n",
                );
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
            Err(_) if is_classic(line) => bail!(
                "{name}:{}: classic (X25519) age recipients are not supported: create a post-quantum key with \
                 `provisioner backup key` or `age-keygen -pq`",
                number + 1
            ),
            // It may be the key, which nobody is to read in a log.
            Err(_) => bail!(
                "{name}:{}: not an age recipient: `provisioner backup key` prints one",
                number + 1
            ),
        }
    }
    if found.is_empty() {
        bail!("{name} contains no recipients: `provisioner backup key` prints one");
    }
    Ok(found)
}

/// Whether it has the form of what `age-keygen` prints without `-pq`.
fn is_classic(recipient: &str) -> bool {
    recipient.starts_with("age1") && recipient.len() == 62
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_classic_age_recipient_is_rejected_with_the_cause() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = |line: &str| {
            std::fs::write(file.path(), format!("# mine\n{line}\n")).unwrap();
            recipients(file.path()).map(drop).unwrap_err().to_string()
        };
        let classic = error("age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p");
        assert!(classic.contains(":2: classic (X25519) age"), "{classic}");
        let other = error("age1pq1truncated");
        assert!(other.contains(":2: not an age recipient"), "{other}");
    }
}
