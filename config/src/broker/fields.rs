//! The fields of `broker.yaml`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::login::{OidcLogin, check_limited_groups, group_clusters, groups};
use super::{Backups, Program, WindowChoice};
use crate::document::Node;
use crate::error::InvalidValue;
use crate::net::kinds::{DurationKind, duration, label, size, socket_address};
use crate::net::{DAY, HOUR, MINUTE, SECOND, YEAR};
use crate::reader::kinds::{
    Boolean, FilePath, List, PathKind, Placed, Text, integer, list, mapping, named, placed,
    refuse_twice, text, values,
};
use crate::reader::{Fields, Kind, Mapping, Reader, declare_mapping};
use crate::router::RegistryStore;
use crate::router::{StoreKind, StoreUser};

const TENANT_PATTERN: &str = "^[!-~]{1,255}$";

impl StoreUser for BrokerConfig {
    const PREFIX: &str = "/gatehouse-broker/";
}

declare_mapping! {
    /// Everything in `broker.yaml`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct BrokerConfig {
        /// Listen address for the APIs and the console, which are served over TLS.
        pub listen: SocketAddr = defaulted(socket_address(), json!("0.0.0.0:8445")),
        /// PEM file of the API's certificate chain. It is reloaded when it changes.
        pub certificate: PathBuf = required(FilePath),
        /// PEM file of the certificate's private key.
        pub key: PathBuf = required(FilePath),
        /// Listen address for the fleet page and the metrics; loopback only. Default: disabled.
        pub admin: Option<SocketAddr> = optional(placed(socket_address())) => admin?.map(|it| it.value),
        /// Directory for the embedded store and the socket of `provisioner fleet`. Each broker needs its own.
        pub state: PathBuf = defaulted(PathKind::StateDirectory, json!("/var/lib/gatehouse/broker")),
        /// Where clusters and bindings are recorded: `embedded` (a file in `state`, for a single broker) or `etcd` (for
        /// several).
        pub store: RegistryStore = defaulted(StoreKind::<Self>::default(), json!("embedded")),
        /// Makes brokers that share an etcd, but no storage, copy their backups to each other. One of them runs all tasks.
        pub replication: Option<Replication> = optional(mapping::<Replication>()),
        /// Raise it when this broker replaces one that may still run. A host that it has changed rejects lower generations.
        pub generation: u64 = defaulted(integer(0..=1 << 53), json!(0)),
        /// The version of the broker's secrets, which `provisioner platform` raises in a rotation. The broker stops if its store
        /// has a higher one.
        pub secrets_serial: u64 = defaulted(integer(0..=1 << 53), json!(0)),
        /// The plans file.
        pub plans: PathBuf = defaulted(FilePath, json!("plans.yaml")),
        /// The users of the API. An account sees only the clusters that it ordered.
        pub accounts: Vec<Account> = required(list(placed(mapping::<Account>())).of_length(1..=10_000)) => values(accounts?),
        /// The OpenID Connect provider at which people log in to the console and to `gatehouse`. Default: only accounts' passwords.
        pub oidc: Option<OidcLogin> = optional(mapping::<OidcLogin>()),
        /// The quota of each tenant that is not listed under `tenants`.
        pub quota: Quota = defaulted(mapping::<Quota>(), json!({"clusters": 5, "hosts": 20})),
        /// Quotas by tenant: an account's `tenant`, or an organization's GUID.
        pub tenants: BTreeMap<String, Quota> =
            defaulted(named(TENANT_PATTERN, Account::check_tenant, mapping::<Quota>()), json!({})) => tenants?.into_iter().collect(),
        /// The command that acquires, lists, resizes and releases hosts.
        pub provider: Program = required(mapping::<Program>()),
        /// SSH configuration file, as for `ssh -F`. Default: that of the broker's user.
        pub ssh_config: Option<PathBuf> = optional(FilePath),
        /// CA bundle (PEM) for the routers' certificate, to embed in kubeconfigs. Default: clients use their system's CAs.
        pub router_ca: Option<PathBuf> = optional(FilePath),
        /// Backups of all clusters, and for how long a delete can be undone.
        pub backups: Backups = required(mapping::<Backups>()),
        /// Health checks and repairs.
        pub maintenance: Maintenance = defaulted(mapping::<Maintenance>(), json!({})),
        /// Concurrency, timeouts and retries, for each broker.
        pub operations: Operations = defaulted(mapping::<Operations>(), json!({})),
    }
    check(f) {
        if let Some(accounts) = &accounts {
            refuse_twice(f, accounts, "this account", |it| it.name.clone());
            for account in accounts {
                if let Err(reason) = account.value.check_login(!matches!(oidc, Some(None))) {
                    f.refuse_item(account, reason);
                }
            }
        }
        if let Some(Some(admin)) = &admin {
            refuse_public(f, admin);
        }
    }
}

