//! What a step does, as data. The phase that plans an action also runs it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use agent::component::Component;
use agent::edge::Login;
use config::broker::PlansFile;
use config::cluster::{Host, IngressController};
use config::platform::OffsiteBackups;
use config::roles::Role;

use super::Change;
use crate::model::render::Manifest;
use crate::model::render::wireguard::Keys;
use crate::model::stack::mutual_tls::{MutualTls, Stage};
use crate::volumes::model::placement::Transfer;

/// What is done in a step. Each phase executes its own.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// The host installs packages of its distribution.
    Install(Packages),
    /// Items of the bundle go into the host's store.
    Send(Vec<String>),
    /// A component is brought up to date and started.
    Component(Box<Component>, Change),
    /// A unit is stopped, and starts at boot no more.
    Stop(&'static str),
    /// A unit is restarted.
    Restart(&'static str),
    /// The node guard keeps its new rules, if a new SSH connection gets through them.
    ConfirmGuard,
    /// The host's tunnel changes.
    WireGuard(WireGuardChange),
    /// The membership of etcd changes.
    Etcd(EtcdChange),
    /// Objects are applied to the cluster.
    Manifest(Manifest),
    /// They are deleted.
    RemoveManifest(Manifest),
    /// The namespaces whose workloads violate the Pod Security level `baseline` are exempted from it.
    LabelPrivilegedNamespaces {
        /// Whether the level allows Linkerd's init container.
        is_meshed: bool,
    },
    /// Another ingress controller takes over.
    Ingress(IngressChange),
    /// The add-on of this name is installed or removed by its own installer.
    Addon(&'static str, AddonChange),
    /// Something happens to a node of the cluster.
    Node(NodeChange),
    /// Something happens to persistent volumes.
    Volume(VolumeChange),
    /// The host gets the size that the file says.
    Resize,
    /// The host gets its distribution's security updates.
    Patch,
    /// The host is patched, and rebooted if necessary.
    Maintain(Maintenance),
    /// Something happens to the platform's store, broker or pool.
    Platform(PlatformChange),
    /// Names are leased, or a token is made.
    Registry(RegistryChange),
    /// The host, which had this role, is made what it was before.
    Reset(Role),
}

/// The packages that one host lacks.
#[derive(Clone, Debug)]
pub(crate) struct Packages {
    pub names: Vec<&'static str>,
    /// Whether the host's later steps would fail without one of them.
    pub is_required: bool,
    pub timeout: Duration,
}

/// The maintenance of one host.
#[derive(Clone, Debug)]
pub(crate) struct Maintenance {
    /// Whether it reboots even if no update needs that.
    pub always_reboots: bool,
    /// The units that must run afterwards, in the order in which they start.
    pub units: Vec<&'static str>,
}

/// What happens to the platform.
#[derive(Clone, Debug)]
pub(crate) enum PlatformChange {
    /// The broker's host gets this bundle, in this directory.
    Bundle(PathBuf, String),
    /// It gets the platform's data from a backup.
    Unpack(PlatformBackup),
    /// It gets this bundle or file, which clusters may still use, from this host.
    Copy {
        /// The host that has it.
        from: String,
        /// Its path on both.
        path: String,
    },
    /// It gets this text as the broker's `known_hosts`.
    KnownHosts(String),
    /// etcd gets the routers' user.
    AddRouterUser,
    /// The broker's records and the pool's leases move from their files to etcd.
    MigrateBroker {
        /// Whether the provider is the pool.
        has_pool: bool,
    },
    /// It waits until the broker on one of these hosts has all backups.
    AwaitReplica(Vec<String>),
    /// These keys are added to the pool's hosts, and those removed.
    AuthorizedKeys {
        /// The hosts, by name.
        logins: BTreeMap<String, Login>,
        /// A public key.
        add: String,
        /// Public keys.
        remove: Vec<String>,
    },
    /// The pool's hosts get the broker's key: through any key that the broker has had, or else through the operator's SSH access.
    RegainHosts {
        /// The hosts, each with the broker's login.
        hosts: Vec<(Host, Login)>,
        /// The broker's public key.
        key: String,
        /// Whether every other key of a broker is removed from them.
        is_exclusive: bool,
    },
    /// The records and leases of the clusters that were ordered or changed after the backup are read from their masters.
    AdoptClusters {
        /// The pool's hosts, each with the broker's login. With another provider, the broker finds the masters itself.
        pool: Option<Vec<(Host, Login)>>,
        /// The time of the backup, in seconds since 1970.
        since: u64,
        /// The IDs of the orders that count although only a retired key proves them; `None` if the operator has not decided.
        trusted: Option<Vec<String>>,
        /// The broker's public key.
        key: String,
    },
    /// The broker's store is corrected by what exists, and becomes the current one.
    AcceptStore,
    /// The secret of the routers' client CAs is replaced, through the first of these route registries that responds.
    RotateClientCa(Vec<String>),
    /// The pool's hosts say which cluster they belong to, and those that are not free are quarantined.
    AskHosts(BTreeMap<String, Login>),
    /// The pool's hosts, which the previous release has enrolled, stop accepting passwords for SSH.
    DisablePasswords(BTreeMap<String, Login>),
    /// The route registry's store is filled from that data.
    RestoreRegistry,
    /// The broker's store is filled from that data.
    RestoreBroker {
        /// Whether the store is etcd.
        is_shared: bool,
        /// Whether the provider is the pool.
        has_pool: bool,
    },
    /// The embedded store is copied to etcd.
    MigrateRegistry,
    /// Brokers get SSH access to a host of the pool.
    Enrol {
        /// That host.
        target: Host,
        /// The brokers' hosts.
        brokers: Vec<String>,
        /// Their public key.
        key: String,
        /// The settings of the clusters, against which the host is checked.
        catalog: Box<PlansFile>,
    },
    /// The broker revokes this account's service bindings.
    Unbind(String),
    /// The clusters get the current list of routers.
    RollOut {
        /// The clusters to leave out.
        skip: Vec<String>,
        /// Whether the fleet is restored, and so is paused before and after.
        is_restored: bool,
    },
}

/// A backup of the platform.
#[derive(Clone, Debug)]
pub enum PlatformBackup {
    /// From `platform backup create`.
    File {
        /// The encrypted file.
        file: PathBuf,
        /// The file with a key that decrypts it.
        identity: PathBuf,
    },
    /// A scheduled one, by its ID.
    Offsite(Box<OffsiteRepository>, String),
}

/// Where the scheduled backups of a platform are.
#[derive(Clone, Debug)]
pub struct OffsiteRepository {
    /// The `backups` section, with the paths of this machine.
    pub config: OffsiteBackups,
    /// The platform's zone.
    pub zone: String,
    /// The bundle with restic. `None` on a host, which has it installed.
    pub bundle: Option<PathBuf>,
}

/// What happens to a host's tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WireGuardChange {
    /// It gets the nodes' public keys.
    Keys {
        /// Those that the plan knows.
        known: Keys,
        /// The hosts that are asked for theirs.
        new: Vec<String>,
    },
    /// Its handshakes with these nodes are awaited.
    Connect(Vec<String>),
    /// It is removed, with its private key.
    Remove,
}

/// What happens to etcd's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EtcdChange {
    /// The host is the first member of a new cluster.
    Begin,
    /// The member of a host that leaves is started: the others cannot do without its vote yet.
    Start,
    /// The shared keys are read from the masters, for the steps that follow.
    ReadKeys,
    /// Members that are there are waited for.
    Wake,
    /// It starts a member that may be damaged, and succeeds also if that keeps failing.
    TryStart,
    /// Its member is stopped and its data directory renamed, so that it joins again.
    SetAside,
    /// Its member becomes the only one, and keeps its data.
    Rebuild,
    /// The host is added as a learner.
    Join,
    /// The learner gets its vote.
    Promote,
    /// The others reach its member at another address from now on.
    Move {
        /// Its number.
        id: u64,
    },
    /// All voters are waited for, since the next one is about to restart.
    Settle,
    /// What etcd holds is kept on the host's disk.
    Keep,
    /// The change that the kept snapshot precedes is complete.
    Complete,
    /// The member may start only from its own data from now on.
    Seal,
    /// These old data directories are deleted.
    Prune(Vec<String>),
    /// Alarms of members that no longer exist are cleared.
    Disarm,
    /// The host's member leaves.
    Leave {
        /// Its number.
        id: u64,
        /// Whether it does not take part any more.
        lost: bool,
    },
    /// etcd asks everybody who they are; flannel may touch nothing but its own keys.
    Accounts,
    /// The subnet of flannel's that was leased to the host's old address becomes that of its new one.
    Subnet {
        /// Where the host was.
        old: IpAddr,
    },
    /// The value of a key that other components read.
    Put {
        /// The key.
        key: &'static str,
        /// Its value.
        value: String,
    },
}

