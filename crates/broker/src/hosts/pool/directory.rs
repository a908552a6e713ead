//! The state directory: the leases unless etcd has them, their lock, and one lock per host for its hooks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use config::broker::Program;
use config::pool::PoolFile;
use config::router::RegistryStore;
use daemon::files::{self, ReadProblem, Replacement};
use daemon::stored::DecodeError;
use nix::libc::O_NOFOLLOW;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::PoolError;
use super::etcd::SharedLeases;
use super::leases::{FORMAT, Leases, MIGRATIONS, Record, RunningHook};
use crate::model::clock::{self, Millis};

/// Covers the grace period of a hook's timeout, and the difference between two hosts' clocks.
const HOOK_MARGIN: Millis = 60_000;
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
    shared: Option<SharedLeases>,
    /// The hosts whose hooks may be running on other machines, with those machines.
    remote_hooks: RefCell<BTreeMap<String, String>>,
    _lock: File,
}

impl<'a> Directory<'a> {
    /// Waits for the lock, which no process holds for longer than a read and a write.
    pub(super) fn lock(pool: &'a PoolFile) -> Result<Self, PoolError> {
        let path = &*pool.state;
        let shared = match &pool.store {
            RegistryStore::Embedded => None,
            RegistryStore::Etcd(config) => Some(SharedLeases::open(config)?),
        };
        create(path).map_err(|it| failed("create", path, it))?;
        let file = path.join("leases.lock");
        let lock = open(&file).and_then(|it| it.lock().map(|()| it));
        let _lock = lock.map_err(|it| failed("lock", &file, it))?;
        Ok(Self {
            path,
            shared,
            remote_hooks: RefCell::default(),
            _lock,
        })
    }

    /// Applies `change` to the leases. They are on disk when this succeeds, and unchanged if `change` fails.
    pub(super) fn update<T>(
        &self,
        change: impl FnOnce(&mut Leases) -> Result<T, PoolError>,
    ) -> Result<T, PoolError> {
        let Some(shared) = &self.shared else {
            let (before, leases) = self.read_file()?;
            let mut leases = leases.unwrap_or_default();
            let result = change(&mut leases)?;
            let file = self.path.join(LEASES);
            self.write(&file, &leases, before.as_deref())
                .map_err(|it| failed("write", &file, it))?;
            return Ok(result);
        };
        let before = shared.read()?;
        let mut leases = self.shared_leases(&before)?;
        let result = change(&mut leases)?;
        shared.write(&before, &leases, false)?;
        self.mark_used().map(|()| result)
    }

    /// The leases as they are stored.
    pub(super) fn leases(&self) -> Result<Leases, PoolError> {
        match &self.shared {
            Some(shared) => self.shared_leases(&shared.read()?),
            None => Ok(self.read_file()?.1.unwrap_or_default()),
        }
    }

    /// Copies the file's leases to an etcd that has none, and renames the file. Returns whether there was one.
    pub(super) fn migrate(&self) -> Result<bool, PoolError> {
        let shared = self.shared.as_ref().ok_or_else(|| {
            PoolError::Rejected(
                "the pool has no etcd to move its leases to: set `store.etcd`".to_owned(),
            )
        })?;
        let file = self.path.join(LEASES);
        if !file.try_exists().map_err(|it| failed("read", &file, it))? {
            return Ok(false);
        }
        let (stored, leases) = (shared.read()?, self.read_file()?.1.unwrap_or_default());
        if stored.leases()?.is_none() {
            shared.write(&stored, &leases, true)?;
        } else if stored.leases()?.is_some_and(|it| !it.covers(&leases)) {
            return Err(PoolError::Rejected(format!(
                "etcd has other leases than {}: choose another `store.etcd.prefix`, or delete the file if it is outdated",
                file.display()
            )));
        }
        self.mark_used()?;
        let renamed = fs::rename(&file, file.with_extension("json.migrated"));
        renamed
            .map(|()| true)
            .map_err(|it| failed("rename", &file, it))
    }

    /// What other machines must know of a hook that is about to run here.
    pub(super) fn announce(&self, hook: &Program) -> Option<RunningHook> {
        self.shared.as_ref().map(|_| RunningHook {
            machine: machine(),
            until: clock::after(clock::now() + HOOK_MARGIN, hook.timeout),
        })
    }

    fn shared_leases(&self, stored: &super::etcd::Stored) -> Result<Leases, PoolError> {
        let has = |name| self.path.join(name).exists();
        if has(LEASES) {
            return Err(PoolError::Storage(format!(
                "the leases are still in {}: run `provisioner pool migrate`",
                self.path.display()
            )));
        }
        let leases = match stored.leases()? {
            Some(leases) => leases,
            None if stored.is_empty() && !has(MARKER) => Leases::default(),
            None => {
                return Err(PoolError::Storage(format!(
                    "the leases are missing from etcd: {RECOVERY}"
                )));
            }
        };
        self.remote_hooks
            .replace(leases.hooks_elsewhere(&machine(), clock::now()));
        Ok(leases)
    }

    fn mark_used(&self) -> Result<(), PoolError> {
        let marker = self.path.join(MARKER);
        open(&marker)
            .map(drop)
            .map_err(|it| failed("create", &marker, it))
    }

    /// The file's content, and its leases.
    fn read_file(&self) -> Result<(Option<Vec<u8>>, Option<Leases>), PoolError> {
        let file = self.path.join(LEASES);
        let damaged = |problem| PoolError::Storage(format!("{} {problem}", file.display()));
        let bytes = self.read(&file).map_err(damaged)?;
        let leases = bytes.as_deref().map(decode).transpose().map_err(damaged)?;
        Ok((bytes, leases))
    }

    /// Takes a host's hook lock; `None` if one of its hooks is running. Since this needs the directory's lock, a
    /// mere probe is never mistaken for a hook.
    pub(super) fn lock_host(&self, name: &str) -> Result<Option<File>, PoolError> {
        if self.remote_hooks.borrow().contains_key(name) {
            return Ok(None);
        }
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
        if let Some(machine) = self.remote_hooks.borrow().get(name) {
            return Err(PoolError::Rejected(format!(
                "a hook for {name} may still be running on {machine}: wait until it finishes or times out"
            )));
        }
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
        let bytes = encode(leases);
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

/// The content of the leases' file.
pub(super) fn encode(leases: &Leases) -> Vec<u8> {
    let stored = Stored {
        format: FORMAT,
        hosts: &leases.0,
    };
    let mut bytes = serde_json::to_vec_pretty(&stored).expect("a record has text keys");
    bytes.push(b'\n');
    bytes
}

fn machine() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname");
    name.unwrap_or_default().trim().to_owned()
}

const RECOVERY: &str = "see \"Lost state\" in docs/operator/broker/host-providers.md";

pub(super) fn decode(bytes: &[u8]) -> Result<Leases, String> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let corrupt = |error: DecodeError| format!("is corrupt ({error}): {RECOVERY}");
    let Header { format } = serde_json::from_slice(bytes).map_err(|it| corrupt(it.into()))?;
    if !(1..=FORMAT).contains(&format) {
        return Err(format!(
            "has format {format}, but this version reads format {FORMAT}: upgrade the provisioner"
        ));
    }
    let stored: Stored<Vec<&RawValue>> =
        serde_json::from_slice(bytes).map_err(|it| corrupt(it.into()))?;
    let hosts = stored.hosts.iter();
    let records = hosts.map(|it| MIGRATIONS.decode::<Record>(format, it.get().as_bytes()));
    Ok(Leases(records.collect::<Result<_, _>>().map_err(corrupt)?))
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
