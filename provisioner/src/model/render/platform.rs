//! From `platform.yaml` to the components of each edge host. Pure.

pub(crate) mod broker;
mod record;
mod router;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use agent::component::{Authority, Certificate, Component, File, Trace};
use agent::layout;
use config::cluster::Host;
use config::net::IpRange;
use config::platform::{FILES, PlatformSpec};
use serde_json::{Value, json};

pub(crate) use self::record::{Edit, Fields, Record, Store};
pub(crate) use self::router::etcd_config;
use super::{Context, client, empty, etcd, item, live, nodeguard, server, text, unit_file};

pub(crate) const ROUTER_UNIT: &str = "gatehouse-router.service";
pub(crate) const BROKER_UNIT: &str = "gatehouse-broker.service";
pub(crate) const REGISTRY_PORT: u16 = 8444;
pub(crate) const BROKER_PORT: u16 = 8445;
pub(crate) const ROUTER_ADMIN: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9180);
pub(crate) const BROKER_ADMIN: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9445);
/// The broker's bundles, each in a directory that is named after its content.
pub(crate) const BUNDLES: &str = "/opt/gatehouse/bundles";
/// A router's file that only names the store, for `router registry copy`.
pub(crate) const STORE_CONFIG: &str = "/etc/gatehouse/store.yaml";
/// Root's token for the route registry.
pub(crate) const OPERATOR_TOKEN: &str = "/etc/gatehouse/operator.token";
/// `broker.router_ca`, which may be empty.
pub(crate) const ROUTER_CA: &str = "/etc/gatehouse/router-ca.pem";

/// RFC 1918, RFC 6598 and RFC 4193.
const PRIVATE: [&str; 5] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "fc00::/7",
];
const ANY: [&str; 2] = ["0.0.0.0/0", "::/0"];
/// The most sources in one `expose` entry of a node guard.
const MAX_SOURCES: usize = 64;

const ROUTER_USER: &str = "gatehouse";
const BROKER_USER: &str = "gatehouse-broker";
const ROUTES: &str = "/etc/gatehouse/routes.d";
const RENEWAL_TIMER: &str = "gatehouse-renew.timer";

// The stems of the certificates.
const REGISTRY_TLS: &str = "/etc/gatehouse/pki/registry";
const STORE_TLS: &str = "/etc/gatehouse/pki/store";
const BROKER_TLS: &str = "/etc/gatehouse/pki/broker";

/// What edge hosts are rendered from.
#[derive(Clone)]
pub struct Platform {
    pub(crate) source: Arc<Source>,
    /// How far the hosts have come.
    pub(crate) record: Record,
    pub(crate) has_etcd: bool,
    /// The host that should run the broker.
    pub(crate) broker: Host,
    /// The routers that the clusters should admit, by name.
    pub(crate) routers: BTreeMap<String, IpAddr>,
}

/// `platform.yaml`, and the files that it names.
pub(crate) struct Source {
    pub(crate) spec: PlatformSpec,
    /// The text of each upload, by its path on an edge host.
    pub(crate) files: BTreeMap<String, String>,
    /// The directory of each release's bundle on the broker's host.
    pub(crate) bundles: Vec<String>,
    /// The paths of the files in each of those directories.
    pub(crate) bundle_files: BTreeMap<String, Vec<String>>,
    pub(crate) router_ca: String,
    /// Whether the last release's broker has the setting `generation`.
    pub(crate) has_generation: bool,
    /// Whether it has `fleet unbind`.
    pub(crate) has_unbind: bool,
}

/// Never its secrets.
impl std::fmt::Debug for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Platform").finish_non_exhaustive()
    }
}

impl Platform {
    /// In the order in which they start.
    pub(super) fn components(&self, context: &Context<'_>) -> Vec<Component> {
        let host = context.host;
        let mut all = vec![self.record.component(), nodeguard::component(context)];
        all.extend(self.has_etcd.then(|| etcd::component(context)));
        all.extend([self.tools(), renewal(host), router::component(self, host)]);
        if host.name == self.broker.name {
            all.extend(self.has_etcd.then(broker::fence));
            all.push(broker::component(self));
        }
        all.push(router::broker_route(self));
        all
    }

    /// The node guard's `expose` entries for the router.
    ///
    /// Clients reach a new router only after the clusters admit it, unless no other router could serve them.
    pub(super) fn exposed(&self, host: &Host) -> Vec<Value> {
        let admitted = &self.record.routers;
        let is_open =
            admitted.contains(&host.address) || admitted.is_disjoint(&self.router_addresses());
        let mut public = if is_open { vec![80, 443] } else { Vec::new() };
        let sources = self.registry_sources();
        public.extend(sources.is_none().then_some(REGISTRY_PORT));
        let public = (!public.is_empty()).then(|| json!({"ports": public, "from": ANY}));
        let registry = sources.iter().flat_map(|it| it.chunks(MAX_SOURCES));
        public
            .into_iter()
            .chain(registry.map(|it| json!({"ports": [REGISTRY_PORT], "from": it})))
            .collect()
    }

