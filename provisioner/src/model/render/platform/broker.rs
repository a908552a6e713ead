//! The broker, which runs on one edge host.

use agent::component::{Authority, Component, File, Probe};
use config::platform::Account;
use serde_json::{Value, json};

use super::{
    BROKER_ADMIN, BROKER_PORT, BROKER_TLS, BROKER_UNIT, BROKER_USER, Platform, REGISTRY_PORT,
    merged, secret, words,
};
use crate::model::render::{at, authority, empty, etcd, unit_file, yaml};

const FENCE_UNIT: &str = "gatehouse-broker-fence.service";
const POOL: &str = "/etc/gatehouse/pool.yaml";
const TOKEN: &str = "/etc/gatehouse/secrets/broker.token";
const BACKUP_KEY: &str = "/etc/gatehouse/secrets/backup.key";
const PASSWORDS: &str = "/etc/gatehouse/secrets/accounts";
/// The file of [`Record::locked_password`](super::Record::locked_password). No account has such a name.
const LOCKED: &str = "_locked";

pub(crate) fn component(platform: &Platform) -> Component {
    let (source, record) = (&platform.source, &platform.record);
    // There it finds the agent beside its own binary.
    let directory = source.bundles.last().expect("a catalog has a release");
    let mut unit = include_str!("../../../../systemd/gatehouse-broker.service")
        .replace("/usr/local/bin", directory);
    if platform.has_etcd {
        unit = unit.replace(
            "\nExecStart=",
            &format!(
                "\nExecStartPre=+/bin/sh -c '{}'\nExecStart=",
                quorum_check()
            ),
        );
    }
    let read_at_start = |path: &str, text: &str| File {
        live: false,
        ..secret(path, text, BROKER_USER)
    };
    let mut files = vec![
        read_at_start(
            "/etc/gatehouse/broker.yaml",
            &yaml::document(&config(platform)),
        ),
        read_at_start(
            "/etc/gatehouse/plans.yaml",
            &yaml::document(&plans(platform)),
        ),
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
    files.extend(
        source
            .spec
            .pool
            .iter()
            .map(|it| secret(POOL, yaml::document(&it.fields), BROKER_USER)),
    );
    // Old ones stay, because the records of clusters may name them.
    files.extend(platform.uploads("broker", BROKER_USER));
    let directories = ["broker", "backups", "pool"]
        .map(|it| format!("{}/{it}", agent::layout::STATE))
        .join(" ");
    Component {
        files,
        prunes: Some(PASSWORDS),
        commands: vec![
            words(&format!(
                "install -d -m 700 -o {BROKER_USER} -g {BROKER_USER} {directories}"
            )),
            // A running broker keeps its settings if the new ones are unusable.
            words(&format!(
                "runuser -u {BROKER_USER} -- {directory}/provisioner serve --check"
            )),
        ],
        unit: Some(BROKER_UNIT),
        ready: Some(Probe::Get {
            url: format!("http://{BROKER_ADMIN}/healthz"),
            ca: None,
            identity: None,
        }),
        interrupts: Some(
            "the broker's API; afterwards it resumes its operations, and rolls changes of `catalog.cluster` out to all clusters",
        ),
        ..empty("broker")
    }
}

/// Kills the broker when its host loses etcd's quorum, because the operator may restore it on another host.
pub(super) fn fence() -> Component {
    let unit = format!(
        "[Unit]\nDescription=Stop the Gatehouse broker while this host has no etcd quorum\n\n\
         [Service]\nExecStart=/bin/sh -c 'while sleep 10; do {} || systemctl kill --signal=KILL {BROKER_UNIT}; done'\nRestart=always\n\n\
         [Install]\nWantedBy=multi-user.target\n",
        quorum_check()
    );
    Component {
        files: vec![unit_file(FENCE_UNIT, unit)],
        unit: Some(FENCE_UNIT),
        ..empty("broker fence")
    }
}

/// A linearizable read from the local member. The retries outlast its restart or an election.
fn quorum_check() -> String {
    let read = etcd::etcdctl(&["get", "fence"]).join(" ");
    format!(
        "(for _ in 1 2 3 4; do {read} && exit; sleep 5; done; echo this host has no etcd quorum; exit 1)"
    )
}

fn config(platform: &Platform) -> Value {
    let spec = &platform.source.spec;
    let former = platform.record.former_accounts.iter();
    let former = former.map(|name| Account {
        name: name.clone(),
        tenant: None,
        locked: true,
    });
    let accounts = spec.accounts.iter().cloned().chain(former).map(|it| {
        let file = if it.locked { LOCKED } else { &it.name };
        let mut account = json!({"name": it.name, "password_file": format!("{PASSWORDS}/{file}")});
        if let Some(tenant) = &it.tenant {
            account["tenant"] = json!(tenant);
        }
        account
    });
    let pool = json!({"command": ["/usr/local/bin/provisioner", "pool", "--file", POOL]});
    let mut generated = json!({
        "listen": at(platform.broker.address, BROKER_PORT),
        "admin": BROKER_ADMIN,
        "certificate": format!("{BROKER_TLS}.crt"),
        "key": format!("{BROKER_TLS}.key"),
        "accounts": Vec::from_iter(accounts),
        "provider": spec.provider.as_ref().map_or(&pool, |it| &it.fields),
        "backups": {"key": BACKUP_KEY},
    });
    if platform.record.generation > 0 && platform.source.has_generation {
        generated["generation"] = platform.record.generation.into();
    }
    // A host that seems to be down may have gone to another tenant since the backup.
    if platform.record.is_restoring {
        generated["maintenance"] = json!({"replace_after": 0});
    }
    merged(&spec.broker.fields, generated)
}

fn plans(platform: &Platform) -> Value {
    let source = &platform.source;
    // The prefix keeps the names apart from those of the clusters' nodes.
    let routers = platform
        .routers
        .iter()
        .map(|(name, address)| json!({"name": format!("router-{name}"), "addresses": [address]}));
    let addresses = platform
        .routers
        .values()
        .map(|it| format!("https://{}", at(*it, REGISTRY_PORT)));
    let cluster = json!({
        "dns": {"zone": source.spec.edge.dns.zone.as_str()},
        "routers": Vec::from_iter(routers),
        "registry": {"addresses": Vec::from_iter(addresses), "ca": authority(Authority::Cluster), "credentials": {"token": TOKEN}},
    });
    let mut plans = merged(&source.spec.catalog.fields, json!({"cluster": cluster}));
    for (index, directory) in source.bundles.iter().enumerate() {
        plans["releases"][index]["bundle"] = json!(directory);
    }
    // Any edge host may get the broker.
    if let Some(list) = plans.pointer_mut("/cluster/firewall/ssh_from") {
        *list = merged(list, json!(platform.router_addresses()));
    }
    // Every router supports it, so a cluster that is ordered while one is down gets it too.
    if plans.pointer("/cluster/edge/mutual_tls").is_none()
        && plans.pointer("/cluster/edge/apps/passthrough") != Some(&json!(true))
    {
        plans = merged(&plans, json!({"cluster": {"edge": {"mutual_tls": true}}}));
    }
    plans
}
