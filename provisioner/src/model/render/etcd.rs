//! etcd, which each master has a member of.

use std::net::IpAddr;

use agent::component::{Authority, Certificate, Component, Probe, Shared, Trace};
use agent::layout;
use config::cluster::Host;
use config::ports::{ETCD_CLIENT, ETCD_PEER};

use super::unit::{self, CommandLine};
use super::{
    Context, at, authority, client, empty, etcd_endpoint, item, server, shared, unit_file,
};

/// Its unit.
pub const UNIT: &str = "etcd.service";

/// What a member must know at its first start, and never again: `ETCD_INITIAL_CLUSTER`, `ETCD_INITIAL_CLUSTER_STATE`.
/// Whoever lets a member join writes it, and replaces it by [`SEALED`] afterwards. No member starts without it, or one whose
/// join was cut short would found a cluster of its own.
pub const MEMBER: &str = "/etc/etcd/member.env";

/// [`MEMBER`] after the first start. It names no peers, so a member that has lost its data can neither found a cluster nor
/// return under its old ID with an empty log.
pub const SEALED: &str = "ETCD_INITIAL_CLUSTER_STATE=existing\n";

/// The directory of the data, old data and the kept snapshot. It may be a symlink or a mount point.
pub const STATE: &str = "/var/lib/etcd";

/// Where a member keeps its data. It is moved aside before the member joins again.
pub const DATA: &str = "/var/lib/etcd/data";

/// The write-ahead log.
pub const WAL: &str = "/var/lib/etcd/data/member/wal";

/// Sets the quota. etcd refuses a setting that is both a flag and a variable, and a drop-in can override a variable.
pub const QUOTA_VARIABLE: &str = "ETCD_QUOTA_BACKEND_BYTES";

/// Twice etcd's default, and half of the most that it recommends.
const QUOTA_BYTES: u64 = 4 << 30;

/// Raft entries that stay in memory. etcd before 3.6 defaults to ten times as many.
const SNAPSHOT_COUNT: u32 = 10_000;

/// The name that a peer's certificate must have. Members' certificates have it; clients' certificates have no names.
pub(super) const PEER_NAME: &str = "localhost";

/// Stem of the certificate of etcd's administrator.
pub const ROOT: &str = layout::ETCD_ADMIN;
const SERVER: &str = "/etc/etcd/pki/server";
const PEER: &str = "/etc/etcd/pki/peer";

/// What flannel may read. It writes its subnets only: the `config` key can make flanneld run commands.
const FLANNEL_KEYS: &str = "/coreos.com/network/";

/// Where other members reach the one at this address.
#[must_use]
pub fn peer_url(address: IpAddr) -> String {
    format!("https://{}", at(address, ETCD_PEER))
}

/// `etcdctl` as etcd's administrator, on a master.
#[must_use]
pub fn etcdctl(arguments: &[&str]) -> Vec<String> {
    etcdctl_at(&etcd_endpoint(), arguments)
}

/// The same, for the member at this client URL.
#[must_use]
pub fn etcdctl_at(endpoint: &str, arguments: &[&str]) -> Vec<String> {
    let mut line = vec![
        layout::program("etcdctl"),
        format!("--endpoints={endpoint}"),
        format!("--cacert={}", authority(Authority::Etcd)),
        format!("--cert={ROOT}.crt"),
        format!("--key={ROOT}.key"),
    ];
    line.extend(arguments.iter().map(|&argument| argument.to_owned()));
    line
}

/// What says who may do what, once, when the first member runs. Users are the common names of certificates. Each may be
/// given again: it then fails because it is done already. The last one puts it in force.
#[must_use]
pub fn access() -> Vec<Vec<String>> {
    let grant = ["role", "grant-permission", "flannel", "--prefix=true"];
    [
        &["user", "add", "root", "--no-password"][..],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "kube-apiserver", "--no-password"],
        &["user", "grant-role", "kube-apiserver", "root"],
        &["role", "add", "flannel"],
        // A grant replaces an earlier one for the same range, so this also revokes write access where flannel has it.
        &[&grant[..], &["read", FLANNEL_KEYS]].concat(),
        &["user", "add", "flannel", "--no-password"],
        &["user", "grant-role", "flannel", "flannel"],
        &["auth", "enable"],
    ]
    .into_iter()
    .map(etcdctl)
    .collect()
}

