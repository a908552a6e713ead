//! `provisioner::operations` as the last release offered it.
//!
//! The compiler is the test: whatever stops this file from compiling also breaks a user's program. That includes a new field in a
//! struct whose fields are all public, and a new variant of an enum. Add what a later release offers, and change nothing else.

#![allow(
    clippy::type_complexity,
    reason = "the signatures are written out on purpose"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use age::secrecy::zeroize::Zeroizing;
use broker::model::record::Component;
use clap::ValueEnum;
use config::broker::Window;
use config::cluster::{ClusterSpec, Host, Ssh};
use config::plans::Size;
use config::platform::{OffsiteBackups, PlatformSpec};
use provisioner::facts::LockFact;
use provisioner::host::remote::{Failure, Trouble};
use provisioner::model::stack::Stack;
use provisioner::operations::backup::{
    self, BackupOptions, Created, Destination, KeyPair, Manifest, Recipients, RestorePoint,
    Retention, SharedQuota, Tally, VolumeBackup, VolumeFailure, VolumeOptions, VolumeOutcome,
    VolumesOutcome,
};
use provisioner::operations::credentials::{self, Access, Credential, Held, Revoked, Role};
use provisioner::operations::platform::{
    self, AuditEntry, OffsiteRepository, Options, PlatformBackup, PlatformStatus, Secret, Snapshot,
};
use provisioner::operations::{
    self, Applied, ApplyOptions, Approver, Bundle, CancelToken, CertificateStatus, Check,
    ClaimRestore, Client, Clock, Code, Connection, Departures, DestroyOptions, Destroyed,
    Environment, Error, Event, EventSink, Executable, FieldChange, HostCertificate,
    MaintainOptions, NodeState, Outcome, Owner, Plan, Preview, Problem, Proposal, Removal,
    RemovalGate, Resizer, RestoreOptions, RestoredVolumes, StateDirectory, Status, StatusOptions,
    Step, Target, Transport, VerifyOptions, VolumeTarget, Wanted,
};
use provisioner::protocol::{Answer, Request, Told};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Each struct can be built from exactly these fields.
macro_rules! struct_literals {
    ($($name:ident $(<$lifetime:lifetime>)? { $($field:ident: $kind:ty),+ $(,)? })+) => {$(
        const _: () = {
            fn _rebuild $(<$lifetime>)? (value: $name $(<$lifetime>)?) -> $name $(<$lifetime>)? {
                $(let $field: $kind = value.$field;)+
                $name { $($field),+ }
            }
        };
    )+};
}

/// Each struct has at least these public fields.
macro_rules! public_fields {
    ($($name:ident { $($field:ident: $kind:ty),+ $(,)? })+) => {$(
        const _: fn($name) = |value| { $(let _: $kind = value.$field;)+ };
    )+};
}

/// Each enum has exactly these variants. The fields of a tuple variant get names here, so that a pattern can bind them.
macro_rules! exhaustive_matches {
    ($($name:ident $(<$lifetime:lifetime>)? {
        $($variant:ident $(($($item:ident: $item_kind:ty),+))? $({ $($field:ident: $kind:ty),+ })?),+ $(,)?
    })+) => {$(
        const _: () = {
            fn _match $(<$lifetime>)? (value: $name $(<$lifetime>)?) {
                match value {$(
                    $name::$variant $(($($item),+))? $({ $($field),+ })? => {
                        $($(let _: $item_kind = $item;)+)?
                        $($(let _: $kind = $field;)+)?
                    }
                )+}
            }
        };
    )+};
}

/// Each type implements the traits before it.
macro_rules! implemented_traits {
    ($([$($bounds:tt)+] $($name:ty),+;)+) => {$(
        const _: () = {
            const fn implements<T: $($bounds)+>() {}
            $(implements::<$name>();)+
        };
    )+};
}

