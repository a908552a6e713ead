//! From `platform.yaml` to the components of each host. Pure.

pub(crate) mod broker;
pub(crate) mod offsite;
pub(crate) mod patches;
mod record;
mod router;
pub(crate) mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use agent::component::{Authority, Certificate, Component, File, Shared, Trace};
use agent::layout;
use agent::release::GatehouseRelease;
use config::cluster::{Host, Version};
use config::guard::DenyList;
use config::net::IpRange;
use config::platform::{FILES, PlatformSpec};
use config::ports::{self, ETCD_CLIENT};
use serde_json::{Value, json};

pub(crate) use self::record::{
    AppliedFile, CaStage, Edit, Fields, Record, Rotation, SshKey, Store,
};
pub(crate) use self::router::{REGISTRY_ETCD_USER, etcd_config};
pub(crate) use self::view::{PlatformPart, PlatformRun};
use crate::model::render::{
    Context, at, authority, client, empty, etcd, item, live, nodeguard, server, shared, text,
    unit_file,
};

pub(crate) const ROUTER_UNIT: &str = "gatehouse-router.service";
pub(crate) const BROKER_UNIT: &str = "gatehouse-broker.service";
pub(crate) const REGISTRY_PORT: u16 = ports::REGISTRY;
pub(crate) const BROKER_PORT: u16 = ports::BROKER;
pub(crate) const REPLICATION_PORT: u16 = ports::BROKER_REPLICATION;
pub(crate) const ROUTER_ADMIN: SocketAddrV4 =
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, ports::ROUTER_ADMIN);
pub(crate) const BROKER_ADMIN: SocketAddrV4 =
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, ports::BROKER_ADMIN);
/// Where the platform installs this program on its hosts.
pub(crate) const PROVISIONER: &str = "/usr/local/bin/provisioner";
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

pub(crate) const ROUTER_USER: &str = "gatehouse";
pub(crate) const BROKER_USER: &str = "gatehouse-broker";
const ROUTES: &str = "/etc/gatehouse/routes.d";
const RENEWAL_TIMER: &str = "gatehouse-renew.timer";

// The stems of the certificates.
const REGISTRY_TLS: &str = "/etc/gatehouse/pki/registry";
const STORE_TLS: &str = "/etc/gatehouse/pki/store";
const BROKER_TLS: &str = "/etc/gatehouse/pki/broker";
const BROKER_STORE_TLS: &str = "/etc/gatehouse/pki/broker-store";

/// What edge hosts are rendered from.
#[derive(Clone)]
pub(crate) struct Platform {
    pub(crate) source: Arc<Source>,
    /// How far the hosts have come.
    pub(crate) record: Record,
    /// Whether the stores are in etcd. Every master then runs a broker.
    pub(crate) has_etcd: bool,
    /// The host of the only broker, or of one among several.
    pub(crate) broker: Host,
    /// The routers that the clusters should admit, by name.
    pub(crate) routers: BTreeMap<String, IpAddr>,
    /// The brokers that leave, and may lead until then.
    pub(crate) leaving_brokers: BTreeSet<IpAddr>,
}

/// `platform.yaml`, and the files that it names.
pub(crate) struct Source {
    pub(crate) spec: PlatformSpec,
    /// The text of each upload, by its path on an edge host.
    pub(crate) files: BTreeMap<String, String>,
    /// The directory of each release's bundle on the broker's host.
    pub(crate) bundles: Vec<String>,
    /// That of the bundle which the hosts run.
    pub(crate) own_bundle: String,
    /// The paths of the files in each of those directories.
    pub(crate) bundle_files: BTreeMap<String, Vec<String>>,
    pub(crate) router_ca: String,
    /// The ranges of `deny` and of its files.
    pub(crate) deny_list: DenyList,
    /// The release of the bundle which the hosts run.
    pub(crate) release: GatehouseRelease,
    /// The versions of the catalog's releases whose bundles cannot be installed.
    pub(crate) unsupported_releases: BTreeSet<Version>,
}

/// Never its secrets.
impl std::fmt::Debug for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Platform").finish_non_exhaustive()
    }
}

