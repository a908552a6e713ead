//! etcd, which each master has a member of.

use std::net::IpAddr;

use config::ports::{ETCD_CLIENT, ETCD_PEER};

use super::unit::{self, CommandLine};
use super::{
    Context, at, authority, client, empty, etcd_endpoint, item, server, shared, unit_file,
};
use crate::component::{Authority, Component, Probe, Shared, Trace};
use crate::layout;

/// What a member must know at its first start, and never again: `ETCD_INITIAL_CLUSTER`, `ETCD_INITIAL_CLUSTER_STATE`,
/// `ETCD_INITIAL_CLUSTER_TOKEN`. Whoever lets a member join writes it. No member starts without it, or one whose join
/// was cut short would found a cluster of its own.
pub const MEMBER: &str = "/etc/etcd/member.env";

/// Where a member keeps its data. To be removed before it joins again.
pub const DATA: &str = "/var/lib/etcd/data";

/// Stem of the certificate of etcd's administrator.
pub const ROOT: &str = "/etc/etcd/pki/root";

/// What flannel may read and write, and nothing else.
const FLANNEL_KEYS: &str = "/coreos.com/network/";

/// Where other members reach the one at this address.
#[must_use]
pub fn peer_url(address: IpAddr) -> String {
    format!("https://{}", at(address, ETCD_PEER))
}

/// `etcdctl` as etcd's administrator, on a master.
#[must_use]
pub fn etcdctl(arguments: &[&str]) -> Vec<String> {
    let mut line = vec![
        layout::program("etcdctl"),
        format!("--endpoints={}", etcd_endpoint()),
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
    [
        &["user", "add", "root", "--no-password"][..],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "kube-apiserver", "--no-password"],
        &["user", "grant-role", "kube-apiserver", "root"],
        &["role", "add", "flannel"],
        &[
            "role",
            "grant-permission",
            "flannel",
            "--prefix=true",
            "readwrite",
            FLANNEL_KEYS,
        ],
        &["user", "add", "flannel", "--no-password"],
        &["user", "grant-role", "flannel", "flannel"],
        &["auth", "enable"],
    ]
    .into_iter()
    .map(etcdctl)
    .collect()
}

pub(super) fn component(context: &Context<'_>) -> Component {
    const SERVER: &str = "/etc/etcd/pki/server";
    const PEER: &str = "/etc/etcd/pki/peer";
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
        .flag("peer-client-cert-auth", true);
    let environment = format!("EnvironmentFile={MEMBER}");
    let own = [
        environment.as_str(),
        "StateDirectory=etcd",
        "StateDirectoryMode=0700",
        "LimitNOFILE=65536",
        "OOMScoreAdjust=-900",
    ];
    // What etcd shows to its clients names the host and no user: it may do nothing there.
    let certificate = |stem| server(client(stem, Authority::Etcd, &host.name, None), host);
    let mut component = Component {
        files: vec![
            item("etcd"),
            item("etcdctl"),
            shared(Shared::AuthorityCertificate(Authority::Etcd)),
            shared(Shared::AuthorityKey(Authority::Etcd)),
            unit_file(
                "etcd.service",
                unit::service("etcd", "", &command, &[&own, unit::CONFINED]),
            ),
        ],
        certificates: vec![
            certificate(SERVER),
            certificate(PEER),
            client(ROOT, Authority::Etcd, "root", None),
        ],
        unit: Some("etcd.service"),
        // Its health is asked for once it has a vote: a learner tells nobody.
        ready: Some(Probe::Command(etcdctl(&["endpoint", "status"]))),
        interrupts: Some("this member of etcd, and requests to this API server"),
        leaves: vec![Trace::Folder("/var/lib/etcd".to_owned())],
        ..empty("etcd")
    };
    if context.stack.needs_etcdutl() {
        component.files.push(item("etcdutl"));
    }
    component
}
