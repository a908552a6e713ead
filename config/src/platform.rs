//! `platform.yaml`: the edge hosts, and the settings from which the files of their routers and their broker are generated.

mod backups;
mod dns;
mod listeners;
pub mod secrets_serial;
mod section;

use std::path::{Path, PathBuf};

use serde_json::json;

pub use self::backups::OffsiteBackups;
pub use self::dns::PlatformDns;
use self::section::SectionKind;
pub use self::section::{FILES, Section, Upload};
use crate::broker::login::{check_limited_groups, group_clusters, groups};
use crate::broker::{BrokerConfig, PlansFile, Program};
use crate::cluster::{ClusterSpec, Firewall, Host, Maintenance, ReadHost, SshDefaults};
use crate::error::{ConfigErrors, InvalidValue};
use crate::guard::DenySources;
use crate::net::IpRange;
use crate::net::kinds::{host_name, ip_range, label};
use crate::openstack::OpenStackFile;
use crate::plans::Plan;
use crate::pool::PoolFile;
use crate::ports;
use crate::reader::kinds::{
    Boolean, Declinable, PathKind, list, mapping, placed, refuse_twice, values,
};
use crate::reader::{self, Fields, Mapping, declare_mapping};
use crate::router::{AcmeConfig, RouterConfig};

/// Everything in `platform.yaml`.
#[derive(Clone, Debug)]
pub struct PlatformSpec {
    /// All hosts, as a cluster that runs no Kubernetes. It has their zone, firewall and maintenance. Its masters have etcd, the
    /// brokers and the secrets, and its workers only a router.
    pub edge: ClusterSpec,
    /// The hosts with a router.
    pub routers: Vec<Host>,
    /// The bundle whose binaries the hosts run.
    pub bundle: PathBuf,
    /// Where scheduled backups go.
    pub backups: Option<Section<OffsiteBackups>>,
    /// Whether the file says `backups: none`.
    pub declines_backups: bool,
    /// Whether and how the edge hosts serve the zone.
    pub dns: Option<PlatformDns>,
    /// `acme` of `router.yaml`.
    pub acme: Option<Section<AcmeConfig>>,
    /// The other fields of `router.yaml`.
    pub router: Section<RouterConfig>,
    /// `broker.yaml`.
    pub broker: Section<BrokerConfig>,
    /// `plans.yaml`.
    pub catalog: Section<PlansFile>,
    /// `pool.yaml`.
    pub pool: Option<Section<PoolFile>>,
    /// `openstack.yaml`.
    pub openstack: Option<Section<OpenStackFile>>,
    /// The host provider, if it is not a built-in one.
    pub provider: Option<Section<Program>>,
    /// The users of the broker.
    pub accounts: Vec<Account>,
    /// Who may reach the route registry, besides the edge hosts and the pool.
    pub registry_from: Option<Vec<IpRange>>,
    /// Sources that may not reach the routers' public ports.
    pub deny: DenySources,
    /// The whole file as it is written, from which a plan lists the changed fields.
    pub document: serde_json::Value,
}

declare_mapping! {
    /// A user of the broker, whose password is generated.
    #[derive(Clone, Debug)]
    pub struct Account {
        /// The user name for basic authentication.
        pub name: String = required(label()),
        /// The tenant of all orders from this account. Default: its name.
        pub tenant: Option<String> = optional(label()),
        /// Whether the account orders for many tenants, as Cloud Foundry does: each order's `organization_guid` is then its tenant.
        /// Default: false, unless the account has no `tenant`, and is named `cloud-foundry` or already has clusters of organizations with GUIDs.
        pub marketplace: Option<bool> = optional(Boolean),
        /// Reject its password, and also its API tokens unless it has `admins`. Its clusters, bindings and groups keep working.
        pub locked: bool = defaulted(Boolean, json!(false)),
        /// Groups at the `broker.oidc` provider whose members can do everything with this account's clusters.
        pub admins: Vec<String> = defaulted(groups(), json!([])),
        /// Groups whose members can see its clusters, and use kubectl with the role `view`.
        pub viewers: Vec<String> = defaulted(groups(), json!([])),
        /// Groups that only log in. In kubectl, they have the rights that a cluster's administrators bind to them.
        pub members: Vec<String> = defaulted(groups(), json!([])),
        /// Limits a group to some clusters, as in `contractors: [shop, 'pr-*']`. Any other group has its role for all clusters.
        pub clusters: Vec<(String, Vec<String>)> = defaulted(group_clusters(), json!({})),
    }
    check(f) {
        if marketplace == Some(Some(true)) && tenant.as_ref().is_some_and(Option::is_some) {
            f.refuse("marketplace", InvalidValue::new("contradicts `tenant`").help("remove one of the two"));
        }
        if let (Some(limits), Some(admins), Some(viewers), Some(members)) = (&clusters, &admins, &viewers, &members)
            && let Err(reason) = check_limited_groups(limits, [admins, viewers, members])
        {
            f.refuse("clusters", reason);
        }
    }
}

