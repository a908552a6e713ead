//! The real broker over simulated hosts (`examples/simulated-broker.rs`), and a client for its API.
//!
//! These fixtures panic where others return an error: only tests use them.

mod client;
mod effects;
mod machine;
mod state;
mod user;
mod world;

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

pub use self::client::{Client, Reply, SERVICE};
pub use self::machine::Machine;
pub use self::state::{Cluster, Host, Node, State, Verb};
pub use self::user::VERIFIER;
pub use self::world::{Action, Hook, Moment, Step, World};
use crate::address::Claim;
use crate::ca::{Ca, KeyKind};
use crate::folder::{self, Folder};
use crate::process::Process;
use crate::tool::Tool;
use crate::{program, wait};

/// The password of every account.
pub const PASSWORD: &str = "correct-horse-battery-staple";

/// Waits until `probe` returns a value. The limit outlasts a lease and a provider's timeout.
pub fn until<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    wait::until(what, Duration::from_secs(90), probe).expect("the condition is reached")
}

/// One broker process and its files. Dropping it checks the world's invariants.
pub struct Broker {
    process: Mutex<Option<Process>>,
    /// Its hosts and clusters.
    pub world: Arc<World>,
    /// Signs its certificate.
    pub ca: Ca,
    claim: Claim,
    folder: Folder,
}

impl Broker {
    /// Starts a broker in a new world. `settings` is merged over a `broker.yaml` with short retries and no periodic backups.
    #[must_use]
    pub fn start(settings: Value) -> Self {
        Self::start_in(World::new(), settings)
    }

    /// Starts a broker that shares hosts, backups and the key with the world's other brokers.
    #[must_use]
    pub fn start_in(world: Arc<World>, settings: Value) -> Self {
        world.add_broker();
        let broker = Self {
            process: Mutex::default(),
            world,
            ca: Ca::new("broker").expect("a CA can be generated"),
            claim: Claim::new().expect("a loopback address is free"),
            folder: Folder::new("broker").expect("/tmp is writable"),
        };
        let key = broker.world.directory().join("backup.key");
        if !key.exists() {
            folder::write_secret(&key, "").expect("/tmp is writable");
            let tool = Tool::new(&binary().to_string_lossy()).args(["key"]);
            tool.args([&key]).succeed().expect("a key can be generated");
        }
        let mut config = json!({
            "listen": broker.address(),
            "admin": broker.admin(),
            "certificate": "broker.crt",
            "key": "broker.key",
            "state": "state",
            "accounts": [
                {"name": "platform", "password_file": "password", "marketplace": true},
                {"name": "acme", "password_file": "password", "tenant": "acme"},
            ],
            "provider": {"command": [binary(), "provider", broker.world.socket()], "timeout": "40s"},
            "backups": {"directory": broker.world.backups(), "key": key, "every": "0s"},
            "operations": {"retry_after": "20ms", "attempts": 3},
        });
        merge(&mut config, settings);
        broker.write("broker.yaml", &format!("{config:#}"));
        broker.write("password", PASSWORD);
        broker.issue_certificate(&broker.ca);
        broker.offer(&["1.32.0"]);
        broker
    }

    /// Replaces its certificate files.
    pub fn issue_certificate(&self, ca: &Ca) {
        let leaf = ca.issue(&[&self.address().ip().to_string()], KeyKind::Ecdsa);
        leaf.and_then(|it| it.write(self.directory(), "broker"))
            .expect("a certificate can be issued");
    }

    /// Restarts it with these Kubernetes versions in the plans file.
    pub fn offer(&self, versions: &[&str]) {
        self.offer_releases(&Vec::from_iter(versions.iter().map(|it| (*it, ""))));
    }

    /// The same, with the features of each bundle: `with-tokens` for one that verifies the broker's tokens, and `without-gateway`.
    pub fn offer_releases(&self, releases: &[(&str, &str)]) {
        let release = |(version, features): &(&str, &str)| json!({"kubernetes": version, "bundle": format!("{version}{features}.tar")});
        let clustered = |name, masters| {
            json!({
                "name": name, "description": name, "topology": "clustered",
                "masters": masters, "sizes": ["small", "medium"],
            })
        };
        let plans = json!({
            "releases": releases.iter().map(release).collect::<Vec<_>>(),
            "cluster": {
                "dns": {"zone": "k8s.example.org"},
                "routers": [{"name": "edge", "addresses": ["192.0.2.200"]}],
                "registry": {"addresses": ["https://edge.example.org"], "credentials": {"token": "token"}},
            },
            "plans": [
                {"name": "single", "description": "single", "topology": "single", "sizes": ["small", "medium"]},
                clustered("clustered", 1),
                clustered("large", 3),
            ],
        });
        self.write("plans.yaml", &format!("{plans:#}"));
        self.restart();
    }

