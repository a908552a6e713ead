//! The fields of `broker.yaml`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::{Account, Backups, BrokerConfig, Maintenance, Operations, Program, Quota, Window};
use crate::document::Node;
use crate::error::InvalidValue;
use crate::net::kinds::{DurationKind, duration, label, size, socket_address};
use crate::net::{DAY, HOUR, MINUTE, SECOND, YEAR};
use crate::reader::kinds::{
    FilePath, List, PathKind, Placed, Text, integer, list, mapping, named, placed, refuse_twice,
    text, values,
};
use crate::reader::{Fields, Kind, Mapping, Reader};
use crate::router::{StoreKind, StoreUser};

const TENANT_PATTERN: &str = "^[!-~]{1,255}$";

impl StoreUser for BrokerConfig {
    const PREFIX: &str = "/gatehouse-broker/";
}

impl Mapping for BrokerConfig {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let listen = f.defaulted(
            "listen",
            "Listen address for the Open Service Broker API, which is served over TLS.",
            socket_address(),
            json!("0.0.0.0:8445"),
        );
        let certificate = f.required(
            "certificate",
            "PEM file of the API's certificate chain. It is reloaded when it changes.",
            FilePath,
        );
        let key = f.required(
            "key",
            "PEM file of the certificate's private key.",
            FilePath,
        );
        let admin = f.optional(
            "admin",
            "Listen address for the fleet page and the metrics; loopback only. Default: disabled.",
            placed(socket_address()),
        );
        let state = f.defaulted(
            "state",
            "Directory for the embedded store and the socket of `provisioner fleet`. Each \
             broker needs its own.",
            PathKind::StateDirectory,
            json!("/var/lib/gatehouse/broker"),
        );
        let store = f.defaulted(
            "store",
            "Where clusters and bindings are recorded: `embedded` (a file in `state`, for a \
             single broker) or `etcd` (for several).",
            StoreKind::<Self>::default(),
            json!("embedded"),
        );
        let plans = f.defaulted("plans", "The plans file.", FilePath, json!("plans.yaml"));
        let accounts = f.required(
            "accounts",
            "The users of the API. An account sees only the clusters that it ordered.",
            list(placed(mapping::<Account>())).of_length(1..=10_000),
        );
        let quota = f.defaulted(
            "quota",
            "The quota of each tenant that is not listed under `tenants`.",
            mapping::<Quota>(),
            json!({"clusters": 5, "hosts": 20}),
        );
        let tenants = f.defaulted(
            "tenants",
            "Quotas by tenant: an account's `tenant`, or an organization's GUID.",
            named(TENANT_PATTERN, Account::check_tenant, mapping::<Quota>()),
            json!({}),
        );
        let provider = f.required(
            "provider",
            "The command that acquires, lists, resizes and releases hosts.",
            mapping::<Program>(),
        );
        let ssh_config = f.optional(
            "ssh_config",
            "SSH configuration file, as for `ssh -F`. Default: that of the broker's user.",
            FilePath,
        );
        let router_ca = f.optional(
            "router_ca",
            "CA bundle (PEM) for the routers' certificate, to embed in kubeconfigs. Default: \
             clients use their system's CAs.",
            FilePath,
        );
        let backups = f.required(
            "backups",
            "Backups of all clusters, and for how long a delete can be undone.",
            mapping::<Backups>(),
        );
        let maintenance = f.defaulted(
            "maintenance",
            "Health checks and repairs.",
            mapping::<Maintenance>(),
            json!({}),
        );
        let operations = f.defaulted(
            "operations",
            "Concurrency, timeouts and retries, for each broker.",
            mapping::<Operations>(),
            json!({}),
        );
        if let Some(accounts) = &accounts {
            refuse_twice(f, accounts, "this account", |it| it.name.clone());
        }
        if let Some(Some(admin)) = &admin {
            refuse_public(f, admin);
        }
        Some(Self {
            listen: listen?,
            certificate: certificate?,
            key: key?,
            admin: admin?.map(|it| it.value),
            state: state?,
            store: store?,
            plans: plans?,
            accounts: values(accounts?),
            quota: quota?,
            tenants: tenants?.into_iter().collect(),
            provider: provider?,
            ssh_config: ssh_config?,
            router_ca: router_ca?,
            backups: backups?,
            maintenance: maintenance?,
            operations: operations?,
        })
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

impl Mapping for Account {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let name = f.required("name", "The user name for basic authentication.", label());
        let password_file = f.required(
            "password_file",
            "File with the password, at least 16 characters. Only its owner may be able to read it.",
            FilePath,
        );
        let tenant = f.optional(
            "tenant",
            "The tenant of all orders from this account. Set it for an account that a tenant \
             uses directly. Default: each order's `organization_guid`, as a platform sends it.",
            text("a tenant", Some(TENANT_PATTERN), |it| {
                Self::check_tenant(it).map(|()| it.to_owned())
            }),
        );
        Some(Self {
            name: name?,
            password_file: password_file?,
            tenant: tenant?,
        })
    }
}

