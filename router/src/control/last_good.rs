//! What was last good of each pair of certificates and each route file, on disk: a start beside a
//! broken one serves it.
//!
//! Below `state` every configuration has a folder, and in it every pair and route file a file of its
//! own, mode 0600 in a folder of mode 0700: private keys are among them. A line about it, then the
//! content of the files that it was read from, one after the other. Files are put in place whole, and
//! one that is damaged, or of another version, is as good as none.
//!
//! The last good addresses of endpoints' DNS names are in the same directory, as JSON.
//!
//! Keys that lie in memory alone (tmpfs, as Kubernetes mounts Secrets) are not written to a disk.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use aws_lc_rs::digest::{Context, SHA256, digest};
use config::net::HostName;
use daemon::files::Replacement;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use registry_client::hex::to_hex;
use serde::{Deserialize, Serialize};

use super::resolver::Addresses;
use crate::system::state_files::create_directory;

/// Of what is written. What reads the next one reads this one as well, or a broken file takes a host
/// off the air with an upgrade.
const VERSION: u32 = 1;
/// More than any pair or route file with its authorities.
const MOST_BYTES: u64 = 64 << 20;
/// Names the configuration that a folder is for.
const OWNER: &str = "configuration";
const ADDRESSES: &str = "addresses.json";

/// Something that is good or broken as a whole, and the files that it is read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) name: String,
    /// In the order that [`digest_of`] takes them.
    pub(super) files: Vec<PathBuf>,
    pub(super) digest: [u8; 32],
}

impl Unit {
    /// What is broken now: whatever is kept of it goes on being kept.
    pub(super) fn as_it_is(name: String) -> Self {
        Self {
            name,
            files: Vec::new(),
            digest: [0; 32],
        }
    }
}

/// Files and what they held.
pub(super) type Contents = Vec<(PathBuf, Vec<u8>)>;

#[derive(Debug, Serialize, Deserialize)]
struct Head {
    version: u32,
    unit: String,
    files: Vec<Part>,
    /// Of everything that follows, in hexadecimal.
    sha256: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Part {
    path: PathBuf,
    bytes: usize,
}

/// What was last good under one configuration.
#[derive(Clone, Debug)]
pub(super) struct LastGood {
    folder: PathBuf,
    configuration: PathBuf,
}

/// Tells contents apart: every one but the last with its length in front.
pub(super) fn digest_of<'a>(contents: impl IntoIterator<Item = &'a [u8]>) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    let mut contents = contents.into_iter().peekable();
    while let Some(content) = contents.next() {
        if contents.peek().is_some() {
            context.update(&(content.len() as u64).to_be_bytes());
        }
        context.update(content);
    }
    let mut digest = [0; 32];
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

/// The unit of a pair of certificates.
pub(super) fn pair_unit(pair: &str) -> String {
    format!("pair {pair}")
}

/// The unit of a route file.
pub(super) fn routes_unit(file: &Path) -> String {
    // Wherever the process was started. Links stay: the file behind a Kubernetes mount's is another
    // one with every change.
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    format!("routes {}", file.display())
}

impl LastGood {
    /// Of the configuration in this file. Opens and makes nothing.
    pub(super) fn new(state: &Path, configuration: &Path) -> Self {
        let configuration =
            std::path::absolute(configuration).unwrap_or_else(|_| configuration.to_owned());
        let name = short_name(configuration.as_os_str().as_encoded_bytes());
        Self {
            folder: state.join("last-good").join(name),
            configuration,
        }
    }

    /// What was last good of a unit; `None` if nothing was, or it cannot be read.
    pub(super) fn load(&self, unit: &str) -> Option<Contents> {
        let file = self.place(unit);
        match read(&file, unit) {
            Ok(contents) => Some(contents),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                let file = file.display();
                tracing::warn!(%file, %error, unit, "cannot read the last good configuration");
                None
            }
        }
    }

    /// The saved addresses of DNS names; none if they cannot be read.
    pub(super) fn addresses(&self) -> Addresses {
        let consequence = "endpoints with DNS names wait for the resolver";
        let saved = daemon::stored::read_or_report(&self.folder.join(ADDRESSES), consequence);
        let saved: HashMap<String, Vec<IpAddr>> = saved.unwrap_or_default();
        saved
            .into_iter()
            .filter_map(|(name, it)| Some((HostName::parse(&name).ok()?, it)))
            .collect()
    }

    fn save_addresses(&self, addresses: &Addresses) -> io::Result<()> {
        let mut addresses = addresses.clone();
        addresses.retain(|_, it| !it.is_empty());
        if self.addresses() == addresses {
            return Ok(());
        }
        let by_name: HashMap<_, _> = addresses
            .iter()
            .map(|(name, it)| (name.as_str(), it))
            .collect();
        let mut file = Replacement::begin(&self.folder.join(ADDRESSES), 0o600)?;
        file.write_all(&serde_json::to_vec(&by_name)?)?;
        file.finish()
    }

    fn place(&self, unit: &str) -> PathBuf {
        self.folder.join(short_name(unit.as_bytes()))
    }

    /// Starts to write down what is good, whenever told, on a thread of its own: a disk may be slow. It
    /// ends when nobody can tell it any more.
    pub(super) fn keep(self) -> Option<Keeping> {
        let (sender, units) = mpsc::channel::<Update>();
        let keeping = move || {
            let mut keeper = Keeper {
                last_good: self,
                written: HashMap::new(),
                told: None,
            };
            while let Ok(first) = units.recv() {
                let waiting = Vec::from_iter([first].into_iter().chain(units.try_iter()));
                // A list of all units replaces whatever came before it.
                let start = waiting.iter().rposition(|it| it.0.is_complete).unwrap_or(0);
                waiting[start..].iter().for_each(|it| keeper.write(it));
            }
        };
        let thread = thread::Builder::new().name("last-good".to_owned());
        match thread.spawn(keeping) {
            Ok(thread) => Some(Keeping {
                units: Some(sender),
                thread: Some(thread),
                is_stopped: AtomicBool::new(false),
            }),
            Err(error) => {
                tracing::warn!(%error, "cannot save the last good configuration for the next start");
                None
            }
        }
    }
}

