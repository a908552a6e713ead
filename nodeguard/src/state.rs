//! The last good policy on disk: what the boot unit loads before there is a network.
//!
//! An older program may come upon what a newer one has stored. It passes over what it does not know, so
//! that the node's peers get in after an upgrade was taken back. Hence a rule for whoever adds to it: what
//! the previous release knows of a policy must never let in more than all of it does. Where that cannot be, the format
//! counts up, and older programs shut what is isolated. For that they look for ports whatever the format: an isolated
//! port always stands in an object of its own, under `port`.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use config::guard::Protocol;
use daemon::files::Replacement;
use daemon::stored::{Migration, Migrations};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::policy::{GuardedPort, Owner, Policy};

/// The file in the state folder.
const FILE: &str = "policy.json";

/// The formats of a policy. A newer one is not understood.
const MIGRATIONS: Migrations = Migrations(&[
    Migration::Adds("`inbound`"),
    Migration::Adds("`to` in `inbound.expose`"),
    Migration::Adds("`inbound.deny_list`"),
]);

/// No file of this kind is longer; what is longer is not read into memory.
const MAX_BYTES: u64 = 64 << 20;

/// Where the last good policy is kept.
#[derive(Clone, Debug)]
pub struct Store {
    folder: PathBuf,
}

/// A stored policy cannot be had, or a policy cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The file system refuses.
    #[error("{}: {source}", path.display())]
    Io {
        /// Which file or folder.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The file is there, and is not what this program writes.
    #[error("{}: is not a valid nodeguard policy: {reason}", path.display())]
    Damaged {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

#[derive(Serialize, Deserialize)]
struct Stored<P> {
    format: u32,
    policy: P,
}

/// An isolated port as any format has it.
#[derive(Deserialize)]
struct NamedPort {
    port: u16,
    protocol: Option<Protocol>,
    name: Option<String>,
    on: Option<Owner>,
}

impl Store {
    /// A store in this folder, which need not exist yet.
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
        }
    }

    /// The last good policy; `None` if none was ever stored.
    ///
    /// # Errors
    /// If there is one and it cannot be read.
    pub fn load(&self) -> Result<Option<Policy>, StateError> {
        let path = self.folder.join(FILE);
        let io = |source| StateError::Io {
            path: path.clone(),
            source,
        };
        let damaged = |reason: String| StateError::Damaged {
            path: path.clone(),
            reason,
        };
        let size = match fs::metadata(&path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io(error)),
        };
        if size > MAX_BYTES {
            return Err(damaged(format!("it is too large ({size} bytes)")));
        }
        let bytes = fs::read(&path).map_err(io)?;
        let Stored::<&RawValue> { format, policy } =
            serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
        let policy = MIGRATIONS.decode(format, policy.get().as_bytes());
        policy.map(Some).map_err(|error| damaged(error.to_string()))
    }

    /// Every isolated port that the file names, whatever else may be wrong with it: what was shut once is not opened
    /// because a policy cannot be read.
    #[must_use]
    pub fn ports_named(&self) -> Vec<GuardedPort> {
        let path = self.folder.join(FILE);
        if fs::metadata(&path).map_or(0, |it| it.len()) > MAX_BYTES {
            return Vec::new();
        }
        let bytes = fs::read(path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let objects = text.split('{').filter_map(|it| it.split_once('}'));
        objects
            .filter_map(|(fields, _)| serde_json::from_str(&format!("{{{fields}}}")).ok())
            .map(|port: NamedPort| GuardedPort {
                name: port.name.unwrap_or_else(|| format!("port-{}", port.port)),
                port: port.port,
                protocol: port.protocol,
                on: port.on.unwrap_or(Owner::Nodes),
            })
            .collect()
    }

    /// Stores a policy so that a power cut leaves either the old one or the new one.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn save(&self, policy: &Policy) -> Result<(), StateError> {
        let path = self.folder.join(FILE);
        let stored = Stored {
            format: MIGRATIONS.newest(),
            policy,
        };
        let save = || -> io::Result<()> {
            if !self.folder.is_dir() {
                fs::create_dir_all(&self.folder)?;
                // Peers and ports are no secret, but nobody else's business either.
                fs::set_permissions(&self.folder, Permissions::from_mode(0o700))?;
            }
            let mut file = Replacement::begin(&path, 0o600)?;
            file.write_all(&serde_json::to_vec_pretty(&stored)?)?;
            file.finish()
        };
        save().map_err(|source| StateError::Io {
            path: path.clone(),
            source,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_released_versions_stored_is_enforced() {
        let stored = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/released/82a4f51/policy.json"
        );
        let folder = tempfile::tempdir().unwrap();
        fs::copy(stored, folder.path().join(FILE)).unwrap();
        let policy = Store::new(folder.path()).load().unwrap().unwrap();
        assert_eq!((&*policy.cluster, &*policy.node), ("acme-7", "worker-1"));
        assert!(policy.peers() > 0 && policy.isolated().len() > 10);
        // And is what this version stores: no word of it got lost.
        let text = fs::read_to_string(stored).unwrap();
        let stored: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(stored["policy"], serde_json::to_value(&policy).unwrap());
    }

    #[test]
    fn what_a_newer_version_adds_is_passed_over() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path());
        let policy = Policy::shut("acme", "w1", None);
        store.save(&policy).unwrap();
        let file = folder.path().join(FILE);
        let text = fs::read_to_string(&file).unwrap();
        let newer = text
            .replace("\"format\": 4,", "\"format\": 4, \"by\": \"2.0\",")
            .replace("\"cluster\":", "\"zones\": [], \"cluster\":")
            .replace("\"port\":", "\"rate\": 7, \"port\":");
        assert!(newer.matches("rate").count() > 5 && newer.contains("zones"));
        fs::write(&file, newer).unwrap();
        assert_eq!(store.load().unwrap(), Some(policy));
    }

    #[test]
    fn ports_are_found_whatever_the_format_and_however_it_ends() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(folder.path());
        assert_eq!(store.ports_named(), []);
        let exporter = GuardedPort {
            port: 9100,
            protocol: Some(Protocol::Tcp),
            name: "exporter".to_owned(),
            on: Owner::Nodes,
        };
        let policy = Policy::shut("acme", "w1", None).with_ports([exporter.clone()]);
        store.save(&policy).unwrap();
        let file = folder.path().join(FILE);
        let text = fs::read_to_string(&file).unwrap();
        let cut = text.find("\"nodes\": {").unwrap();
        for other in [
            text.replace("\"format\": 4", "\"format\": 2"),
            text.replace("\"ports\"", "\"doors\""),
            text[..cut].to_owned(),
        ] {
            fs::write(&file, other).unwrap();
            let named = store.ports_named();
            assert_eq!(named, policy.ports);
            // Nothing stands twice, and the roles' are theirs.
            let shut = Policy::shut("acme", "w1", None).with_ports(named);
            assert_eq!(shut.ports, policy.ports);
        }
    }

    #[test]
    fn what_was_stored_comes_back_and_damage_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::new(&folder.path().join("state"));
        assert_eq!(store.load().unwrap(), None, "never stored");
        let policy = Policy::shut("acme", "w1", None);
        store.save(&policy).unwrap();
        assert_eq!(store.load().unwrap(), Some(policy));

        let file = folder.path().join("state").join(FILE);
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = fs::read_to_string(&file).unwrap();
        for (damage, says) in [
            (text.replace("\"format\": 4", "\"format\": 5"), "format 5"),
            (text[..text.len() / 2].to_owned(), "EOF"),
            (String::new(), "EOF"),
        ] {
            fs::write(&file, damage).unwrap();
            let error = store.load().unwrap_err().to_string();
            assert!(
                error.contains(says) && error.contains("policy.json"),
                "{error}"
            );
        }
    }
}