#[test]
fn functions_keep_their_signatures() {
    let _: fn(&Wanted, &ApplyOptions, &Environment<'_>) -> Result<Applied, Error> =
        operations::apply;
    let _: fn(&ClusterSpec, BackupOptions<'_>, &Environment<'_>) -> Result<Created, Error> =
        backup::create;
    let _: fn(&ClusterSpec, VolumeOptions, &Environment<'_>) -> Result<VolumesOutcome, Error> =
        backup::create_point;
    let _: fn(&ClusterSpec, &Environment<'_>) -> Result<(), Error> = backup::start_pods;
    let _: fn(&Path, &Path, Option<&Path>) -> Result<Option<VolumeBackup>, Error> =
        backup::volumes_of;
    let _: fn(VolumeBackup) -> Result<VolumeBackup, Error> = backup::with_newest_points;
    let _: fn(&Path) -> Result<Vec<RestorePoint>, Error> = backup::restore_points;
    let _: fn(
        &VolumeBackup,
        Option<&ClusterSpec>,
        &Bundle,
        &CancelToken,
    ) -> Result<Vec<String>, Error> = backup::verify_volumes;
    let _: fn(&VolumeBackup, &ClusterSpec, &Bundle) -> Result<(), Error> = backup::purge_volumes;
    let _: fn(&Path, &Path, &Bundle) -> Result<(Manifest, Tally), Error> = backup::verify;
    let _: fn(&Path, &Path, &Bundle, &CancelToken) -> Result<(Manifest, Tally), Error> =
        backup::verify_untrusted;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = operations::renew;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = operations::start_ca_rotation;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = operations::finish_ca_rotation;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = operations::rotate_encryption;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> =
        operations::start_service_account_rotation;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> =
        operations::finish_service_account_rotation;
    let _: fn(&ClusterSpec, &Access, Option<&str>, &Environment<'_>) -> Result<Credential, Error> =
        credentials::create;
    let _: fn(&ClusterSpec, &Environment<'_>) -> Result<Vec<Held>, Error> = credentials::list;
    let _: fn(&ClusterSpec, &str, &Environment<'_>) -> Result<bool, Error> = credentials::revoke;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = operations::defragment;
    let _: fn(&ClusterSpec, DestroyOptions, &Environment<'_>) -> Result<Destroyed, Error> =
        operations::destroy;
    let _: fn(&ClusterSpec) -> Result<(), Error> = operations::clean_registry;
    let _: fn(&ClusterSpec, &str, &Environment<'_>) -> Result<Destroyed, Error> = operations::reset;
    let _: fn(&Wanted, &Environment<'_>) -> Result<CertificateStatus, Error> =
        operations::certificate_status;
    let _: fn(&ClusterSpec, &Environment<'_>) -> Result<BTreeMap<String, LockFact>, Error> =
        operations::locks;
    let _: fn(&ClusterSpec, &Environment<'_>) -> Result<BTreeMap<String, LockFact>, Error> =
        operations::break_locks;
    let _: fn(&Wanted, &MaintainOptions, &Environment<'_>) -> Result<usize, Error> =
        operations::maintain;
    let _: fn(&Wanted, &str, VolumeTarget<'_>, &Environment<'_>) -> Result<(), Error> =
        operations::move_volume;
    let _: fn(&Wanted, &Departures, &Environment<'_>) -> Result<Preview, Error> = operations::plan;
    let _: fn(&Wanted, &ApplyOptions, &Environment<'_>) -> Result<(Plan, Vec<Problem>), Error> =
        platform::plan;
    let _: fn(&Wanted, &ApplyOptions, &Environment<'_>) -> Result<(), Error> = platform::rotate;
    let _: fn(&PlatformSpec, &str, &Environment<'_>) -> Result<String, Error> = platform::password;
    let _: fn(&Wanted, &Recipients, &Path, &Environment<'_>) -> Result<(), Error> =
        platform::back_up;
    let _: fn(&Wanted, Option<&Path>) -> Result<OffsiteRepository, Error> =
        platform::offsite_repository;
    let _: fn(&OffsiteRepository, &CancelToken) -> Result<Vec<Snapshot>, Error> =
        platform::snapshots;
    let _: fn(&Wanted, &PlatformBackup) -> Result<String, Error> = platform::verify_backup;
    let _: fn(&Wanted, &Environment<'_>) -> Result<(), Error> = platform::ensure_unused;
    let _: fn(&PlatformSpec, &str, &Environment<'_>) -> Result<Vec<AuditEntry>, Error> =
        platform::audit_log;
    let _: fn(
        &Wanted,
        &PlatformBackup,
        &Path,
        &CancelToken,
        &mut dyn FnMut(&str, anyhow::Result<String>),
    ) -> Result<(), Error> = platform::rehearse;
    let _: fn(&Wanted, &Environment<'_>) -> Result<PlatformStatus, Error> = platform::status;
    let _: fn(&Wanted, &RestoreOptions<'_>, &Environment<'_>) -> Result<(), Error> =
        operations::restore;
    let _: fn(
        &Wanted,
        VolumeBackup,
        &[ClaimRestore],
        Option<&str>,
        &Environment<'_>,
    ) -> Result<Vec<String>, Error> = operations::restore_claims;
    let _: fn(&Wanted, &StatusOptions, &Environment<'_>) -> Result<Status, Error> =
        operations::status;
    let _: fn(&Wanted, VerifyOptions<'_>, &Environment<'_>) -> Result<Vec<Check>, Error> =
        operations::verify;
}

#[test]
fn methods_keep_their_signatures() {
    let _: fn() -> KeyPair = KeyPair::generate;
    let _: fn(&str, &str) -> Result<Recipients, Error> = Recipients::parse;
    let _: fn(&Status) -> Vec<String> = Status::problems;
    let _: fn(&Status) -> Vec<String> = Status::platform_problems;
    let _: fn(&Status) -> Option<i64> = Status::certificate_days;
    let _: fn(&VolumeFailure) -> String = VolumeFailure::for_tenant;
    let _: fn(&VolumeOutcome) -> Option<&VolumeFailure> = VolumeOutcome::failure;
    let _: fn(&VolumesOutcome) -> Vec<String> = VolumesOutcome::failures;
    let _: fn(&CancelToken) = CancelToken::cancel;
    let _: fn(&CancelToken) -> bool = CancelToken::is_cancelled;
    let _: fn() -> io::Result<Executable> = Executable::agent;
    let _: fn() -> io::Result<Executable> = Executable::own;
    let _: fn(&Path) -> io::Result<Executable> = Executable::read;
    let _: fn(&Executable) -> &str = Executable::sha256;
    let _: fn(PathBuf) -> StateDirectory = StateDirectory::new;
    let _: fn(StateDirectory, PathBuf) -> StateDirectory = StateDirectory::with_checksum_cache;
    let _: fn(&Step) -> bool = Step::is_destructive;
    let _: fn(&Plan) -> bool = Plan::is_empty;
    let _: fn(&Plan) -> bool = Plan::is_destructive;
    let _: fn(&Plan) -> Plan = Plan::harmless_part;
    let _: fn(&Path, Option<&Path>) -> Result<Wanted, Error> = Wanted::read;
    let _: fn(&str, &Path, Option<&Path>) -> Result<Wanted, Error> = Wanted::parse;
    let _: fn(Wanted, &ClusterSpec) -> Result<Wanted, Error> = Wanted::with_previous;
    let _: fn(PlatformSpec) -> Result<Wanted, Error> = Wanted::platform;
    let _: fn(Client, String, StateDirectory) -> Environment<'static> = Environment::new;
    let _: fn(&str, &Path) -> Result<ClusterSpec, _> = ClusterSpec::parse;
    let _: fn(&str, &Path) -> Result<PlatformSpec, _> = PlatformSpec::parse;
    let _: fn(&str) -> Result<Window, _> = Window::parse;
}

/// A caller can use what these methods return, although it cannot name the types.
fn _read_bundle(path: &Path) -> anyhow::Result<String> {
    let bundle = Bundle::open(path)?;
    let item = bundle.item("etcd").unwrap_or(&bundle.items()[0]);
    let _: [&String; 5] = [
        &item.name,
        &item.component,
        &item.version,
        &item.licence,
        &item.sha256,
    ];
    let _: [BTreeMap<String, String>; 2] = [bundle.versions(), bundle.images()];
    let _: &dyn Read = &bundle.reader(item)?;
    let _: &dyn Display = &bundle.verify()[0];
    bundle.text_in_image("image", "file")
}

fn _set_callbacks(environment: &mut Environment<'_>) {
    environment.events = Box::new(|_: &Event<'_>| ());
    environment.approve = Box::new(|_: &Proposal<'_>| anyhow::Ok(true));
    environment.resize = Some(Box::new(|_: &Host| anyhow::Ok(())));
    environment.confirm_removal = Some(Box::new(|_: &Removal<'_>| anyhow::Ok(())));
}

/// A caller's own implementation of each trait, with only the required methods. It has no values, so none of them runs.
enum Custom {}

impl Clock for Custom {
    fn now(&self) -> Instant {
        match *self {}
    }

    fn sleep(&self, _: Duration) {}
}

impl Transport for Custom {
    fn connect(&self, _: &Host, _: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        match *self {}
    }
}

impl Connection for Custom {
    fn call(&self, _: &Request, _: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        match *self {}
    }

    fn put(
        &self,
        _: &str,
        _: Option<String>,
        _: bool,
        _: u64,
        _: &mut dyn Read,
    ) -> Result<(), Failure> {
        match *self {}
    }

    fn is_lost(&self) -> bool {
        match *self {}
    }
}

#[test]
fn a_transport_keeps_its_provided_methods() {
    let _: fn(&Custom, &Host) -> Result<(), Trouble> = Custom::probe;
    let _: fn(&Custom, &Host, &[String]) -> Option<Command> = Custom::agent_command;
    let _: fn(&Custom, &Host, &str) -> String = Custom::ssh_line;
}

struct_literals! {
    ApplyOptions {
        departures: Departures, force_lock: bool, accept_response_changes: bool,
        is_unattended: bool, platform: platform::Options,
    }
    Applied { rounds: usize }
    BackupOptions<'a> {
        spec_text: &'a str, recipients: &'a Recipients, destination: Destination<'a>,
        pre_change: bool, volumes: VolumeOptions,
    }
    Created { manifest: Manifest, failed_volumes: Vec<String>, volumes: VolumesOutcome }
    KeyPair { identity: Zeroizing<String>, recipient: String }
    Access { name: String, role: Role, namespace: Option<String>, expires: Duration }
    Revoked { prefix: &'static str, except: Vec<String> }
    Credential { token: String, expires: String, kubeconfig: String }
    Held { name: String, role: String, namespace: String, expires: String }
    DestroyOptions { skip_unreachable: bool, skip_locked_workers: bool }
    Destroyed {
        reset: Vec<String>, unreachable: BTreeMap<String, String>,
        failed: BTreeMap<String, String>,
    }
    CertificateStatus { certificates: Vec<HostCertificate>, unreachable: BTreeMap<String, String> }
    HostCertificate {
        host: String, path: String, common_name: Option<String>, names: Vec<String>,
        ends: Option<i64>, problem: Option<String>,
    }
    MaintainOptions { hosts: BTreeSet<String>, always_reboots: bool, window: Option<Window> }
    Preview {
        plan: Plan, problems: Vec<Problem>, is_complete: bool, is_blocked: bool,
        blockers: Vec<Problem>, defragments: bool,
    }
    Departures {
        abandon: BTreeSet<String>, abandon_all: bool, accept_data_loss: BTreeSet<String>,
        backup: Option<Arc<VolumeBackup>>,
    }
    AuditEntry {
        timestamp: String, who: String, from: String, action: String, result: Option<String>,
    }
    RestoreOptions<'a> {
        backup: &'a Path, identity: &'a Path, departures: Departures, skip_verify: bool,
        revoked: Option<&'a Revoked>, volumes: RestoredVolumes, volume_directory: Option<&'a Path>,
        uses_newest_points: bool,
    }
    ClaimRestore { claim: String, new_name: Option<String> }
    StatusOptions { plan: Option<Departures>, router_ca: Option<String> }
    VerifyOptions<'a> { router: Option<SocketAddr>, ca: Option<&'a Path> }
    Manifest {
        format: u32, cluster: String, taken: String, kubernetes: String, revision: i64, keys: u64,
        bytes: u64, sha256: String,
    }
    Snapshot { id: String, time: String }
    Tally { readable: u64, unproven: u64 }
    VolumeOptions {
        directory: Option<(PathBuf, Retention)>, bundle: Option<PathBuf>,
        previous: Option<VolumeBackup>, is_final: bool, shared_quota: Option<SharedQuota>,
        keeps_all: bool, is_only_snapshots: bool,
    }
    VolumesOutcome {
        volumes: Vec<VolumeOutcome>, stored_bytes: Option<u64>, needed_bytes: u64,
        expired_files: Vec<PathBuf>, was_repaired: bool,
    }
    VolumeOutcome {
        volume: String, claim: String, taken: Option<String>, is_frequent: bool,
        result: Option<Result<(), VolumeFailure>>,
    }
    RestorePoint { claim: String, time: String, bytes: u64 }
    SharedQuota { bytes: u64, used_elsewhere: u64, needed_elsewhere: u64 }
    Check { name: &'static str, result: Outcome, detail: String }
    Removal<'a> {
        host: &'a str, is_up: Option<bool>, claims: Option<Vec<String>>,
        rollbacks: Vec<(String, String)>,
    }
    Environment<'a> {
        target: Target, transport: Box<dyn Transport + 'a>, clock: Box<dyn Clock + 'a>,
        holder: String, generation: Option<u64>, state: StateDirectory, cancel: CancelToken,
        events: EventSink<'a>, approve: Approver<'a>, resize: Option<Resizer<'a>>,
        confirm_removal: Option<RemovalGate<'a>>,
    }
    Client { executable: Arc<Executable>, ssh_config: Option<PathBuf>, is_here: bool }
    Plan { changes: Vec<FieldChange>, steps: Vec<Step>, is_partial: bool, deferred: Vec<Step> }
    OffsiteRepository { config: OffsiteBackups, zone: String, bundle: Option<PathBuf> }
    FieldChange {
        field: String, old: Option<String>, new: Option<String>, effect: Option<String>,
        tenants: BTreeSet<String>,
    }
    Problem {
        code: Code, owner: Owner, host: String, what: String, remedy: Option<String>, fatal: bool,
    }
    LockFact {
        holder: String, command: String, age_seconds: u64, silent_seconds: u64, expired: bool,
    }
    Failure { error: String, log: String }
    Component { version: String, advisory: Option<String> }
    Host { name: String, address: IpAddr, size: Size, ssh: Ssh }
}

public_fields! {
    Options {
        skip: Vec<String>, new_passwords: Vec<String>, rotate: BTreeSet<Secret>,
        without: BTreeSet<String>, revoke_bindings: bool, revert: bool,
        backup: Option<PlatformBackup>,
    }
    PlatformStatus { healthy: bool, problems: Vec<Problem> }
    Status {
        healthy: bool, nodes: BTreeMap<String, NodeState>, pending: Option<Preview>,
        notices: Vec<String>, components: BTreeMap<String, Component>, platform_healthy: bool,
        tenant_problems: Vec<String>, problems: Vec<Problem>, unreachable: Vec<String>,
    }
    Step {
        phase: &'static str, host: String, what: String, reasons: Vec<String>,
        interrupts: Option<String>, alone: bool, turn: usize,
    }
    Wanted { spec: ClusterSpec, bundle: Bundle, stack: Stack }
    ClusterSpec { name: String, masters: Vec<Host>, workers: Vec<Host>, bundle: Option<PathBuf> }
    PlatformSpec { edge: ClusterSpec, bundle: PathBuf }
}

exhaustive_matches! {
    Destination<'a> {
        File(first: &'a Path), Directory(first: &'a Path), Command,
        Stream(first: &'a mut dyn Write),
    }
    Role { View, Edit, ClusterAdmin }
    VolumeTarget<'a> { Worker(first: &'a str), Elsewhere, Converted }
    RestoredVolumes { Missing, All, None }
    NodeState { Ready, NotReady, Unknown }
    Retention { Manual, WithFile(first: PathBuf), Newest, Point, Anchor }
    VolumeFailure {
        OverQuota(first: u64), OverSharedQuota(first: u64), Damaged(first: String),
        Other(first: String),
    }
    Outcome { Passed, Failed, Skipped }
    Event<'a> {
        Problems(first: &'a [Problem]),
        PreflightFailed { blockers: &'a [Problem], unfit: &'a [String] },
        Unreachable(first: &'a str), RoundStarted(first: &'a Plan),
        StepStarted { step: &'a Step, phase: &'a str, number: usize, total: usize },
        Progress { host: &'a str, text: &'a str },
        StepFinished { step: &'a Step, error: Option<&'a Error> }, RoundFinished,
        Converged { rounds: usize }, Notice(first: &'a str),
    }
    Proposal<'a> {
        Plan(first: &'a Plan), Restore { taken: &'a str },
        MoveVolumes { claims: &'a str, to: &'a str, is_live: bool },
        RestoreClaim { claim: &'a str, taken: &'a str }, Defragment, FinishCaRotation,
    }
    Trouble {
        NoSsh(first: io::Error), Cancelled,
        UnknownKey { name: String, unknown: String, typed: String },
        ChangedKey { name: String, typed: String },
        Refused { name: String, user: String, said: String, typed: String },
        NoRoute { name: String, said: String, typed: String },
        NoSudo { name: String, user: String, said: String },
        RequireTty { name: String, user: String },
        OtherUser { name: String, user: String, said: String },
        Misbehaves { name: String, what: String },
        Architecture { name: String, found: String, own: &'static str },
        OldLibrary { name: String, said: String }, UnusableStore { name: String, said: String },
        NoAgent { name: String, said: String },
    }
    Error {
        Invalid(first: String), Preflight(first: Vec<Problem>), Locked(first: String),
        Unreachable(first: String), Blocked(first: String), StepFailed(first: String),
        Cancelled(first: String), Declined,
        Incomplete { skipped: BTreeMap<String, String>, is_rest_done: bool, message: String },
    }
    PlatformBackup {
        File { file: PathBuf, identity: PathBuf },
        Offsite(first: Box<OffsiteRepository>, second: String),
    }
    Owner { Operator, Tenant }
    Code {
        Addon, ApiUnavailable, BackupOverdue, Broker, Bundle, CertificateExpiry, Component,
        Configuration, Domain, DrainBlocked, EtcdData, EtcdMembers, EtcdSize, Firewall, HostList,
        HostRequirement, HostUnreachable, InUse, Ingress, MeshProxy, MutualTls, NetworkPolicy,
        Node, NotChecked, Oidc, PodNetwork, Route, Router, Runtime, UpgradePath, Version, Volume,
        VolumeBackup, Webhook, Wireguard,
    }
    Target { Cluster, Ordered(first: String), Platform }
    Secret { Passwords, Token, Cas, SshKey, BackupKey, AcmeKey }
}

implemented_traits! {
    [Clone + Debug] Created, Access, Revoked, Preview, RestoreOptions<'_>, ClaimRestore,
        VolumeOutcome, Removal<'_>, Client, StateDirectory, PlatformBackup, OffsiteRepository;
    [Clone + Debug + Default] ApplyOptions, MaintainOptions, Departures, Options, StatusOptions,
        VolumeOptions, VolumesOutcome, CancelToken;
    [Clone + Debug + Default + Eq] Destroyed, Target;
    [Clone + Debug + Default + Eq + Serialize + DeserializeOwned] Component;
    [Clone + Debug + Default + Serialize] Plan;
    [Clone + Debug + Eq + Ord + Serialize] RestorePoint;
    [Clone + Debug + Eq + Ord + Serialize + DeserializeOwned] AuditEntry;
    [Clone + Debug + Eq + Serialize] Problem;
    [Clone + Debug + Eq + Serialize + DeserializeOwned] Manifest, Retention, LockFact;
    [Clone + Debug + Eq + std::error::Error] Error, Failure;
    [Clone + Debug + Serialize] Check, Step, FieldChange;
    [Clone + Debug + Serialize + DeserializeOwned] Snapshot;
    [Clone + Debug + std::error::Error] VolumeFailure;
    [Clone + Eq] Executable;
    [Clone + Serialize + DeserializeOwned] VolumeBackup;
    [Copy + Debug] VolumeTarget<'_>, SharedQuota, Event<'_>, Proposal<'_>;
    [Copy + Debug + Default] DestroyOptions, VerifyOptions<'_>;
    [Copy + Debug + Default + Eq] Tally;
    [Copy + Debug + Default + Eq + ValueEnum] Role, RestoredVolumes;
    [Copy + Debug + Eq] Applied, NodeState;
    [Copy + Debug + Eq + Ord + ValueEnum] Secret;
    [Copy + Debug + Eq + Serialize] Outcome, Owner, Code;
    [Debug] CertificateStatus, Bundle;
    [Debug + Default + Serialize] HostCertificate;
    [Debug + Eq] Held;
    [Debug + Serialize] PlatformStatus, Status;
    [Debug + std::error::Error] Trouble;
    [Debug] VolumeBackup, Executable;
    [Display] Problem, FieldChange;
    [From<anyhow::Error>] Error, VolumeFailure, Failure;
    [Send + Sync] Wanted, Environment<'_>, ApplyOptions, CancelToken, Plan, Status, Error;
}
