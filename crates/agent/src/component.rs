//! What one part of a cluster needs on one host: files, certificates, a unit, and how to see that it works.
//!
//! The provisioner makes these values out of `cluster.yaml`; the planner holds them against what is on the host.

use certificates::issue::Subject;
use rcgen::ExtendedKeyUsagePurpose;
use serde::{Deserialize, Serialize};

/// One part of a cluster on one host, such as `etcd` or `kubelet`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// Its name in plans: `kube-apiserver`.
    pub name: &'static str,
    /// Everything that has to be there, its unit's text included.
    pub files: Vec<File>,
    /// A directory in which files that the provisioner wrote are removed once they are not among `files`.
    pub prunes: Option<&'static str>,
    /// Pairs of certificate and key of its own.
    pub certificates: Vec<Certificate>,
    /// Values of the kernel that its unit sets when it starts: `net.ipv4.ip_forward`, `1`.
    pub sysctls: &'static [(&'static str, &'static str)],
    /// Binaries that must pass a test before they replace the installed version: the path of each, and a command that gets
    /// the binary to test as its last argument.
    pub trials: Vec<(String, Vec<String>)>,
    /// Commands to run after a change, before the unit is started; none of them through a shell.
    pub commands: Vec<Vec<String>>,
    /// The unit that is enabled, started, and restarted after a change: `etcd.service`.
    pub unit: Option<&'static str>,
    /// When it works. Waited for after each start.
    pub ready: Option<Probe>,
    /// What a restart interrupts, for whoever reads the plan: `requests to this API server`.
    pub interrupts: Option<&'static str>,
    /// What it makes while it runs, and a reset has to remove besides its files.
    pub leaves: Vec<Trace>,
}

/// Something that a running component makes on its host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trace {
    /// A folder or file with everything in it, mounts included: `/var/lib/kubelet`. A star at its end stands for the
    /// rest of the name: `/run/netns/cni-*`.
    Folder(String),
    /// A network device, and what is plugged into it if it is a bridge: `flannel.1`, `cni0`.
    Device(String),
    /// Chains of iptables whose names begin like this, and the rules that lead there: `KUBE-`.
    Chains(String),
    /// Rules of iptables that name this network, outside of such chains: `10.244.0.0/16`, as flannel makes them.
    Rules(String),
    /// Routes into this network: `10.244.0.0/16`.
    Routes(String),
    /// Processes in control groups whose names begin like this, at whatever depth: `kubepods`.
    Processes(String),
    /// A command that clears away once its unit has stopped, before its program is removed: `nodeguard teardown`.
    Undo(Vec<String>),
}

/// A file on a host. It belongs to root unless it says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its absolute path.
    pub path: String,
    /// Its permissions; those of its folder are 0755 where it has to be made.
    pub mode: u32,
    /// The user that owns it, with the group of the same name.
    pub owner: Option<&'static str>,
    /// What it holds.
    pub content: Content,
    /// Whether the program follows it by itself, so that a change needs no restart.
    pub live: bool,
}

/// What a file holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// This text. Plans compare it, and never show it.
    Text(String),
    /// An item of the bundle, by its name there. On the host it is a link into the store of items.
    Item(String),
    /// Key material that all masters share.
    Shared(Shared),
}

/// Who signs certificates inside of a cluster. Each signs for its own purpose alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Authority {
    /// API servers, kubelets, components and people.
    Cluster,
    /// etcd's members and clients.
    Etcd,
    /// What API servers show to extension API servers.
    FrontProxy,
}

impl Authority {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Cluster, Self::Etcd, Self::FrontProxy];
}

/// Key material that is the same wherever it is. It is made once, kept on the masters, and nowhere else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind", content = "authority")]
pub enum Shared {
    /// PEM certificate of an authority. The only one that workers have, too.
    AuthorityCertificate(Authority),
    /// Its PEM key.
    AuthorityKey(Authority),
    /// PEM key that signs the tokens of service accounts.
    ServiceAccountKey,
    /// Its public half.
    ServiceAccountPublic,
    /// `EncryptionConfiguration`: how API servers encrypt secrets before etcd sees them.
    Encryption,
}

impl Shared {
    /// All of it: what every master has.
    pub const ALL: [Self; 9] = [
        Self::AuthorityCertificate(Authority::Cluster),
        Self::AuthorityKey(Authority::Cluster),
        Self::AuthorityCertificate(Authority::Etcd),
        Self::AuthorityKey(Authority::Etcd),
        Self::AuthorityCertificate(Authority::FrontProxy),
        Self::AuthorityKey(Authority::FrontProxy),
        Self::ServiceAccountKey,
        Self::ServiceAccountPublic,
        Self::Encryption,
    ];

    /// Permissions of its file.
    #[must_use]
    pub fn mode(self) -> u32 {
        match self {
            Self::AuthorityCertificate(_) | Self::ServiceAccountPublic => 0o644,
            Self::AuthorityKey(_) | Self::ServiceAccountKey | Self::Encryption => 0o600,
        }
    }
}

/// A certificate and its key. The key is made for this host and stands on no other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Path of both files without `.crt` and `.key`: `/etc/kubernetes/pki/apiserver`. The key has mode 0600.
    pub stem: String,
    /// Who signs it.
    pub authority: Authority,
    /// Common name: the user's name in Kubernetes and in etcd.
    pub common_name: String,
    /// Organisation: the user's group in Kubernetes.
    pub organization: Option<String>,
    /// Names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Whether servers may show it.
    pub server: bool,
    /// Whether clients may.
    pub client: bool,
    /// Whether it expires with its CA, because its host cannot renew it.
    pub is_long_lived: bool,
    /// The user that owns both files.
    #[serde(skip)]
    pub owner: Option<&'static str>,
}

impl Certificate {
    /// What its CA certifies.
    #[must_use]
    pub fn subject(&self) -> Subject<'_> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        Subject {
            common_name: &self.common_name,
            organization: self.organization.as_deref(),
            names: &self.names,
            usages: match (self.client, self.server) {
                (true, true) => const { &[ClientAuth, ServerAuth] },
                (true, false) => const { &[ClientAuth] },
                (false, true) => const { &[ServerAuth] },
                (false, false) => &[],
            },
        }
    }
}

/// How to see that something works.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Probe {
    /// A GET on the host's loopback answers 200. An `https` URL needs `ca`.
    Get {
        /// `https://127.0.0.1:8443/readyz`
        url: String,
        /// PEM file on the host whose authorities are trusted.
        ca: Option<String>,
        /// Stem of a client certificate on the host, as in [`Certificate::stem`].
        identity: Option<String>,
    },
    /// A command ends with status 0.
    Command(Vec<String>),
}