declare_mapping! {
    /// The `replication` section.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Replication {
        /// This broker's name in reports.
        pub name: String = required(label()),
        /// The address at which the other brokers reach this one.
        pub listen: SocketAddr = required(socket_address()),
    }
}

fn refuse_public(f: &mut Fields<'_>, admin: &Placed<std::net::SocketAddr>) {
    if !admin.value.ip().is_loopback() {
        let message = format!("{} is not a loopback address", admin.value.ip());
        let help = "the fleet page has no access control: use 127.0.0.1 or [::1]";
        f.refuse_item(admin, InvalidValue::new(message).help(help));
    }
}

impl Account {
    /// The tenant of its orders, except for those that a marketplace places for its organizations.
    #[must_use]
    pub fn own_tenant(&self) -> &str {
        self.tenant.as_ref().unwrap_or(&self.name)
    }

    /// The groups that have a role in it.
    pub fn groups(&self) -> impl Iterator<Item = &String> {
        self.admins.iter().chain(&self.viewers).chain(&self.members)
    }

    fn check_login(&self, has_provider: bool) -> Result<(), InvalidValue> {
        let has_groups = self.groups().next().is_some();
        if has_groups && !has_provider {
            return Err(
                InvalidValue::new("has groups, but there is no provider").help("set `oidc`")
            );
        }
        if !has_groups && self.password_file.is_none() {
            return Err(
                InvalidValue::new("has no way to log in").help("set `password_file`, or `admins`")
            );
        }
        Ok(())
    }

    /// Checks the name of a tenant.
    ///
    /// # Errors
    /// If it is empty, too long, or not printable ASCII.
    pub fn check_tenant(name: &str) -> Result<(), InvalidValue> {
        if (1..=255).contains(&name.len()) && name.bytes().all(|it| it.is_ascii_graphic()) {
            return Ok(());
        }
        Err(InvalidValue::new(
            "must be 1 to 255 printable ASCII characters, without spaces",
        ))
    }
}

declare_mapping! {
    /// A user of the API: a platform, or a single tenant.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Account {
        /// The user name for basic authentication.
        pub name: String = required(label()),
        /// File with the password, at least 16 characters. Only its owner may be able to read it. Required if no group has a role.
        pub password_file: Option<PathBuf> = optional(FilePath),
        /// The tenant of all orders from this account. Default: its name.
        pub tenant: Option<String> =
            optional(text("a tenant", Some(TENANT_PATTERN), |it| { Self::check_tenant(it).map(|()| it.to_owned()) })),
        /// Whether the account orders for many tenants, as Cloud Foundry does: each order's `organization_guid` is then its tenant.
        /// Default: false, unless the account has no `tenant`, and is named `cloud-foundry` or already has clusters of organizations with GUIDs.
        pub marketplace: Option<bool> = optional(Boolean),
        /// Reject its password, and also its API tokens unless it has `admins`. Its clusters, bindings and groups keep working.
        pub locked: bool = defaulted(Boolean, json!(false)),
        /// Groups at the `oidc` provider whose members can do everything with this account's clusters.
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

declare_mapping! {
    /// The most that one tenant may have.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Quota {
        /// Maximum number of clusters.
        pub clusters: usize = required(integer(0..=10_000)) => clusters? as usize,
        /// Maximum number of masters and workers in all of the tenant's clusters. The pool's hosts that it has used count until they are reinstalled.
        pub hosts: usize = required(integer(0..=100_000)) => hosts? as usize,
        /// The size up to which the data disks of all those hosts together may grow.
        pub disks: u64 = defaulted(size(0, 1 << 50).usually(10 << 30, 160 << 40), json!("1TiB")),
    }
}

impl Mapping for Program {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let words = list(text("an argument", None, |it| Ok(it.to_owned())));
        let command = f.required(
            "command",
            "Command and arguments. It runs in the directory of this file.",
            InDirectory(words.of_length(1..=64)),
        );
        let timeout = f.defaulted(
            "timeout",
            "How long the command may run before it is killed.",
            duration().usually(MINUTE, DAY),
            json!("30m"),
        );
        let (command, directory) = command?;
        Some(Self {
            command,
            directory,
            timeout: timeout?,
        })
    }
}

/// A command, with the directory of its file.
struct InDirectory(List<Text<String>>);

impl Kind for InDirectory {
    type Value = (Vec<String>, PathBuf);

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<Self::Value> {
        let command = self.0.read(node, reader)?;
        let directory = Path::new(".").join(reader.folder());
        let executable = match command.first()? {
            name if name.contains('/') => directory.join(name),
            name => name.into(),
        };
        reader.record_path(node.position, PathKind::Executable, executable);
        Some((command, directory))
    }

    fn schema(&self) -> Json {
        self.0.schema()
    }
}

