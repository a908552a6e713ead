//! The broker, with its SSH key and its pool.

use std::collections::BTreeSet;

use agent::component::{Authority, Component, File, Probe, Trace};
use config::cluster::Host;
use config::platform::Account;
use serde_json::{Value, json};

use super::{
    BROKER_ADMIN, BROKER_PORT, BROKER_STORE_TLS, BROKER_TLS, BROKER_UNIT, BROKER_USER, PROVISIONER,
    Platform, REGISTRY_PORT, REPLICATION_PORT, Record, SshKey, etcd_endpoints, etcd_store, merged,
    secret, trusted_cas, words,
};
use crate::model::render::{at, authority, empty, live, unit_file, yaml};

pub(crate) const CONFIG: &str = "/etc/gatehouse/broker.yaml";
pub(crate) const PLANS: &str = "/etc/gatehouse/plans.yaml";
pub(crate) const POOL: &str = "/etc/gatehouse/pool.yaml";
pub(crate) const OPENSTACK: &str = "/etc/gatehouse/openstack.yaml";
const TOKEN: &str = "/etc/gatehouse/secrets/broker.token";
const BACKUP_KEY: &str = "/etc/gatehouse/secrets/backup.key";
const PASSWORDS: &str = "/etc/gatehouse/secrets/accounts";
/// The file of [`Record::locked_password`](super::Record::locked_password). No account has such a name.
const LOCKED: &str = "_locked";
/// The start of the names of links to the route registry's CAs.
const REGISTRY_CA: &str = "/etc/gatehouse/pki/registry-ca-";
const SSH_KEYS: &str = "/etc/gatehouse/secrets/ssh";
pub(crate) const SSH_DIRECTORY: &str = "/var/lib/gatehouse/broker/.ssh";
/// Where ssh looks for the broker's key.
pub(crate) const SSH_KEY: &str = "/var/lib/gatehouse/broker/.ssh/id_ed25519";

pub(crate) fn component(platform: &Platform, host: &Host) -> Component {
    let (source, record) = (&platform.source, &platform.record);
    // There it finds the agent beside its own binary.
    let directory = &source.own_bundle;
    let unit = include_str!("../../../systemd/gatehouse-broker.service")
        .replace("/usr/local/bin", directory);
    let read_at_start = |path: &str, text: &str| File {
        live: false,
        ..secret(path, text, BROKER_USER)
    };
    let mut files = vec![
        read_at_start(CONFIG, &yaml::document(&config(platform, host))),
        read_at_start(PLANS, &yaml::document(&plans(platform))),
        read_at_start(BACKUP_KEY, &record.backup_key),
        secret(TOKEN, &record.operator_token, BROKER_USER),
        unit_file(BROKER_UNIT, unit),
    ];
    files.extend(
        record
            .passwords
            .iter()
            .map(|(name, it)| read_at_start(&format!("{PASSWORDS}/{name}"), it)),
    );
    if !record.locked_password.is_empty() {
        files.push(read_at_start(
            &format!("{PASSWORDS}/{LOCKED}"),
            &record.locked_password,
        ));
    }
    if let Some(pool) = &source.spec.pool {
        let fields = merged(&pool.fields, shared_store(platform));
        files.push(secret(POOL, yaml::document(&fields), BROKER_USER));
    }
    if let Some(openstack) = &source.spec.openstack {
        let fields = merged(&openstack.fields, json!({"owner": openstack.value.owner}));
        files.push(secret(OPENSTACK, yaml::document(&fields), BROKER_USER));
    }
    files.extend(trusted_cas());
    // Old ones stay, because the records of clusters may name them.
    let oidc = &source.spec.broker.fields["oidc"];
    let is_read_at_start = |path: &str| oidc["client_secret_file"] == path || oidc["ca"] == path;
    files.extend(platform.uploads("broker", BROKER_USER).map(|it| File {
        live: !is_read_at_start(&it.path),
        ..it
    }));
    let link = |serial| format!("ln -sfn {} {}", registry_ca(0), registry_ca(serial));
    let mut commands = Vec::from_iter((1..=record.rotation.ca_serial).map(link));
    // A running broker keeps its settings if the new ones are unusable.
    commands.push(format!(
        "runuser -u {BROKER_USER} -- {directory}/provisioner serve --check"
    ));
    Component {
        files,
        prunes: Some(PASSWORDS),
        leaves: vec![Trace::Folder(format!("{REGISTRY_CA}*"))],
        commands: commands.iter().map(|it| words(it)).collect(),
        unit: Some(BROKER_UNIT),
        ready: Some(Probe::Get {
            url: format!("http://{BROKER_ADMIN}/healthz"),
            ca: None,
            identity: None,
        }),
        interrupts: Some(match platform.has_etcd {
            true => {
                "this broker's operations, which another resumes; changes of `catalog.cluster` are then rolled out to all clusters"
            }
            false => {
                "the broker's API; afterwards it resumes its operations, and rolls changes of `catalog.cluster` out to all clusters"
            }
        }),
        ..empty("broker")
    }
}

