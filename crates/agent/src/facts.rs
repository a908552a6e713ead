//! What a host says of itself. Plans are made from this and from `cluster.yaml`, and from nothing else.

mod setup;
mod system;

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::setup::{Place, Proxy, Route, Setup, SetupQuery};
pub use self::system::{Condition, SysctlSetting, System};
use crate::call::Call;
use crate::component::Authority;
use crate::layout;
use crate::release::GatehouseRelease;

/// Who listens on a port without being a process: the kernel itself, or a program that ends at this moment.
pub const KERNEL: &str = "the kernel";

/// What is asked of a host, all at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Paths to look at, besides those in the host's receipt.
    pub files: Vec<String>,
    /// Stems of certificates to look at.
    pub certificates: Vec<String>,
    /// Units to look at.
    pub units: Vec<String>,
    /// Values of the kernel to look at: `net.ipv4.ip_forward`.
    pub sysctls: Vec<String>,
    /// Ports on which somebody may listen.
    pub ports: Vec<u16>,
    /// Read-only calls, by name.
    pub commands: BTreeMap<String, Call>,
    /// What preflight wants to know.
    pub setup: Option<SetupQuery>,
}

/// The answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    /// The machine itself.
    pub machine: Machine,
    /// How it is set up apart from the cluster, if that was asked.
    pub setup: Setup,
    /// What there is, by path. Absent: nothing is there.
    pub files: BTreeMap<String, FileFact>,
    /// Paths that the provisioner has made on this host.
    pub receipt: Vec<String>,
    /// What certificates say, by stem. Absent: certificate or key are missing or no pair.
    pub certificates: BTreeMap<String, CertificateFact>,
    /// When the certificates of each authority end, in seconds since 1970. The first one signs; while it is replaced there
    /// are two.
    pub authorities: BTreeMap<Authority, Vec<i64>>,
    /// Units that systemd knows, by name.
    pub units: BTreeMap<String, UnitFact>,
    /// Values of the running kernel, by name. Absent: it has none of that name.
    pub sysctls: BTreeMap<String, String>,
    /// Who listens on the ports asked for, as far as it can be seen: `dockerd (pid 812)`.
    pub ports: BTreeMap<u16, String>,
    /// What the commands ended with.
    pub commands: BTreeMap<String, CommandFact>,
    /// Who is changing this host.
    pub lock: Option<LockFact>,
}

impl Facts {
    /// The output of a command, if it has succeeded.
    #[must_use]
    pub fn answer(&self, question: &str) -> Option<&str> {
        let answer = self.commands.get(question)?;
        (answer.status == Some(0)).then_some(&answer.stdout)
    }

    /// The same, parsed as JSON.
    #[must_use]
    pub fn json<T: DeserializeOwned>(&self, question: &str) -> Option<T> {
        serde_json::from_str(self.answer(question)?).ok()
    }

    /// Whether a unit runs.
    #[must_use]
    pub fn is_active(&self, unit: &str) -> bool {
        self.units.get(unit).is_some_and(|it| it.state == "active")
    }

    /// Whether a unit that the provisioner has installed runs, or will after the next boot.
    #[must_use]
    pub fn runs_own(&self, unit: &str) -> bool {
        let is_enabled = self.units.get(unit).is_some_and(|it| it.enabled);
        (is_enabled || self.is_active(unit)) && self.has_own(unit)
    }

    /// Whether the provisioner has installed a unit.
    #[must_use]
    pub fn has_own(&self, unit: &str) -> bool {
        self.receipt.contains(&format!("{}/{unit}", layout::UNITS))
    }
}

/// The machine itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// Its host name.
    pub name: String,
    /// `x86_64`, `aarch64`.
    pub architecture: String,
    /// `6.1.0-13-amd64`.
    pub kernel: String,
    /// `Debian GNU/Linux 12 (bookworm)`.
    pub system: String,
    /// Processors.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Free bytes below /var/lib.
    pub free_bytes: u64,
    /// Active swap in bytes.
    pub swap_bytes: u64,
    /// Milliseconds since 1970 by its clock.
    pub clock_ms: i64,
    /// Identifies this boot.
    pub boot: String,
    /// Whether an update waits for a reboot.
    pub needs_reboot: bool,
    /// 1 or 2: which version of control groups has the memory controller.
    pub cgroups: u32,
    /// What the kernel lacks that a cluster needs, in words.
    pub lacks: Vec<String>,
    /// Its addresses.
    pub addresses: Vec<std::net::IpAddr>,
    /// How busy it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// The newest release among the Gatehouse binaries that are installed. A binary that is no longer used may be older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<GatehouseRelease>,
}

/// The counters from which a machine's load is computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The time that its CPUs have been busy since it booted.
    pub busy_ticks: u64,
    /// The time that they have been busy or idle.
    pub total_ticks: u64,
    /// The memory that is available to new processes.
    pub available_memory_bytes: u64,
    /// The size of the file system of /var/lib.
    pub disk_bytes: u64,
}

/// Something at a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileFact {
    /// A file: SHA-256 of its content in hexadecimal, permissions and owner's name.
    File {
        /// SHA-256, hexadecimal.
        sha256: String,
        /// Permissions.
        mode: u32,
        /// User.
        owner: String,
    },
    /// A link, and where it leads.
    Link(String),
    /// A folder, and whether something is in it.
    Folder {
        /// Nothing is in it, except perhaps `lost+found`.
        empty: bool,
    },
}

/// What a certificate says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFact {
    /// The authority whose certificate on this host proves its signature.
    pub signed_by: Option<Authority>,
    /// Common name.
    pub common_name: String,
    /// Organisation.
    pub organization: Option<String>,
    /// Names and addresses, sorted.
    pub names: Vec<String>,
    /// Whether servers may show it.
    pub server: bool,
    /// Seconds since 1970 at which it ends.
    pub not_after: i64,
}

/// A unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitFact {
    /// `active`, `inactive`, `failed`, `activating`.
    pub state: String,
    /// Whether it starts at boot.
    pub enabled: bool,
    /// Microseconds on the host's monotonic clock since when it is in that state; 0: never started.
    pub since: u64,
}

/// What a command ended with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandFact {
    /// Its exit status; `None`: it could not be run, was killed or took too long.
    pub status: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// The end of standard error.
    pub stderr: String,
}

/// Who is changing a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockFact {
    /// User, machine and process that hold it.
    pub holder: String,
    /// What it does: `apply`.
    pub command: String,
    /// Seconds since it was taken.
    pub age_seconds: u64,
    /// Seconds since its holder was last heard of.
    pub silent_seconds: u64,
    /// Whether it may be taken over.
    pub expired: bool,
}