impl PlatformSpec {
    /// Reads `platform.yaml`. `file` names the text in errors, and relative paths are resolved against its directory.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }

    /// Whether one disk would have the only copy of the clusters' backups, although the file does not say `backups: none`.
    #[must_use]
    pub fn needs_backup_choice(&self) -> bool {
        self.edge.masters.len() == 1 && self.backups.is_none() && !self.declines_backups
    }

    /// The operator's files that the edge hosts need.
    pub fn uploads(&self) -> impl Iterator<Item = &Upload> {
        let optional = [
            self.acme.as_ref().map(|it| &it.uploads),
            self.pool.as_ref().map(|it| &it.uploads),
            self.openstack.as_ref().map(|it| &it.uploads),
            self.backups.as_ref().map(|it| &it.uploads),
            self.provider.as_ref().map(|it| &it.uploads),
        ];
        optional
            .into_iter()
            .flatten()
            .chain([
                &self.router.uploads,
                &self.broker.uploads,
                &self.catalog.uploads,
            ])
            .flatten()
    }
}

impl Mapping for PlatformSpec {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let zone = f.required(
            "zone",
            "The DNS zone of the clusters and of the broker, which is at broker.ZONE.",
            host_name(),
        );
        let edge = f.required(
            "edge",
            "The hosts that run the routers. Use one, or three for high availability.",
            list(mapping::<ReadHost>()).of_length(1..=6),
        );
        let internal = f.optional(
            "internal",
            "The hosts that run etcd and the brokers, and hold the secrets. Use one or three. Default: the edge hosts.",
            list(mapping::<ReadHost>()).of_length(1..=6),
        );
        let ssh = f.defaulted(
            "ssh",
            "SSH settings for the edge hosts and the internal hosts. Those of the pool's hosts are `pool.ssh`.",
            mapping::<SshDefaults>(),
            json!({}),
        );
        let served = f.optional(
            "dns",
            "The edge hosts as the zone's name servers. Default: you publish the address records yourself.",
            mapping::<PlatformDns>(),
        );
        let acme = f.optional(
            "acme",
            "`acme` of router.yaml. With `dns.serve` or `acme.dns.command`, the routers obtain the certificate for *.ZONE.",
            SectionKind::<AcmeConfig>::new("router", json!({"encryption_key": "key"})),
        );
        let dns = json!({"zone": zone.as_ref().map_or("example.org", |it| it.as_str())});
        let routers = json!([{"name": "edge", "addresses": ["192.0.2.2"]}]);
        let registry = json!({"addresses": ["https://example.org"], "ca": "ca", "credentials": {"token": "token"}});
        let catalog = f.required(
            "catalog",
            "The fields of plans.yaml.",
            SectionKind::<PlansFile>::new(
                "broker",
                json!({"cluster": {"dns": dns, "routers": routers, "registry": registry}}),
            ),
        );
        let bundle = f.optional(
            "bundle",
            "The bundle whose Gatehouse binaries and etcd the platform's hosts run. Default: that of the last release.",
            PathKind::FileOrDirectory,
        );
        let pool = f.optional("pool", "The fields of pool.yaml. Without `ssh.key`, the broker's own key is installed on the hosts.", SectionKind::<PoolFile>::new("broker", json!({"state": "/", "store": "embedded"})));
        let openstack = f.optional(
            "openstack",
            "The fields of openstack.yaml, in place of `pool`. The platform's zone is its `owner`.",
            SectionKind::<OpenStackFile>::new("broker", json!({"owner": dns["zone"]})),
        );
        let provider = f.optional(
            "provider",
            "`provider` of broker.yaml, in place of `pool`.",
            SectionKind::<Program>::new("broker", json!({})),
        );
        let accounts = f.defaulted(
            "accounts",
            "The users of the broker. Their passwords are generated.",
            list(placed(mapping::<Account>())).of_length(1..=1000),
            json!([{"name": "admin"}]),
        );
        let router = f.defaulted(
            "router",
            "Other fields of router.yaml.",
            router_kind(),
            json!({}),
        );
        let broker = f.defaulted(
            "broker",
            "Other fields of broker.yaml.",
            broker_kind(),
            json!({}),
        );
        let backups = f.optional(
            "backups",
            "Scheduled backups of the platform and its clusters, to other storage. A new platform with a single broker needs this section, or `none`.",
            Declinable(SectionKind::<OffsiteBackups>::new("backups", json!(null))),
        );
        let firewall = f.defaulted(
            "firewall",
            "What the edge hosts admit besides HTTP, HTTPS and the route registry.",
            mapping::<Firewall>(),
            json!({}),
        );
        let registry_from = f.optional(
            "registry_from",
            "Addresses or CIDR ranges that may reach the route registry on port 8444, besides the edge hosts and the pool's hosts. \
             Default: private addresses, unless the port is already open to any address.",
            list(ip_range()).of_length(0..=1000),
        );
        let deny = f.defaulted(
            "deny",
            "Sources whose packets to the routers' public ports are dropped before any handshake.",
            mapping::<DenySources>(),
            json!({}),
        );
        let maintenance = f.defaulted(
            "maintenance",
            "How the platform's own hosts are patched.",
            mapping::<Maintenance>(),
            json!({}),
        );