/// The broker's directories, and its SSH keys. The broker itself uses only the current one.
pub(super) fn ssh_key(platform: &Platform) -> Component {
    let keys = ssh_keys(&platform.record);
    let mut files = Vec::from_iter(keys.map(|(path, key)| secret(path, &key.private, BROKER_USER)));
    let public = platform
        .record
        .ssh_key
        .as_ref()
        .map(|it| format!("{} {BROKER_USER}\n", it.public));
    files.push(live(
        format!("{SSH_KEYS}/current.pub"),
        public.unwrap_or_default(),
    ));
    let directories =
        ["broker", "backups", "pool"].map(|it| format!("{}/{it}", agent::layout::STATE));
    // Root would follow the links that the user puts into its own directories.
    let as_user = |line: String| words(&format!("runuser -u {BROKER_USER} -- {line}"));
    Component {
        files,
        prunes: Some(SSH_KEYS),
        commands: vec![
            words(&format!(
                "install -d -m 700 -o {BROKER_USER} -g {BROKER_USER} {}",
                directories.join(" ")
            )),
            as_user(format!("mkdir -p -m 700 {SSH_DIRECTORY}")),
            as_user(format!("ln -sfn {SSH_KEYS}/current {SSH_KEY}")),
            as_user(format!("ln -sfn {SSH_KEYS}/current.pub {SSH_KEY}.pub")),
        ],
        ..empty("broker SSH key")
    }
}

/// The current key and the former ones, with their paths.
pub(crate) fn ssh_keys(record: &Record) -> impl Iterator<Item = (String, &SshKey)> {
    let current = record
        .ssh_key
        .iter()
        .map(|it| (format!("{SSH_KEYS}/current"), it));
    let former = record.rotation.former_ssh_keys.iter().enumerate();
    current.chain(former.map(|(index, it)| (format!("{SSH_KEYS}/former-{index}"), it)))
}

/// A new name for the same file is a new setting, which the broker rolls out.
fn registry_ca(serial: u32) -> String {
    match serial {
        0 => authority(Authority::Cluster).to_owned(),
        _ => format!("{REGISTRY_CA}{serial}.crt"),
    }
}

/// The field `store` of the broker's and the pool's files.
fn shared_store(platform: &Platform) -> Value {
    if !platform.has_etcd {
        return json!({});
    }
    json!({"store": etcd_store(&etcd_endpoints(platform), BROKER_STORE_TLS)})
}

/// The broker's and the pool's files for reading their records from another etcd that has the same certificates.
pub(crate) fn configs_for(platform: &Platform, endpoint: &str, state: &str) -> [String; 2] {
    let own =
        json!({"store": etcd_store(&[endpoint.to_owned()], BROKER_STORE_TLS), "state": state});
    let mut broker = config(platform, &platform.broker);
    broker["store"] = Value::Null;
    [broker, json!({"hosts": []})].map(|it| yaml::document(&merged(&it, own.clone())))
}