impl Mapping for Quota {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let clusters = f.required(
            "clusters",
            "Maximum number of clusters.",
            integer(0..=10_000),
        );
        let hosts = f.required(
            "hosts",
            "Maximum number of masters and workers in all of the tenant's clusters.",
            integer(0..=100_000),
        );
        Some(Self {
            clusters: clusters? as usize,
            hosts: hosts? as usize,
        })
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
            "Directory for the backups. Several brokers must share it.",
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
        let keep = f.defaulted(
            "keep",
            "Number of backups to keep of each cluster.",
            integer(1..=1000),
            json!(7),
        );
        let quota = f.defaulted(
            "quota",
            "Disk space for one tenant's backups. Above it, older backups are deleted early and \
             new clusters are refused.",
            size(1, 1 << 50).usually(256 << 20, 16 << 40),
            json!("20GiB"),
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
            keep: keep? as usize,
            quota_bytes: quota?,
            undelete_within: undelete_within?,
        })
    }
}

impl Mapping for Maintenance {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let check_every = f.defaulted(
            "check_every",
            "Interval between health checks of a cluster. An unhealthy one is checked at least \
             once a minute.",
            duration().usually(30 * SECOND, 4 * HOUR),
            json!("5m"),
        );
        let replace_after = f.defaulted(
            "replace_after",
            "How long a worker, or one master of three, must be down before it is replaced; 0 for never.",
            duration().usually(MINUTE, DAY).or_zero(),
            json!("10m"),
        );
        let window = f.optional(
            "window",
            "Maintenance window, in UTC, of clusters whose tenant has not chosen one: \
             `02:00-06:00`, `Sat,Sun 22:00-04:00` or `Mon-Fri 01:00-03:00`. Default: any time.",
            text("a maintenance window", None, Window::parse),
        );
        Some(Self {
            check_every: check_every?,
            replace_after: replace_after?,
            window: window?,
        })
    }
}

impl Mapping for Operations {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let mut threads =
            |name, about, default: u64| f.defaulted(name, about, integer(1..=256), json!(default));
        let orders = threads("orders", "Concurrent creates, updates and deletes.", 8);
        let maintenance = threads(
            "maintenance",
            "Concurrent repairs, host replacements, backups and fleet upgrades.",
            4,
        );
        let checks = threads("checks", "Concurrent health checks.", 8);
        let timeout = f.defaulted(
            "timeout",
            "How long one attempt may run. It is then cancelled after its running steps.",
            duration().usually(10 * MINUTE, DAY),
            json!("2h"),
        );
        let attempts = f.defaulted(
            "attempts",
            "How often an order is tried before it fails.",
            integer(1..=100),
            json!(5),
        );
        let retry_after = f.defaulted(
            "retry_after",
            "Delay before the second attempt. It doubles with each further one, up to an hour.",
            duration().usually(SECOND, HOUR),
            json!("10s"),
        );
        Some(Self {
            orders: orders? as usize,
            maintenance: maintenance? as usize,
            checks: checks? as usize,
            timeout: timeout?,
            attempts: attempts? as u32,
            retry_after: retry_after?,
        })
    }
}
