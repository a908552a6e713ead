//! What the agent does only on an edge host.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Where consistent copies of the route registry's and the broker's stores are made and unpacked.
pub const SNAPSHOT: &str = "/var/lib/gatehouse/snapshot";
/// The route registry's embedded store.
pub const REGISTRY_FILE: &str = "/var/lib/gatehouse/router/registry.redb";
/// The broker's store.
pub const BROKER_FILE: &str = "/var/lib/gatehouse/broker/broker.redb";
/// The pool's leases, unless they are in etcd.
pub const LEASES_FILE: &str = "/var/lib/gatehouse/pool/leases.json";
/// A host in this file may be a tenant's. It is contacted again only while the pool reports it as clean.
pub const KNOWN_HOSTS: &str = "/var/lib/gatehouse/broker/.ssh/known_hosts";
/// The unit of [`Task::ServeMemberCopy`].
pub const COPY_UNIT: &str = "gatehouse-etcd-copy";
/// Where it listens.
pub const COPY_URL: &str = "https://127.0.0.1:12379";
/// A router's configuration that names it as the store.
pub const COPY_CONFIG: &str = "/var/lib/gatehouse/snapshot/store.yaml";

/// Each can be repeated after an interruption.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Task {
    /// Leave only an empty directory `registry` in [`SNAPSHOT`].
    PrepareSnapshot,
    /// Copy the embedded store there, while the router runs.
    SnapshotEmbedded,
    /// Start a temporary etcd on a copy of this host's member, and write this text to [`COPY_CONFIG`].
    ServeMemberCopy(String),
    /// Rename the broker's store, if there is one.
    SetBrokerStoreAside,
    /// Keep a copy of the pool's leases, which a backup is about to replace, and remove [`SNAPSHOT`].
    PrepareRestore,
    /// Make a bundle from items of the host's store.
    LinkBundle {
        /// The SHA-256 and the path of each.
        items: Vec<(String, String)>,
        /// The path and the text of the manifest. It comes last, and marks a complete bundle.
        manifest: (String, String),
    },
    /// Replace [`KNOWN_HOSTS`] by another host's.
    SetKnownHosts(String),
    /// On a host of the pool: let this key, if any, log in as this user, and return the host's keys.
    Authorize(String, Option<String>),
    /// Replace a host's entries in [`KNOWN_HOSTS`].
    Trust {
        /// Its name there.
        name: String,
        /// Its public keys.
        keys: Vec<String>,
        /// A login that must succeed with them first.
        login: Option<Login>,
    },
    /// Return the names of those hosts, one on each line, that are up and reject the broker.
    TryLogins(BTreeMap<String, Login>),
    /// Run a shell script on hosts of the pool. Return a line for each on which it succeeds: its name, a space, and its output.
    RunOnHosts(BTreeMap<String, Login>, String),
    /// Return those addresses, one on each line, that accept a connection.
    Connect(Vec<SocketAddr>),
}

/// How the broker logs in to a host of the pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Login {
    /// A name or an IP address.
    pub address: String,
    /// The SSH port.
    pub port: u16,
    /// The user.
    pub user: String,
    /// As for `ssh -J`.
    pub bastion: Option<String>,
    /// Whether [`KNOWN_HOSTS`] has the key that the broker expects. The pool may have a newer one.
    pub checks_host_key: bool,
    /// Private keys to use in place of the broker's.
    pub identities: Vec<String>,
}

/// The start of the first line of [`KNOWN_HOSTS`].
pub(crate) const SERIAL: &str = "# serial ";

/// How often [`KNOWN_HOSTS`] was changed. The host with the highest number has the current file.
#[must_use]
pub fn serial_of(known_hosts: &str) -> u64 {
    let first = known_hosts.lines().next().unwrap_or_default();
    let serial = first.strip_prefix(SERIAL).and_then(|it| it.parse().ok());
    serial.unwrap_or(u64::from(!known_hosts.is_empty()))
}

/// Copies a file that is in use. One that has not changed during the copy is as consistent as after a crash.
///
/// # Errors
/// If it cannot be copied, or keeps changing.
pub fn copy_stable(from: &str, to: &str) -> io::Result<()> {
    let deadline = Instant::now() + Duration::from_mins(5);
    let run = |line: [&str; 4]| Command::new(line[0]).args(&line[1..]).output();
    while !run(["cmp", "-s", from, to])?.status.success() {
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("{from} keeps changing")));
        }
        let copied = run(["cp", "-p", from, to])?;
        if !copied.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&copied.stderr)));
        }
    }
    Ok(())
}

/// Whether something accepts connections there.
#[must_use]
pub fn is_listening(address: &SocketAddr) -> bool {
    TcpStream::connect_timeout(address, Duration::from_secs(3)).is_ok()
}