/// What has changed of the units. The default is nothing.
#[derive(Default)]
pub(super) struct Units {
    pub(super) in_force: Vec<Unit>,
    /// The names of those that are gone.
    pub(super) gone: Vec<String>,
    /// Whether every unit that `in_force` lacks is gone.
    pub(super) is_complete: bool,
}

type Update = (Units, Arc<Addresses>);

/// The thread that writes down what is good. Once this is dropped, nothing is written any more.
pub(super) struct Keeping {
    units: Option<mpsc::Sender<Update>>,
    thread: Option<JoinHandle<()>>,
    is_stopped: AtomicBool,
}

impl Keeping {
    /// Ignores all later updates.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Waits for no disk.
    pub(super) fn tell(&self, units: Units, addresses: &Arc<Addresses>) {
        if self.is_stopped.load(Relaxed) {
            return;
        }
        if let Some(sender) = &self.units {
            // The thread is there for as long as this is.
            let _ = sender.send((units, Arc::clone(addresses)));
        }
    }
}

impl Drop for Keeping {
    fn drop(&mut self) {
        self.units = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Keeper {
    last_good: LastGood,
    /// Digests by unit, as far as this process has written or found them.
    written: HashMap<String, [u8; 32]>,
    /// The last error, which is not told twice.
    told: Option<String>,
}

impl Keeper {
    fn write(&mut self, update: &Update) {
        let result = self.try_write(update);
        let error = result.err().map(|error| error.to_string());
        if let Some(error) = &error
            && self.told.as_ref() != Some(error)
        {
            let folder = self.last_good.folder.display();
            tracing::warn!(%folder, error, "cannot save the last good configuration for the next start");
        }
        self.told = error;
    }

    /// Writes what is new and removes what is gone.
    fn try_write(&mut self, (units, addresses): &Update) -> io::Result<()> {
        let folder = &self.last_good.folder;
        if !folder.is_dir() {
            self.written.clear();
            create_directory(folder)?;
        }
        // During an upgrade there are two processes for a while.
        let lock = File::create(folder.join("lock"))?;
        lock.lock()?;
        let owner = folder.join(OWNER);
        if !owner.exists() {
            let mut file = Replacement::begin(&owner, 0o600)?;
            file.write_all(self.last_good.configuration.as_os_str().as_encoded_bytes())?;
            file.finish()?;
            forget_others(folder);
        }
        let mut result = self.last_good.save_addresses(addresses);
        for unit in &units.in_force {
            if self.written.get(&unit.name) == Some(&unit.digest) {
                continue;
            }
            match self.write_unit(unit) {
                Ok(()) => drop(self.written.insert(unit.name.clone(), unit.digest)),
                Err(error) => result = Err(error),
            }
        }
        for name in &units.gone {
            self.written.remove(name);
            let place = self.last_good.place(name);
            if place.exists() {
                fs::remove_file(place)?;
            }
        }
        if units.is_complete {
            self.remove_others(&units.in_force)?;
        }
        result
    }

    fn write_unit(&self, unit: &Unit) -> io::Result<()> {
        if unit.files.is_empty() {
            return Ok(());
        }
        let place = self.last_good.place(&unit.name);
        let digest_in = |contents: &Contents| digest_of(contents.iter().map(|(_, it)| &**it));
        if read(&place, &unit.name).is_ok_and(|known| digest_in(&known) == unit.digest) {
            return Ok(());
        }
        if unit.files.iter().any(|file| is_in_memory(file)) && !is_in_memory(&self.last_good.folder)
        {
            return Ok(());
        }
        let read = unit
            .files
            .iter()
            .map(|file| Ok((file.clone(), fs::read(file)?)));
        let Ok(contents) = read.collect::<io::Result<Contents>>() else {
            // Gone or broken since it was loaded; the next load knows more.
            return Ok(());
        };
        if digest_in(&contents) != unit.digest {
            return Ok(());
        }
        let mut whole = Context::new(&SHA256);
        let parts = contents.iter().map(|(path, content)| {
            whole.update(content);
            Part {
                path: path.clone(),
                bytes: content.len(),
            }
        });
        let files = parts.collect();
        let head = Head {
            version: VERSION,
            unit: unit.name.clone(),
            files,
            sha256: to_hex(whole.finish().as_ref()),
        };
        let mut file = Replacement::begin(&place, 0o600)?;
        serde_json::to_writer(&mut file, &head)?;
        file.write_all(b"\n")?;
        for (_, content) in &contents {
            file.write_all(content)?;
        }
        file.finish()
    }

    fn remove_others(&mut self, units: &[Unit]) -> io::Result<()> {
        let names = units.iter().map(|unit| short_name(unit.name.as_bytes()));
        let wanted: std::collections::HashSet<String> = names.collect();
        for entry in fs::read_dir(&self.last_good.folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if ![OWNER, ADDRESSES, "lock"].contains(&&*name) && !wanted.contains(&name) {
                fs::remove_file(entry.path())?;
            }
        }
        self.written
            .retain(|name, _| wanted.contains(&short_name(name.as_bytes())));
        Ok(())
    }
}

/// Removes what was kept for configurations that are no more: nobody else would remove their keys.
#[expect(
    clippy::disallowed_methods,
    reason = "they are copies of configurations"
)]
fn forget_others(folder: &Path) {
    let siblings = folder.parent().map(fs::read_dir);
    for other in siblings.into_iter().flatten().flatten().flatten() {
        use std::os::unix::ffi::OsStringExt as _;
        let owner = fs::read(other.path().join(OWNER));
        let owner = owner.map(|it| PathBuf::from(std::ffi::OsString::from_vec(it)));
        if owner.is_ok_and(|owner| matches!(owner.try_exists(), Ok(false))) {
            let _ = fs::remove_dir_all(other.path());
        }
    }
}