        if let Some(edge) = &edge {
            let internal = internal.as_ref().and_then(Option::as_deref);
            let pool = pool.iter().flatten().map(|it| &it.value).next();
            check_hosts(f, edge, internal.unwrap_or_default(), pool);
        }
        if let Some(Some(Some(backups))) = &backups
            && backups.fields["directory"]
                .as_str()
                .is_some_and(|it| !it.starts_with('/'))
        {
            f.refuse(
                "backups",
                InvalidValue::new("`directory` is a path on the hosts").help("make it absolute"),
            );
        }
        if let Some(accounts) = &accounts {
            refuse_twice(f, accounts, "this account", |it| it.name.clone());
            let lacks_provider = broker.as_ref().is_some_and(|it| it.value.oidc.is_none());
            for account in accounts {
                let Account {
                    admins,
                    viewers,
                    members,
                    ..
                } = &account.value;
                if lacks_provider && [admins, viewers, members].iter().any(|it| !it.is_empty()) {
                    let reason = InvalidValue::new("has groups, but there is no provider");
                    f.refuse_item(account, reason.help("set `broker.oidc`"));
                }
            }
        }
        if let (Some(pool), Some(openstack), Some(provider)) = (&pool, &openstack, &provider)
            && usize::from(pool.is_some())
                + usize::from(openstack.is_some())
                + usize::from(provider.is_some())
                != 1
        {
            f.refuse(
                "pool",
                InvalidValue::new("exactly one of `pool`, `openstack` and `provider` is required"),
            );
        }
        if let (Some(acme), Some(router), Some(served)) = (&acme, &router, &served)
            && acme
                .iter()
                .all(|it| it.value.dns.is_none() && served.iter().all(|dns| !dns.serve))
            && router.value.certificates.is_none()
        {
            f.refuse(
                "acme",
                InvalidValue::new("nothing provides the wildcard certificate")
                    .help("set `acme` with `dns.serve` or `acme.dns.command`, or set `router.certificates`"),
            );
        }
        if firewall
            .as_ref()
            .is_some_and(|it| it.pods != Firewall::default().pods)
        {
            f.refuse(
                "firewall",
                InvalidValue::new("edge hosts have no `pods`")
                    .help("use `catalog.cluster.firewall`"),
            );
        }

