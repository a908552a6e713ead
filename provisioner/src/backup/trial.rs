//! Verifies a backup: restores it into a temporary etcd on this machine, and reads it.
//!
//! A tenant that is root on its single host can craft the snapshot, so only sandboxed processes open it.

mod client;

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use agent::component::Shared;
use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::statvfs::FsFlags;
use nix::unistd::{AccessFlags, access};
use sandbox::{Process, Sandbox};
use tokio::time::sleep;

use self::client::Client;
use super::archive::{self, Backup, Manifest};
use super::secrets::{self, Checker, Tally};
use crate::host::environment::CancelToken;
use crate::model::bundle::Bundle;
use crate::model::pki::Keyring;
use crate::model::stack;
use crate::model::untrusted;

/// For the whole verification.
const TIMEOUT: Duration = Duration::from_mins(15);
/// Until etcd's first response.
const START_TIMEOUT: Duration = Duration::from_mins(2);
/// The memory and the disk space that an empty snapshot gets.
const BASE_BYTES: u64 = 1 << 30;
/// How much is extracted between two checks for cancellation.
const CHUNK_BYTES: u64 = 16 << 20;
/// The default URLs name localhost, which the sandbox cannot resolve.
const RESTORE: [&str; 5] = [
    "snapshot",
    "restore",
    "etcd.db",
    "--initial-cluster=default=http://127.0.0.1:2380",
    "--initial-advertise-peer-urls=http://127.0.0.1:2380",
];

/// How a backup is verified.
#[derive(Default)]
pub(crate) struct Trial {
    /// Whether to fail on a system that has no sandbox.
    pub(crate) requires_sandbox: bool,
    pub(crate) cancel: CancelToken,
}

/// Verifies a backup for an operator's command.
pub(crate) fn verify(file: &Path, identity: &Path, bundle: &Bundle) -> Result<(Manifest, Tally)> {
    Trial::default().run(file, identity, bundle)
}

/// A temporary directory for a snapshot.
pub(crate) fn private_directory() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .prefix("gatehouse-backup-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(match std::env::var_os("TMPDIR") {
            Some(chosen) => chosen,
            None => off_memory("/tmp", "/var/tmp").into(),
        })
}

/// Prefers `other` if `usual` is a tmpfs, as Debian 13's `/tmp` is: there the snapshot and its restored copy would take memory.
fn off_memory<'a>(usual: &'a str, other: &'a str) -> &'a str {
    let is_tmpfs = statfs(usual).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC);
    let is_usable = statfs(other).is_ok_and(|it| !it.flags().contains(FsFlags::ST_NOEXEC))
        && access(other, AccessFlags::W_OK).is_ok();
    if is_tmpfs && is_usable { other } else { usual }
}

impl Trial {
    /// Restores the backup with the binaries of a bundle, and decrypts its secrets.
    pub(crate) fn run(
        &self,
        file: &Path,
        identity: &Path,
        bundle: &Bundle,
    ) -> Result<(Manifest, Tally)> {
        let deadline = Instant::now() + TIMEOUT;
        // Everything in here is as secret as the backup.
        let directory = private_directory()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        archive::read(file, identity, |backup, snapshot| {
            let mut copy = fs::File::create(directory.path().join("etcd.db"))?;
            while io::copy(&mut Read::take(&mut *snapshot, CHUNK_BYTES), &mut copy)
                .context("extract the snapshot")?
                > 0
            {
                self.cancel.check()?;
                self.check_free_space(directory.path(), copy.metadata()?.len())?;
            }
            let bytes = copy.metadata()?.len();
            let sandbox = Sandbox {
                directory: directory.path(),
                memory_bytes: BASE_BYTES + bytes,
                // The snapshot and its restored copy.
                disk_bytes: BASE_BYTES + 2 * bytes,
                deadline,
                allows_unconfined: !self.requires_sandbox,
            };
            let restorer = install(bundle, directory.path())?;
            let tally = runtime.block_on(self.restore_and_read(sandbox, backup, restorer))?;
            Ok((backup.manifest.clone(), tally))
        })
    }

    /// Fails unless the disk has room for all that the sandbox may add to a tenant's snapshot of this size. The broker shares that
    /// disk with etcd and the router.
    fn check_free_space(&self, directory: &Path, snapshot_bytes: u64) -> Result<()> {
        let disk = nix::sys::statvfs::statvfs(directory)?;
        let available = disk.blocks_available() * disk.fragment_size();
        let needed = BASE_BYTES + snapshot_bytes;
        ensure!(
            !self.requires_sandbox || available >= needed,
            "{} has {} free, and the verification needs at least {}: free some space",
            directory.display(),
            indicatif::HumanBytes(available),
            indicatif::HumanBytes(needed)
        );
        Ok(())
    }