/// What happens to ingress controllers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum IngressChange {
    /// It has to answer like the one that gets the requests.
    Compare(IngressController),

    /// The routers are checked at this stage of mutual TLS, and the masters record the next.
    Advance(Stage, MutualTls),
    /// The routers must reach these workers by mutual TLS.
    Probe(Vec<String>),
}

/// What happens to an add-on that has its own installer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AddonChange {
    /// It is installed, or brought up to date, with these arguments. The sum stands for its version.
    Install(Vec<String>, String),
    /// It goes.
    Remove,
}

/// What happens to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeChange {
    /// Waited for until Kubernetes takes it for ready, and labelled with its role.
    Ready,
    /// It gets the labels of its zone and its region.
    Label,
    /// Its pods are waited for after kubelet has begun anew.
    Settle,
    /// Its ingress pod is waited for before routers learn of it.
    Serve,
    /// Its pods go elsewhere for a while.
    Vacate,
    /// It takes pods again.
    Return,
    /// Its pods go elsewhere, and it is deleted.
    Drain,
    /// It is deleted: nobody is there who could end its pods.
    Delete,
    /// Every node that is not in the cluster file is deleted.
    DeleteUnlisted,
}

/// What happens to persistent volumes.
#[derive(Clone, Debug)]
pub(crate) enum VolumeChange {
    /// Their pods are evicted, and they are copied from the host to another worker.
    Move(Vec<Transfer>),
    /// They are copied out of their Btrfs containers, and their pods restart.
    Convert(Vec<Transfer>),
    /// The host is down. They are copied from it where that is possible, and otherwise restored. With the host, if it may be asked
    /// for its data once more.
    Rescue(Vec<Transfer>, Option<Box<config::cluster::Host>>),
    /// The host must have no volumes left, except those of these claims.
    ConfirmEmpty(Vec<String>),
    /// Pods may use this volume again, after an interrupted transfer.
    Resume(String),
    /// This released volume's object is deleted, because its worker is gone.
    Forget(String),
}

/// What happens at the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RegistryChange {
    /// These names may lead to these addresses, and to no others.
    Lease {
        /// `*-apps-7.k8s.example.org`
        pattern: String,
        /// The hosts behind it.
        addresses: Vec<String>,
        /// The options that no registrar can lift.
        options: config::route::RoutePolicy,
    },
    /// The lease of this name is deleted.
    Release(String),
    /// The host gets a token.
    Token,
    /// The host's registrar changes to its new token, and the old one is revoked.
    SwitchToken,
    /// The master's controller for LoadBalancer Services gets a token, and its old one is revoked.
    LoadBalancerToken,
    /// The host gets the authorities by which it knows the registries.
    Authorities,
    /// Tokens of a host that has gone end.
    Forget,
}
