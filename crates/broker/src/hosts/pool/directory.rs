//! The state directory: the leases, their lock, and one lock per host for its hooks.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use daemon::files::{self, ReadProblem, Replacement};
use nix::libc::O_NOFOLLOW;
use serde::{Deserialize, Serialize};

use super::PoolError;
use super::leases::{Leases, Record};

/// Format 1 lacks `released`, and format 2 `seen_keys`.
const FORMAT: u32 = 3;
const MAX_STATE_BYTES: u64 = 64 * 1024 * 1024;
const LEASES: &str = "leases.json";
/// Exists once the leases have been written, and so tells a lost file from a new pool.
const MARKER: &str = "initialized";

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    format: u32,
    hosts: T,
}

/// The state directory, locked until this is dropped.
pub(super) struct Directory<'a> {
    path: &'a Path,
    _lock: File,
}

impl<'a> Directory<'a> {
    /// Waits for the lock, which no process holds for longer than a read and a write.
    pub(super) fn lock(path: &'a Path) -> Result<Self, PoolError> {
        create(path).map_err(|it| failed("create", path, it))?;
        let file = path.join("leases.lock");
        let lock = open(&file).and_then(|it| it.lock().map(|()| it));
        let _lock = lock.map_err(|it| failed("lock", &file, it))?;
        Ok(Self { path, _lock })
    }

    /// Applies `change` to the leases. They are on disk when this succeeds, and unchanged if `change` fails.
    pub(super) fn update<T>(
        &self,
        change: impl FnOnce(&mut Leases) -> Result<T, PoolError>,
    ) -> Result<T, PoolError> {
        let file = self.path.join(LEASES);
        let damaged = |problem| PoolError::Storage(format!("{} {problem}", file.display()));
        let before = self.read(&file).map_err(damaged)?;
        let leases = before.as_deref().map(decode).transpose();
        let mut leases = leases.map_err(damaged)?.unwrap_or_default();
        let result = change(&mut leases)?;
        self.write(&file, &leases, before.as_deref())
            .map_err(|it| failed("write", &file, it))?;
        Ok(result)
    }

    /// Takes a host's hook lock; `None` if one of its hooks is running. Since this needs the directory's lock, a
    /// mere probe is never mistaken for a hook.
    pub(super) fn lock_host(&self, name: &str) -> Result<Option<File>, PoolError> {
        let file = self.path.join(format!("hook-{name}.lock"));
        let lock = open(&file).map_err(|it| failed("open", &file, it))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed("lock", &file, error)),
        }
    }

    /// As [`Self::lock_host`], but a running hook is an error.
    pub(super) fn lock_idle_host(&self, name: &str) -> Result<File, PoolError> {
        self.lock_host(name)?.ok_or_else(|| {
            PoolError::Rejected(format!(
                "a hook for {name} is still running: wait, or end the processes that have {}/hook-{name}.lock open",
                self.path.display()
            ))
        })
    }

    fn read(&self, file: &Path) -> Result<Option<Vec<u8>>, String> {
        match files::read_with_mode(file, MAX_STATE_BYTES) {
            Ok((bytes, _)) => Ok(Some(bytes)),
            Err(ReadProblem::Unreadable(error)) if error.kind() == ErrorKind::NotFound => {
                match self.path.join(MARKER).try_exists() {
                    Ok(false) => Ok(None),
                    _ => Err(format!("is missing: {RECOVERY}")),
                }
            }
            Err(problem) => Err(problem.to_string()),
        }
    }

    fn write(&self, file: &Path, leases: &Leases, before: Option<&[u8]>) -> io::Result<()> {
        let mut bytes = serde_json::to_vec_pretty(&Stored {
            format: FORMAT,
            hosts: &leases.0,
        })?;
        bytes.push(b'\n');
        if bytes.len() as u64 > MAX_STATE_BYTES {
            return Err(ErrorKind::FileTooLarge.into());
        }
        if before == Some(bytes.as_slice()) {
            // The call that this one repeats may have been killed between its rename and its sync.
            File::open(self.path)?.sync_all()?;
        } else {
            let mut replacement = Replacement::begin_owners(file)?;
            replacement.write_all(&bytes)?;
            replacement.finish()?;
        }
        open(&self.path.join(MARKER)).map(drop)
    }
}

/// The leases, if they can be read. It needs no lock, because the file is replaced atomically.
pub(super) fn peek(directory: &Path) -> Option<Leases> {
    let (bytes, _) = files::read_with_mode(&directory.join(LEASES), MAX_STATE_BYTES).ok()?;
    decode(&bytes).ok()
}

const RECOVERY: &str = "see \"Lost state\" in docs/operator/broker/host-providers.md";

fn decode(bytes: &[u8]) -> Result<Leases, String> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let corrupt = |error| format!("is corrupt ({error}): {RECOVERY}");
    let Header { format } = serde_json::from_slice(bytes).map_err(corrupt)?;
    if !(1..=FORMAT).contains(&format) {
        return Err(format!(
            "has format {format}, but this version reads format {FORMAT}: upgrade the provisioner"
        ));
    }
    let stored: Stored<Vec<Record>> = serde_json::from_slice(bytes).map_err(corrupt)?;
    Ok(Leases(stored.hosts))
}

/// What root creates here belongs to the parent directory's owner, so an operator's command does not lock the broker out.
fn create(directory: &Path) -> io::Result<()> {
    if directory.try_exists()? {
        return Ok(());
    }
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    let created = File::options()
        .read(true)
        .custom_flags(O_NOFOLLOW)
        .open(directory)?;
    files::give_to_folders_owner(&created, directory)?;
    File::open(directory.join(".."))?.sync_all()
}

/// Opens or creates an empty file, with the ownership rule of [`create`].
fn open(file: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).mode(0o600).custom_flags(O_NOFOLLOW);
    match options.clone().create_new(true).open(file) {
        Ok(created) => files::give_to_folders_owner(&created, file).map(|()| created),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => options.open(file),
        Err(error) => Err(error),
    }
}

fn failed(action: &str, path: &Path, error: io::Error) -> PoolError {
    PoolError::Storage(format!("cannot {action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_keeps_opening() {
        let stored = br#"{"format": 1, "hosts": [{
            "name": "a", "address": "10.0.0.1", "ssh": {"port": 2222}, "size": "large", "host_key": null,
            "configured_size": "small", "configured_host_key": null,
            "state": {"leased": {"cluster": "k1", "key": "k1-master-1", "tenant": "acme"}}
        }]}"#;
        assert_eq!(decode(stored).unwrap().list("k1")[0].id, "a");
    }
}