    async fn restore_and_read(
        &self,
        sandbox: Sandbox<'_>,
        backup: &Backup,
        restorer: &str,
    ) -> Result<Tally> {
        let parts = backup.keys.iter();
        let keys = Keyring::read(&parts.map(|(it, text)| (*it, text.to_string())).collect())?;
        let checker = Checker::new(keys.text(Shared::Encryption))?;
        let client = Client::prepare(sandbox.directory, &keys)?;
        let start = |binary: &str, arguments: &[&str]| {
            let process = sandbox.spawn(binary, &[arguments, &["--data-dir=data"]].concat());
            process.with_context(|| format!("cannot start {binary}"))
        };
        let mut restore = start(restorer, &RESTORE)?;
        ensure!(
            self.supervise(&mut restore).await?.success(),
            "etcd cannot restore the snapshot: {}",
            last_line(&restore)?
        );
        let mut etcd = start("etcd", client::SERVER_ARGUMENTS)?;
        tokio::select! {
            tally = read(&client, &backup.manifest, checker) => tally,
            status = self.supervise(&mut etcd) => {
                bail!("the restored etcd does not respond ({}): {}", status?, last_line(&etcd)?)
            }
        }
    }

    /// Waits for the exit, a limit or a cancellation.
    async fn supervise(&self, process: &mut Process<'_>) -> Result<ExitStatus> {
        loop {
            self.cancel.check()?;
            if let Some(status) = process.poll()? {
                return Ok(status);
            }
            sleep(sandbox::POLL).await;
        }
    }
}

/// Copies etcd and the binary that restores snapshots, and returns the latter's name.
fn install(bundle: &Bundle, directory: &Path) -> Result<&'static str> {
    let etcd = bundle.item("etcd");
    let restorer = match etcd.is_some_and(|it| stack::needs_etcdutl(&it.version)) {
        true => "etcdutl",
        false => "etcdctl",
    };
    for binary in ["etcd", restorer] {
        let item = bundle.item(binary);
        let item = item.with_context(|| format!("the bundle lacks {binary}"))?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o700);
        io::copy(
            &mut bundle.reader(item)?,
            &mut options.open(directory.join(binary))?,
        )?;
    }
    Ok(restorer)
}

async fn read(client: &Client, manifest: &Manifest, mut checker: Checker) -> Result<Tally> {
    let began = Instant::now();
    let count = loop {
        match client.count().await {
            Err(_) if began.elapsed() < START_TIMEOUT => sleep(sandbox::POLL).await,
            count => break count.context("the restored etcd does not respond")?,
        }
    };
    let expected = manifest.keys;
    ensure!(
        count == expected,
        "the restored etcd has {count} keys, not {expected}"
    );
    // `0` follows `/`.
    let end = secrets::PREFIX.trim_end_matches('/').to_owned() + "0";
    let mut start = secrets::PREFIX.as_bytes().to_vec();
    loop {
        let page = client.page(&start, end.as_bytes()).await;
        let page = page.context("cannot read the backup's secrets")?;
        for entry in page.kvs {
            checker.check(&entry.key, &entry.value)?;
            start = entry.key;
            start.push(0);
        }
        if !page.more {
            return Ok(checker.tally);
        }
    }
}

fn last_line(process: &Process<'_>) -> Result<String> {
    let output = process.output()?;
    let last = output.lines().rev().find(|it| !it.trim().is_empty());
    Ok(untrusted::line(last.unwrap_or("no output")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_needs_room_for_the_restored_snapshot() {
        let unattended = Trial {
            requires_sandbox: true,
            ..Trial::default()
        };
        let error = unattended
            .check_free_space(Path::new("/"), 1 << 60)
            .unwrap_err();
        assert!(error.to_string().ends_with("free some space"), "{error}");
        Trial::default()
            .check_free_space(Path::new("/"), 1 << 60)
            .unwrap();
    }

    #[test]
    fn a_tmpfs_is_avoided_if_there_is_another_directory() {
        let disk = env!("OUT_DIR");
        assert_eq!(off_memory("/dev/shm", disk), disk);
        assert_eq!(off_memory("/dev/shm", "/nonexistent"), "/dev/shm");
    }
}