fn config(platform: &Platform, host: &Host) -> Value {
    let spec = &platform.source.spec;
    let former = platform.record.former_accounts.iter();
    let former = former.map(|name| Account {
        name: name.clone(),
        tenant: None,
        marketplace: None,
        locked: true,
        admins: Vec::new(),
        viewers: Vec::new(),
        members: Vec::new(),
        clusters: Vec::new(),
    });
    let accounts = spec.accounts.iter().cloned().chain(former).map(|it| {
        let file = if it.locked { LOCKED } else { &it.name };
        let mut account = json!({"name": it.name, "password_file": format!("{PASSWORDS}/{file}")});
        if let Some(tenant) = &it.tenant {
            account["tenant"] = json!(tenant);
        }
        if let Some(marketplace) = it.marketplace {
            account["marketplace"] = json!(marketplace);
        }
        // The broker of the previous release rejects the field.
        if it.locked && platform.source.release.is_current() {
            account["locked"] = json!(true);
        }
        for (field, groups) in [
            ("admins", &it.admins),
            ("viewers", &it.viewers),
            ("members", &it.members),
        ] {
            if !groups.is_empty() {
                account[field] = json!(groups);
            }
        }
        if !it.clusters.is_empty() {
            account["clusters"] = Value::from_iter(it.clusters);
        }
        account
    });
    let (command, file) = match spec.openstack {
        Some(_) => ("openstack", OPENSTACK),
        None => ("pool", POOL),
    };
    let built_in = json!({"command": [PROVISIONER, command, "--file", file]});
    let mut generated = json!({
        "listen": at(host.address, BROKER_PORT),
        "admin": BROKER_ADMIN,
        "certificate": format!("{BROKER_TLS}.crt"),
        "key": format!("{BROKER_TLS}.key"),
        "accounts": Vec::from_iter(accounts),
        "provider": spec.provider.as_ref().map_or(&built_in, |it| &it.fields),
        "backups": {"key": BACKUP_KEY},
    });
    if platform.record.generation > 0 {
        generated["generation"] = platform.record.generation.into();
    }
    if platform.record.secrets_serial > 0 {
        generated["secrets_serial"] = platform.record.secrets_serial.into();
    }
    // A host that seems to be down may have gone to another tenant since the backup.
    if platform.record.is_restoring {
        generated["maintenance"] = json!({"replace_after": 0});
    }
    if platform.has_etcd {
        generated["replication"] =
            json!({"name": host.name, "listen": at(host.address, REPLICATION_PORT)});
    }
    merged(
        &spec.broker.fields,
        merged(&generated, shared_store(platform)),
    )
}

fn plans(platform: &Platform) -> Value {
    let source = &platform.source;
    let routers = platform.routers.iter().map(|(name, address)| {
        // The prefix keeps the names apart from those of the clusters' nodes.
        let mut router = json!({"name": format!("router-{name}"), "addresses": [address]});
        if !platform.is_present(name) {
            // Clusters still admit it, but their health does not depend on it.
            router["listeners"] = json!([]);
        }
        router
    });
    let present = platform
        .routers
        .iter()
        .filter(|it| platform.is_present(it.0));
    let addresses = present.map(|it| format!("https://{}", at(*it.1, REGISTRY_PORT)));
    let ca = registry_ca(platform.record.rotation.ca_serial);
    let cluster = json!({
        "dns": {"zone": source.spec.edge.dns.zone.as_str()},
        "routers": Vec::from_iter(routers),
        "registry": {"addresses": Vec::from_iter(addresses), "ca": ca, "credentials": {"token": TOKEN}},
    });
    let mut plans = merged(&source.spec.catalog.fields, json!({"cluster": cluster}));
    for (index, directory) in source.bundles.iter().enumerate() {
        plans["releases"][index]["bundle"] = json!(directory);
    }
    if let Some(list) = plans.pointer_mut("/cluster/firewall/ssh_from") {
        *list = merged(
            list,
            json!(BTreeSet::from_iter(
                source.spec.edge.masters.iter().map(|it| it.address)
            )),
        );
    }
    if source.release.is_current() {
        plans = merged(
            &plans,
            json!({"cluster": {"brokers": platform.broker_addresses()}}),
        );
    }
    // Every router supports it, so a cluster that is ordered while one is down gets it too.
    if plans.pointer("/cluster/edge/mutual_tls").is_none()
        && plans.pointer("/cluster/edge/apps/passthrough") != Some(&json!(true))
    {
        plans = merged(&plans, json!({"cluster": {"edge": {"mutual_tls": true}}}));
    }
    plans
}