pub(crate) fn certificates(host: &Host) -> Vec<Certificate> {
    // What etcd shows to its clients names the host and no user: it may do nothing there.
    let certificate = |stem| server(client(stem, Authority::Etcd, &host.name, None), host);
    vec![
        certificate(SERVER),
        certificate(PEER),
        client(ROOT, Authority::Etcd, "root", None),
    ]
}

pub(crate) fn component(context: &Context<'_>) -> Component {
    let host = context.host;
    let ca = authority(Authority::Etcd);
    let clients = format!("https://{}", at(host.address, ETCD_CLIENT));
    let peers = peer_url(host.address);
    let command = CommandLine::new(context.stack, "etcd")
        .flag("name", &host.name)
        .flag("data-dir", DATA)
        .flag(
            "listen-client-urls",
            format!("{clients},{}", etcd_endpoint()),
        )
        .flag("advertise-client-urls", &clients)
        .flag("cert-file", format!("{SERVER}.crt"))
        .flag("key-file", format!("{SERVER}.key"))
        .flag("trusted-ca-file", ca)
        .flag("client-cert-auth", true)
        .flag("listen-peer-urls", &peers)
        .flag("initial-advertise-peer-urls", &peers)
        .flag("peer-cert-file", format!("{PEER}.crt"))
        .flag("peer-key-file", format!("{PEER}.key"))
        .flag("peer-trusted-ca-file", ca)
        .flag("peer-client-cert-auth", true)
        .flag("peer-cert-allowed-hostname", PEER_NAME);
    let own = [
        format!("EnvironmentFile={MEMBER}"),
        format!("Environment={QUOTA_VARIABLE}={QUOTA_BYTES}"),
        format!("Environment=ETCD_SNAPSHOT_COUNT={SNAPSHOT_COUNT}"),
        // StateDirectory= fails on a symlink.
        format!("ExecStartPre=+/usr/bin/install -d -m 0700 {STATE}/"),
        format!("ReadWritePaths=-{STATE}"),
        // etcd would fail too, but only after it has created an empty database.
        format!(
            "ExecStartPre=/bin/sh -c '[ -n \"$$ETCD_INITIAL_CLUSTER\" ] || ls {WAL}/*.wal >/dev/null || \
             {{ echo \"the write-ahead log is missing: run provisioner apply to rejoin\"; exit 1; }}'"
        ),
        "LimitNOFILE=65536".to_owned(),
        "OOMScoreAdjust=-999".to_owned(),
    ];
    let own = own.each_ref().map(String::as_str);
    let mut component = Component {
        files: vec![
            item("etcd"),
            item("etcdctl"),
            shared(Shared::AuthorityCertificate(Authority::Etcd)),
            shared(Shared::AuthorityKey(Authority::Etcd)),
            unit_file(
                UNIT,
                unit::service("etcd", "", &command, &[&own, unit::CONFINED]),
            ),
        ],
        certificates: certificates(host),
        unit: Some(UNIT),
        // Its health is asked for once it has a vote: a learner tells nobody.
        ready: Some(Probe::Command(etcdctl(&["endpoint", "status"]))),
        interrupts: Some(match context.platform {
            Some(_) => "this etcd member",
            None => "this etcd member, and requests to this API server",
        }),
        leaves: vec![Trace::Folder(STATE.to_owned())],
        ..empty("etcd")
    };
    if context.stack.needs_etcdutl() {
        component.files.push(item("etcdutl"));
    }
    component
}
