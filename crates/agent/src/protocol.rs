//! What the provisioner and its agent on a host say to each other: JSON, a line each way, over the SSH connection.
//!
//! A [`Request`] is answered by any number of [`Told::Waiting`] and one last [`Told::Done`] or [`Told::Failed`]. Only
//! [`Request::Put`] is followed by bytes that are no JSON, as many as it says. An empty line means that somebody is there.

mod heartbeat;
pub mod limits;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::component::{Probe, Trace};
use crate::edge::Task;
use crate::facts::{Facts, Query};
use crate::identity::Identity;

pub use heartbeat::HEARTBEAT;
pub use heartbeat::{Hearing, Peer};

/// The address of the simulated neighbour, from the range for network tests (RFC 2544).
pub const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 254);

/// What the agent is to do. Everything may be asked again: what is done already is left alone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Look around; changes nothing.
    Facts(Query),
    /// Which cluster the host belongs to.
    Owner,
    /// Take the lock, and renew it for as long as this connection lives.
    Lock {
        /// The cluster to act for. A host of another one refuses, and without the lock nothing is changed.
        cluster: Identity,
        /// User, machine and process.
        holder: String,
        /// `apply`, `reset`.
        command: String,
        /// Take it over even if it has not expired.
        force: bool,
        /// A broker's. The host remembers the highest, and refuses lower ones.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        generation: Option<u64>,
    },
    /// Mark this connection's locks as a broker's, and respond with [`Answer::HeldBy`] in place of [`Answer::Held`].
    ActForBroker,
    /// Give the lock back.
    Unlock,
    /// Which of these items the host's store lacks, or holds damaged.
    Lacks(Vec<String>),
    /// An item for the store. `bytes` bytes follow; the agent refuses them if they have another sum.
    Put {
        /// SHA-256, hexadecimal: its name in the store.
        sha256: String,
        /// The BLAKE3 of bytes that had this SHA-256, which is then held against them in its place.
        blake3: Option<String>,
        /// Its size.
        bytes: u64,
        /// Whether it is a program.
        program: bool,
    },
    /// Remove items from the store, except these, those in use, and the previous version of each.
    Prune(BTreeSet<String>),
    /// Put files in place, each at once or not at all, and note them in the receipt before. What somebody else has made
    /// is kept beside it as `NAME.before-gatehouse`, and comes back when ours is removed.
    Write(Vec<NewFile>),
    /// Remove files that were made here, the folders that were made for them, and what was noted of both.
    Remove(Vec<String>),
    /// Note what a component is going to leave behind, before it is started for the first time.
    Leaves(Vec<Trace>),
    /// Run a command.
    Run(Command),
    /// Make a call, within this many seconds.
    Call(Call, u64),
    /// Perform a task of the platform. The answer is its text.
    Edge(Task),
    /// Bring a unit into a state, by its files of now.
    Unit {
        /// `etcd.service`
        name: String,
        /// What it is to do.
        action: UnitAction,
    },
    /// Wait until something works.
    Wait {
        /// What is waited for, in words: `etcd on master-1`.
        what: String,
        /// How to see it.
        probe: Probe,
        /// The unit whose journal tells why if it does not.
        unit: Option<String>,
        /// For how long.
        seconds: u64,
    },
    /// The status that a GET answers with, and where it leads to.
    Ask {
        /// `http://10.244.1.7:80/shop`
        url: String,
        /// The host name that is asked for.
        host: String,
        /// For `https`: the name in the server's certificate, which the cluster's CA has signed. The client presents none.
        server_name: Option<String>,
    },
    /// Ping these pods.
    Ping(Vec<Ipv4Addr>),
    /// Connect to these TCP ports as a neighbour at [`NEIGHBOUR`] whose gateway is this host.
    Knock(Vec<SocketAddr>),
    /// What a file holds: key material that another master needs.
    Read(String),
    /// A piece of a file from there on, in base64; empty at its end.
    Piece {
        /// Its path.
        path: String,
        /// Bytes before it.
        offset: u64,
    },
    /// Undo the receipt: everything that was made is removed, and nothing else.
    Reset,
}

/// A small file to put in place. Text, as all configuration and PEM is.
#[derive(Clone, Serialize, Deserialize)]
pub struct NewFile {
    /// Its absolute path.
    pub path: String,
    /// Permissions.
    pub mode: u32,
    /// User and group; root when absent.
    pub owner: Option<String>,
    /// What is to be there.
    pub source: Source,
}

/// What is to be at a path.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// A file with this text. May be a secret.
    Text(String),
    /// A link to this item of the store.
    Item(String),
}

/// Paths only: what the file holds may be a secret.
impl std::fmt::Debug for NewFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewFile({}, {:o})", self.path, self.mode)
    }
}

/// A command to run as root.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Command {
    /// Program and arguments. Never a secret: others on the host can see them.
    pub line: Vec<String>,
    /// Standard input.
    pub input: String,
    /// More environment.
    pub environment: BTreeMap<String, String>,
    /// For how long it may run.
    pub seconds: u64,
}

/// What happens to a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnitAction {
    /// Enabled and started if it is not.
    Start,
    /// Enabled and restarted.
    Restart,
    /// Disabled and stopped.
    Stop,
}

/// What the agent says.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Told {
    /// Still at it; every 5 s.
    Waiting {
        /// What is waited for.
        what: String,
        /// For how many seconds so far.
        seconds: u64,
        /// Why it does not work yet.
        error: String,
    },
    /// Done.
    Done(Answer),
    /// Not done, and why.
    Failed {
        /// The cause.
        error: String,
        /// The last lines that the unit or command wrote.
        log: String,
    },
}

/// What came out of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// Nothing to say.
    Nothing,
    /// Of [`Request::Facts`].
    Facts(Box<Facts>),
    /// Of [`Request::Owner`].
    Owner(Option<Identity>),
    /// Of [`Request::Lock`], if somebody else holds it: who, and since when.
    Held(String),
    /// The same after [`Request::ActForBroker`], with the kind of holder. The lock of an agent of 0.3.0 has none.
    HeldBy(Option<HolderKind>, String),
    /// Of [`Request::Lacks`].
    Lacks(Vec<String>),
    /// Of [`Request::Run`] and [`Request::Call`], which succeed whatever the status is.
    Ended(crate::facts::CommandFact),
    /// Of [`Request::Ask`], [`Request::Read`] and [`Request::Piece`].
    Text(String),
    /// Of [`Request::Ping`].
    Reached(BTreeMap<Ipv4Addr, Reach>),
    /// Of [`Request::Knock`]: the targets that accepted or refused the connection.
    Responded(Vec<SocketAddr>),
    /// Of [`Request::Reset`]: what was removed.
    Removed(Vec<String>),
}

/// What holds a host's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HolderKind {
    /// A task of a broker.
    Broker,
    /// An operator's command, or a program that uses the library.
    Operator,
}

/// Which packets get to a pod and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// None.
    None,
    /// Small ones only.
    Small,
    /// Also those as large as the pod network's MTU.
    Full,
}

/// Why a request was not done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct Failure {
    /// The cause.
    pub error: String,
    /// The last lines that the unit or command wrote; may be empty.
    pub log: String,
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self {
            error: format!("{error:#}"),
            log: String::new(),
        }
    }
}