        let (ssh, catalog, _) = (ssh?, catalog?, zone?);
        let base = json!({
            "name": "platform",
            "plan": "single",
            // It only selects the etcd versions that the bundle may have.
            "version": catalog.value.latest().kubernetes.to_string(),
            "masters": [{"name": "master", "address": "192.0.2.1"}],
            // A node guard without the edge role requires both networks. These are reserved for benchmarks (RFC 2544).
            "networks": {"pods": "198.18.0.0/20", "services": "198.18.16.0/24"},
            "dns": dns,
            "routers": routers,
        });
        let complete =
            |hosts: Vec<ReadHost>| Vec::from_iter(hosts.into_iter().map(|it| it.with(&ssh)));
        let (edge, internal) = (edge?, internal?);
        let host_zones = edge
            .iter()
            .chain(internal.iter().flatten())
            .filter_map(|host| Some((host.name.value.clone(), host.zone.clone()?)))
            .collect();
        let etcd_field = if internal.is_some() {
            "internal"
        } else {
            "edge"
        };
        let routers = complete(edge);
        let masters = internal.map_or_else(|| routers.clone(), complete);
        let mut workers = routers.clone();
        workers.retain(|host| masters.iter().all(|it| it.name != host.name));
        let mut edge = ClusterSpec {
            plan: Plan::Clustered,
            masters,
            workers,
            host_zones,
            routers: Vec::new(),
            firewall: firewall?,
            maintenance: maintenance?,
            ..reader::read_json(&base)
                .map_err(|it| f.refuse("zone", it))
                .ok()?
        };
        edge.networks.wireguard = Some(false);
        if let Some(warning) = edge.quorum_warning() {
            f.warn(etcd_field, InvalidValue::new(warning));
        }
        Firewall::check(f, &edge);
        for reason in Firewall::ssh_conflicts(&edge) {
            f.refuse("firewall", reason);
        }
        let spec = Self {
            edge,
            routers,
            bundle: bundle?.unwrap_or_else(|| catalog.value.latest().bundle.clone()),
            declines_backups: matches!(backups, Some(Some(None))),
            backups: backups?.flatten(),
            dns: served?,
            acme: acme?,
            router: router?,
            broker: broker?,
            catalog,
            pool: pool?,
            openstack: openstack?,
            provider: provider?,
            accounts: values(accounts?),
            registry_from: registry_from?,
            deny: deny?,
            document: f.to_json(),
        };
        self::dns::check(f, &spec);
        listeners::check(f, &spec);
        listeners::warn_of_exposed_services(f, &spec);
        if let Some(reason) = spec.broker.value.backups.quota_warning(&spec.catalog.value) {
            f.warn("broker", reason);
        }
        Some(spec)
    }
}

/// A host may be in both lists, with the same name and address.
fn check_hosts(
    f: &mut Fields<'_>,
    edge: &[ReadHost],
    internal: &[ReadHost],
    pool: Option<&PoolFile>,
) {
    let is_internal = |host: &&ReadHost| {
        let mut internal = internal.iter();
        internal
            .any(|it| it.name.value == host.name.value && it.address.value == host.address.value)
    };
    let all = Vec::from_iter(edge.iter().filter(|it| !is_internal(it)).chain(internal));
    let lists = [Vec::from_iter(edge), all];
    for hosts in &lists[..if internal.is_empty() { 1 } else { 2 }] {
        let names = Vec::from_iter(hosts.iter().map(|it| it.name.clone()));
        refuse_twice(f, &names, "this name", Clone::clone);
        let addresses = Vec::from_iter(hosts.iter().map(|it| it.address.clone()));
        refuse_twice(f, &addresses, "this address", Clone::clone);
    }
    let pooled = || pool.iter().flat_map(|it| &it.hosts);
    for host in &lists[1] {
        if pooled().any(|it| it.address == host.address.value) {
            f.refuse_item(
                &host.address,
                InvalidValue::new("this host is in the pool too")
                    .help("tenants must not get a host of the platform"),
            );
        }
    }
}

fn router_kind() -> SectionKind<RouterConfig> {
    let generated = json!({
        "routes": ["/"],
        "state": "/",
        "admin": format!("127.0.0.1:{}", ports::ROUTER_ADMIN),
        "http": {"addresses": ["0.0.0.0:80"]},
        "https": {"addresses": ["0.0.0.0:443"]},
        "acme": {"directory": "https://example.org"},
        "registry": {"state": "/", "store": "embedded", "api": {"addresses": [format!("0.0.0.0:{}", ports::REGISTRY)], "certificate": "crt", "key": "key", "operators": "tokens"}},
    });
    SectionKind::new("router", generated)
}

fn broker_kind() -> SectionKind<BrokerConfig> {
    let generated = json!({
        "listen": format!("0.0.0.0:{}", ports::BROKER),
        "admin": format!("127.0.0.1:{}", ports::BROKER_ADMIN),
        "certificate": "crt",
        "key": "key",
        "state": "/",
        "store": "embedded",
        "replication": {"name": "edge", "listen": format!("192.0.2.1:{}", ports::BROKER_REPLICATION)},
        "generation": 0,
        "secrets_serial": 0,
        "plans": "plans",
        "accounts": [{"name": "admin", "password_file": "password"}],
        "provider": {"command": ["provisioner"]},
        "backups": {"directory": "/", "key": "key"},
    });
    SectionKind::new("broker", generated)
}