impl Platform {
    /// The wanted components of a host, in the order in which they start. A plan asks for single ones many times, so the others
    /// are not rendered.
    fn components(
        &self,
        context: &Context<'_>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<Component> {
        let host = context.host;
        let is_master = context.role.is_master();
        let has_router = self.has_router(host);
        let has_broker = self.brokers().any(|broker| broker.name == host.name);
        let mut components = Vec::new();
        let mut add = |name: &str, is_on_host: bool, render: &dyn Fn() -> Component| {
            if is_on_host && is_wanted(name) {
                let component = render();
                assert_eq!(component.name, name);
                components.push(component);
            }
        };
        add("platform record", is_master, &|| self.record.component());
        add("nodeguard", true, &|| nodeguard::component(context));
        let ssh_server = crate::model::render::ssh_server::component(context);
        add("ssh-server", ssh_server.is_some(), &|| {
            ssh_server.clone().expect("it is on the host")
        });
        add("etcd", is_master && self.has_etcd, &|| {
            etcd::component(context)
        });
        add("tools", true, &|| self.tools(is_master));
        add("certificates", is_master, &|| renewal(host));
        add("certificates", !is_master, &|| {
            long_lived_certificates(host)
        });
        add("router", has_router, &|| router::component(self, host));
        add("broker SSH key", has_broker, &|| broker::ssh_key(self));
        add("broker", has_broker, &|| broker::component(self, host));
        add("off-site backups", has_broker, &|| offsite::component(self));
        add(
            "security updates",
            self.source.release.is_current(),
            &|| patches::component(self, host),
        );
        add("broker route", has_router, &|| router::broker_route(self));
        components
    }