fn read(file: &Path, unit: &str) -> io::Result<Contents> {
    let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
    let mut file = BufReader::new(File::open(file)?.take(MOST_BYTES));
    let mut head = Vec::new();
    file.read_until(b'\n', &mut head)?;
    let head: Head = serde_json::from_slice(&head)?;
    if head.version != VERSION {
        return Err(invalid("unsupported format version"));
    }
    if head.unit != unit {
        return Err(invalid("it belongs to a different file"));
    }
    let mut rest = Vec::new();
    file.read_to_end(&mut rest)?;
    if to_hex(digest(&SHA256, &rest).as_ref()) != head.sha256 {
        return Err(invalid("it is truncated or corrupt"));
    }
    let mut contents = Vec::new();
    for Part { path, bytes } in head.files {
        if rest.len() < bytes {
            return Err(invalid("it is truncated or corrupt"));
        }
        let after = rest.split_off(bytes);
        contents.push((path, std::mem::replace(&mut rest, after)));
    }
    Ok(contents)
}

/// Whether a file is lost when the machine is switched off.
fn is_in_memory(file: &Path) -> bool {
    statfs(file).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC)
}

fn short_name(of: &[u8]) -> String {
    to_hex(&digest(&SHA256, of).as_ref()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_process_does_not_overwrite_what_is_saved() {
        let state = tempfile::tempdir().unwrap();
        let configuration = tempfile::NamedTempFile::new().unwrap();
        let last_good = LastGood::new(state.path(), configuration.path());
        let addresses = |address: &str| {
            let name = HostName::parse("shop.example.org").unwrap();
            Addresses::from_iter([(name, vec![address.parse().unwrap()])])
        };
        let keeping = last_good.clone().keep().unwrap();
        keeping.tell(Units::default(), &addresses("192.0.2.1").into());
        keeping.stop();
        keeping.tell(Units::default(), &addresses("192.0.2.2").into());
        drop(keeping);
        assert_eq!(last_good.addresses(), addresses("192.0.2.1"));
    }

    #[test]
    fn the_files_and_addresses_that_released_versions_kept_are_read() {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released");
        for (commit, configuration, routes, host, names) in [
            (
                "370a32f",
                "/var/lib/gatehouse/site/router.yaml",
                "routes.d/shop.yaml",
                "shop.example.org",
                0,
            ),
            (
                "9c1b885",
                "/var/lib/site/names.yaml",
                "named.yaml",
                "named.k8s.example.org",
                1,
            ),
        ] {
            let last_good = LastGood::new(
                &released.join(commit).join("router"),
                Path::new(configuration),
            );
            let routes = Path::new(configuration).with_file_name(routes);
            let (path, content) = last_good.load(&routes_unit(&routes)).unwrap().remove(0);
            assert_eq!(path, routes);
            assert!(String::from_utf8(content).unwrap().contains(host));
            assert_eq!(last_good.addresses().len(), names);
        }
    }
}