    /// Starts the process, and waits until it listens.
    pub fn run(&self) {
        self.replace(|_| ());
    }

    /// Kills the process, and starts another.
    pub fn restart(&self) {
        self.replace(Process::crash);
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&self) {
        self.process(Process::crash);
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn stop(&self) {
        self.process(Process::stop);
    }

    /// Starts a process that must exit with this error.
    #[track_caller]
    pub fn refuses_to_start(&self, error: &str) {
        let tool = Tool::new(&binary().to_string_lossy()).args(["serve"]);
        let output = tool
            .args([self.world.socket(), self.file()])
            .run()
            .expect("it exits");
        assert!(
            !output.status.success() && output.stderr.contains(error),
            "{output:?}"
        );
    }

    /// Merges `settings` over `broker.yaml`, for the next start.
    pub fn configure(&self, settings: Value) {
        let text = std::fs::read(self.file()).expect("it was written");
        let mut config = serde_json::from_slice(&text).expect("it is JSON");
        merge(&mut config, settings);
        self.write("broker.yaml", &format!("{config:#}"));
    }

    /// Runs `provisioner fleet` in its directory, with the words of `line`. Returns whether it succeeded, and its output.
    #[must_use]
    pub fn fleet(&self, line: &str) -> (bool, String) {
        let provisioner = program::binary("provisioner").expect("./x test builds it");
        let tool = Tool::new(&provisioner.to_string_lossy()).folder(self.directory());
        let tool = tool
            .args(["fleet", "--config", "broker.yaml"])
            .args(line.split(' '));
        let output = tool.run().expect("it exits");
        (output.status.success(), output.stdout + &output.stderr)
    }

    /// Gives access to the latest process.
    pub fn process<T>(&self, with: impl FnOnce(&mut Process) -> T) -> T {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        with(process.as_mut().expect("it has been started"))
    }

    fn replace(&self, end: impl FnOnce(&mut Process)) {
        let mut slot = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        slot.take().as_mut().map(end);
        let mut command = Command::new(binary());
        command
            .arg("serve")
            .args([self.world.socket(), self.file()]);
        let started = Process::start("broker", command, None, self.directory());
        let process = slot.insert(started.expect("the broker starts"));
        until("the broker listens", || {
            assert!(process.ended().is_none(), "{}", process.log());
            TcpStream::connect(self.admin()).ok()?;
            TcpStream::connect(self.address()).ok()
        });
    }

    /// A client of the account `platform`, for the organization `org`.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(&self.ca, self.address(), Arc::clone(&self.world))
    }

    /// The API's address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.claim.port(8445)
    }

    /// The address of the fleet page and the metrics.
    #[must_use]
    pub fn admin(&self) -> SocketAddr {
        self.claim.port(9445)
    }

    /// Holds its files, and `state`.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.folder.path()
    }

    /// `broker.yaml`.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.directory().join("broker.yaml")
    }

    /// The output of all its processes.
    #[must_use]
    pub fn log(&self) -> String {
        self.process(|it| it.log())
    }

    fn write(&self, name: &str, text: &str) {
        folder::write_secret(&self.directory().join(name), text).expect("/tmp is writable");
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let slot = self.process.get_mut();
        let process = slot.unwrap_or_else(PoisonError::into_inner);
        process.iter_mut().for_each(Process::crash);
        self.world.remove_broker();
        let violations = self.world.state().violations.clone();
        if std::thread::panicking() {
            eprintln!("violations: {violations:#?}");
            return;
        }
        assert!(violations.is_empty(), "{violations:#?}");
        assert!(!self.log().contains("panicked"), "a task panicked");
    }
}

fn binary() -> PathBuf {
    program::binary("examples/simulated-broker").expect("./x test builds it")
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}