fn up_to_a_year() -> DurationKind {
    duration().within(Duration::from_millis(1), YEAR).or_zero()
}

impl Mapping for Backups {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let directory = f.defaulted(
            "directory",
            "Directory for the backups. Several brokers must share it, or use `replication`.",
            PathKind::StateDirectory,
            json!("/var/lib/gatehouse/backups"),
        );
        let key = f.required(
            "key",
            "Private key file from `provisioner backup key`. It encrypts backups and the stored \
             credentials of bindings.",
            FilePath,
        );
        let every = f.defaulted(
            "every",
            "Interval between backups of a cluster; 0 for none but the final one.",
            up_to_a_year().usually(30 * MINUTE, 31 * DAY),
            json!("24h"),
        );
        let volumes_every = f.defaulted(
            "volumes_every",
            "Interval between restore points of a cluster's volumes; 0 for none between backups.",
            up_to_a_year().usually(MINUTE, 31 * DAY),
            json!("15m"),
        );
        let keep = f.defaulted(
            "keep",
            "Number of backups to keep of each cluster.",
            integer(1..=1000),
            json!(7),
        );
        let quota = f.defaulted(
            "quota",
            "Space for one tenant's backup files. Above it, older backups are deleted early and \
             new clusters are refused.",
            size(1, 1 << 50).usually(256 << 20, 16 << 40),
            json!("20GiB"),
        );
        let total_quota = f.optional(
            "total_quota",
            "Space for one tenant's backup files and volume data together. Default: `quota`, plus the largest \
             `volume_backups.quota` of any plan for each cluster that the tenant may have, and at least ten times `quota`.",
            size(1, 1 << 50).usually(256 << 20, 160 << 40),
        );
        let undelete_within = f.defaulted(
            "undelete_within",
            "How long a deleted cluster can be restored; 0 to delete without a final backup.",
            up_to_a_year().usually(HOUR, YEAR),
            json!("7d"),
        );
        Some(Self {
            directory: directory?,
            key: key?,
            every: every?,
            volumes_every: volumes_every?,
            keep: keep? as usize,
            quota_bytes: quota?,
            total_quota_bytes: total_quota?,
            volume_quota_bytes: 0,
            undelete_within: undelete_within?,
        })
    }
}

declare_mapping! {
    /// The `maintenance` section.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Maintenance {
        /// Interval between health checks of a cluster. An unhealthy one is checked at least once a minute.
        pub check_every: Duration = defaulted(duration().usually(30 * SECOND, 4 * HOUR), json!("5m")),
        /// How long a worker, or a minority of the masters, must be down before it is replaced; 0 for never.
        pub replace_after: Duration = defaulted(duration().usually(MINUTE, DAY).or_zero(), json!("10m")),
        /// How long a dead worker is kept, with its newer data, after its volumes were restored elsewhere; 0 to release it at once. If it returns, that data is backed up.
        pub keep_replaced_for: Duration = defaulted(up_to_a_year().usually(HOUR, 31 * DAY), json!("3d")),
        /// Maintenance window, in UTC, of clusters whose tenant has not chosen one: `02:00-06:00`, `Sat,Sun 22:00-04:00` or
        /// `Mon-Fri 01:00-03:00`. A platform's own hosts use it too, and `never` declines scheduled security updates. Default: a
        /// weekly window for each cluster's security updates, and any time for other work.
        pub window: Option<WindowChoice> = optional(text("a maintenance window", None, WindowChoice::parse)),
    }
}

declare_mapping! {
    /// The `operations` section.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Operations {
        /// Concurrent creates, updates and deletes. A tenant that has none running can always start one more.
        pub orders: usize = defaulted(integer(1..=256), json!(8)) => orders? as usize,
        /// Concurrent repairs, host replacements and fleet upgrades. Those that take longer than 15 s do not count, and a tenant runs at most half as many.
        pub maintenance: usize = defaulted(integer(1..=256), json!(4)) => maintenance? as usize,
        /// Concurrent backups. Those that take longer than a minute do not count, up to four times as many in all, and never delay the first of another tenant.
        pub backups: usize = defaulted(integer(1..=64), json!(8)) => backups? as usize,
        /// Concurrent health checks. Those that take longer than 15 s do not count, and a tenant runs at most half as many.
        pub checks: usize = defaulted(integer(1..=256), json!(8)) => checks? as usize,
        /// How long one attempt may run. It is then cancelled after its running steps. A backup gets at least a day.
        pub timeout: Duration = defaulted(duration().usually(10 * MINUTE, DAY), json!("2h")),
        /// How often an order is tried before it fails.
        pub attempts: u32 = defaulted(integer(1..=100), json!(5)) => attempts? as u32,
        /// Delay before the second attempt. It doubles with each further one, up to an hour.
        pub retry_after: Duration = defaulted(duration().usually(SECOND, HOUR), json!("10s")),
    }
}