    /// The hosts that should run a broker.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = &Host> {
        let masters = self.source.spec.edge.masters.iter();
        masters.filter(|it| self.has_etcd || it.name == self.broker.name)
    }

    /// The addresses from which the clusters should admit SSH. It is empty if the brokers would reject the list.
    pub(crate) fn broker_addresses(&self) -> BTreeSet<IpAddr> {
        let staying = self.source.spec.edge.masters.iter().map(|it| it.address);
        let all = staying.chain(self.leaving_brokers.iter().copied());
        all.filter(|_| self.source.release.is_current()).collect()
    }

    pub(crate) fn has_router(&self, host: &Host) -> bool {
        self.source
            .spec
            .routers
            .iter()
            .any(|it| it.name == host.name)
    }

    fn is_present(&self, name: &str) -> bool {
        !self.record.absent.contains(name)
    }

    /// Clients reach a new router only after the clusters admit it, unless no other router could serve them.
    fn is_open_to_clients(&self, host: &Host) -> bool {
        let admitted = &self.record.routers;
        admitted.contains(&host.address) || admitted.is_disjoint(&self.router_addresses())
    }

    /// The node guard's `expose` entries for the router.
    fn exposed(&self, host: &Host) -> Vec<Value> {
        if !self.has_router(host) {
            return Vec::new();
        }
        let is_open = self.is_open_to_clients(host);
        let router = &self.source.spec.router.value;
        let has_dns = is_open && self.source.spec.served_dns().is_some();
        let mut public = BTreeSet::from_iter(has_dns.then_some(ports::DNS));
        if is_open {
            public.extend([80, 443]);
            public.extend(router.postgres.iter().map(|it| it.port()));
        }
        let sources = self.registry_sources();
        public.extend(sources.is_none().then_some(REGISTRY_PORT));
        let public = (!public.is_empty()).then(|| json!({"ports": public, "from": ANY}));
        let tcp = Vec::from_iter(router.tcp.ranges());
        let has_http3 = is_open && router.https.http3;
        let registry = sources.iter().flat_map(|it| it.chunks(MAX_SOURCES));
        public
            .into_iter()
            .chain((is_open && !tcp.is_empty()).then(|| json!({"ports": tcp, "from": ANY})))
            .chain(has_http3.then(|| json!({"protocol": "udp", "ports": [443], "from": ANY})))
            .chain(has_dns.then(|| json!({"protocol": "udp", "ports": [ports::DNS], "from": ANY})))
            .chain(registry.map(|it| json!({"ports": [REGISTRY_PORT], "from": it})))
            .collect()
    }

    /// The deny list of a host's node guard, if it has one.
    fn deny_list(&self, host: &Host) -> Option<&DenyList> {
        let list = &self.source.deny_list;
        (self.has_router(host) && !list.is_empty()).then_some(list)
    }

    /// `None`: any source.
    fn registry_sources(&self) -> Option<Vec<IpRange>> {
        let spec = &self.source.spec;
        let mut sources: Vec<IpRange> = spec
            .registry_from
            .clone()
            .or_else(|| self.record.has_private_registry.then(private_networks))?;
        let pool = spec
            .pool
            .iter()
            .flat_map(|it| &it.value.hosts)
            .map(|it| it.address);
        let mut hosts = self.router_addresses();
        hosts.extend(pool.chain(spec.edge.masters.iter().map(|it| it.address)));
        hosts.retain(|host| !sources.iter().any(|it| it.contains(*host)));
        sources.extend(hosts.into_iter().map(IpRange::single));
        Some(sources)
    }

    pub(crate) fn router_addresses(&self) -> BTreeSet<IpAddr> {
        self.routers.values().copied().collect()
    }

    /// The users, and what root needs for `router registry` and `provisioner fleet`.
    fn tools(&self, is_master: bool) -> Component {
        const USERS: &str = "/etc/sysusers.d/gatehouse-platform.conf";
        let users = [
            include_str!("../../../router/systemd/gatehouse.sysusers.conf"),
            include_str!("../../systemd/gatehouse-broker.sysusers.conf"),
        ];
        let link = |name| File {
            path: format!("/usr/local/bin/{name}"),
            ..item(name)
        };
        let state = ["router", "broker", "pool", "backups", "snapshot", "offsite"]
            .map(|it| format!("{}/{it}", layout::STATE));
        let mut files = vec![
            link("router"),
            link("provisioner"),
            text(USERS, users.concat()),
            text(STORE_CONFIG, router::store_config(self)),
            text(ROUTER_CA, &self.source.router_ca),
        ];
        files.extend(is_master.then(|| File {
            mode: 0o600,
            ..text(OPERATOR_TOKEN, &self.record.operator_token)
        }));
        Component {
            files,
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

    /// The operator's files for the router, the broker or the backups. Any of them may be a hook or a key.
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

/// Every certificate that a master may have.
pub(crate) fn certificates(host: &Host) -> Vec<Certificate> {
    [etcd::certificates(host), renewal(host).certificates].concat()
}

fn owned(certificate: Certificate, owner: &'static str) -> Certificate {
    Certificate {
        owner: Some(owner),
        ..certificate
    }
}

fn serving(stem: &str, host: &Host) -> Certificate {
    Certificate {
        client: false,
        ..server(client(stem, Authority::Cluster, &host.name, None), host)
    }
}

fn router_certificates(host: &Host) -> [Certificate; 2] {
    let store = client(STORE_TLS, Authority::Etcd, REGISTRY_ETCD_USER, None);
    [serving(REGISTRY_TLS, host), store].map(|it| owned(it, ROUTER_USER))
}

/// The certificates of the two CAs that the platform uses.
fn trusted_cas() -> [File; 2] {
    [Authority::Cluster, Authority::Etcd].map(|it| shared(Shared::AuthorityCertificate(it)))
}

/// Those of a host that has only a router, and so no CA's key.
fn long_lived_certificates(host: &Host) -> Component {
    let certificates = router_certificates(host).map(|it| Certificate {
        is_long_lived: true,
        ..it
    });
    Component {
        files: trusted_cas().into(),
        certificates: certificates.into(),
        ..empty("certificates")
    }
}

/// Routers, brokers and etcd load new certificates without a restart.
fn renewal(host: &Host) -> Component {
    let mut certificates = Vec::from(router_certificates(host));
    let store = client(BROKER_STORE_TLS, Authority::Etcd, "root", None);
    certificates.extend([serving(BROKER_TLS, host), store].map(|it| owned(it, BROKER_USER)));
    let service = format!(
        "[Unit]\nDescription=Renew the Gatehouse platform's certificates\n\n\
         [Service]\nType=oneshot\nExecStart={PROVISIONER} platform renew {} {}\n",
        host.name, host.address
    );
    let timer = "[Timer]\nOnBootSec=0\nOnCalendar=hourly\nOnClockChange=yes\nAccuracySec=1s\n\n[Install]\nWantedBy=timers.target\n";
    Component {
        files: vec![
            unit_file("gatehouse-renew.service", service),
            unit_file(RENEWAL_TIMER, timer.to_owned()),
        ],
        certificates,
        unit: Some(RENEWAL_TIMER),
        ..empty("certificates")
    }
}

/// The client URLs of etcd's members.
fn etcd_endpoints(platform: &Platform) -> Vec<String> {
    let masters = platform.source.spec.edge.masters.iter();
    let mut endpoints =
        Vec::from_iter(masters.map(|it| format!("https://{}", at(it.address, ETCD_CLIENT))));
    endpoints.sort();
    endpoints
}

/// The value of `store`, with the certificate of this stem.
fn etcd_store(endpoints: &[String], stem: &str) -> Value {
    json!({"etcd": {
        "endpoints": endpoints,
        "ca": authority(Authority::Etcd),
        "certificate": format!("{stem}.crt"),
        "key": format!("{stem}.key"),
    }})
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

/// Where the clusters' hosts are, unless `registry_from` says otherwise.
pub(crate) fn private_networks() -> Vec<IpRange> {
    Vec::from(PRIVATE.map(|it| IpRange::parse(it).expect("a valid range")))
}