    /// `None`: any source.
    fn registry_sources(&self) -> Option<Vec<IpRange>> {
        let spec = &self.source.spec;
        let private = || {
            PRIVATE
                .map(|it| IpRange::parse(it).expect("a valid range"))
                .into()
        };
        let mut sources: Vec<IpRange> = spec
            .registry_from
            .clone()
            .or_else(|| self.record.has_private_registry.then(private))?;
        let pool = spec
            .pool
            .iter()
            .flat_map(|it| &it.value.hosts)
            .map(|it| it.address);
        let mut hosts = self.router_addresses();
        hosts.extend(pool);
        hosts.retain(|host| !sources.iter().any(|it| it.contains(*host)));
        sources.extend(hosts.into_iter().map(IpRange::single));
        Some(sources)
    }

    pub(crate) fn router_addresses(&self) -> BTreeSet<IpAddr> {
        self.routers.values().copied().collect()
    }

    /// The users, and what root needs for `router registry` and `provisioner fleet`.
    fn tools(&self) -> Component {
        const USERS: &str = "/etc/sysusers.d/gatehouse-platform.conf";
        let users = [
            include_str!("../../../../router/systemd/gatehouse.sysusers.conf"),
            include_str!("../../../systemd/gatehouse-broker.sysusers.conf"),
        ];
        let link = |name| File {
            path: format!("/usr/local/bin/{name}"),
            ..item(name)
        };
        let state = ["router", "broker", "pool", "backups", "snapshot"]
            .map(|it| format!("{}/{it}", layout::STATE));
        Component {
            files: vec![
                link("router"),
                link("provisioner"),
                text(USERS, users.concat()),
                text(STORE_CONFIG, router::store_config(self)),
                text(ROUTER_CA, &self.source.router_ca),
                File {
                    mode: 0o600,
                    ..text(OPERATOR_TOKEN, &self.record.operator_token)
                },
            ],
            commands: vec![
                words(&format!("systemd-sysusers {USERS}")),
                words(&format!("install -d {ROUTES}")),
            ],
            leaves: state
                .into_iter()
                .chain([BUNDLES.to_owned()])
                .map(Trace::Folder)
                .collect(),
            ..empty("tools")
        }
    }

    /// The operator's files for the router or the broker. Any of them may be a hook or a key.
    fn uploads(&self, directory: &str, owner: &'static str) -> impl Iterator<Item = File> {
        let prefix = format!("{FILES}/{directory}/");
        let files = self
            .source
            .files
            .iter()
            .filter(move |it| it.0.starts_with(&prefix));
        files.map(move |(path, text)| File {
            mode: 0o700,
            ..secret(path, text, owner)
        })
    }
}

/// Every certificate that an edge host may have.
pub(crate) fn certificates(host: &Host) -> Vec<Certificate> {
    [etcd::certificates(host), renewal(host).certificates].concat()
}

/// Routers, brokers and etcd load new certificates without a restart.
fn renewal(host: &Host) -> Component {
    let owned = |certificate, owner| Certificate {
        owner: Some(owner),
        ..certificate
    };
    let serving = |stem| Certificate {
        client: false,
        ..server(client(stem, Authority::Cluster, &host.name, None), host)
    };
    let service = format!(
        "[Unit]\nDescription=Renew the Gatehouse platform's certificates\n\n\
         [Service]\nType=oneshot\nExecStart=/usr/local/bin/provisioner platform renew {} {}\n",
        host.name, host.address
    );
    let timer = "[Timer]\nOnBootSec=0\nOnCalendar=hourly\nOnClockChange=yes\nAccuracySec=1s\n\n[Install]\nWantedBy=timers.target\n";
    Component {
        files: vec![
            unit_file("gatehouse-renew.service", service),
            unit_file(RENEWAL_TIMER, timer.to_owned()),
        ],
        certificates: vec![
            owned(serving(REGISTRY_TLS), ROUTER_USER),
            owned(
                client(STORE_TLS, Authority::Etcd, "root", None),
                ROUTER_USER,
            ),
            owned(serving(BROKER_TLS), BROKER_USER),
        ],
        unit: Some(RENEWAL_TIMER),
        ..empty("certificates")
    }
}

fn secret(path: impl Into<String>, text: impl Into<String>, owner: &'static str) -> File {
    File {
        mode: 0o600,
        owner: Some(owner),
        ..live(path, text)
    }
}

pub(crate) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// The operator's fields with the generated ones. Lists are joined.
fn merged(own: &Value, generated: Value) -> Value {
    match (own, generated) {
        (Value::Object(own), Value::Object(generated)) => {
            let mut all = own.clone();
            for (name, value) in generated {
                let value = merged(own.get(&name).unwrap_or(&Value::Null), value);
                all.insert(name, value);
            }
            all.into()
        }
        (Value::Array(own), Value::Array(generated)) => own
            .iter()
            .chain(generated.iter().filter(|it| !own.contains(it)))
            .cloned()
            .collect(),
        (_, generated) => generated,
    }
}
