//! Carries out the steps that only the platform's hosts have.

use agent::edge::{SNAPSHOT, Task};
use anyhow::Result;
use config::broker::PlansFile;
use config::cluster::Host;

use super::{Change, adoption, broker, pool, revocation};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::platform::backup as archive;
use crate::platform::model::{BROKER_UNIT, REGISTRY_ETCD_USER, ROUTER_UNIT, STORE_CONFIG};

/// Runs [`Action::Platform`](crate::model::plan::Action::Platform). `prepare_pool_host` needs the planner, which depends on this module.
pub(crate) fn run(
    site: &Site<'_>,
    host: &str,
    change: &Change,
    prepare_pool_host: fn(&Host, &PlansFile, &Environment<'_>) -> Result<()>,
) -> Result<()> {
    const STATE: &str = "/var/lib/gatehouse/router";
    let fill_store =
        || archive::copy_registry(site, host, &format!("{SNAPSHOT}/registry"), STORE_CONFIG);
    match change {
        Change::Bundle(bundle, directory) => broker::upload_bundle(site, host, bundle, directory),
        Change::Unpack(backup) => {
            site.stop(host, BROKER_UNIT)?;
            archive::unpack(site, host, backup)
        }
        Change::Copy { from, path } => broker::copy(site, from, host, path),
        Change::KnownHosts(text) => site
            .perform(host, Task::SetKnownHosts(text.clone()))
            .map(drop),
        Change::AddRouterUser => add_router_user(site, host),
        Change::MigrateBroker { has_pool } => broker::migrate(site, host, *has_pool),
        Change::AwaitReplica(names) => broker::await_replica(site, host, names),
        Change::AuthorizedKeys {
            logins,
            add,
            remove,
        } => pool::change_keys(site, host, logins, add, remove),
        Change::RegainHosts {
            hosts,
            key,
            is_exclusive,
        } => pool::regain(site, host, hosts, key, *is_exclusive),
        Change::AdoptClusters {
            pool,
            since,
            trusted,
            key,
        } => adoption::adopt_changed_clusters(
            site,
            host,
            pool.as_deref(),
            *since,
            trusted.as_deref(),
            key,
        ),
        Change::AcceptStore => broker::accept_store(site, host),
        Change::RotateClientCa(registries) => revocation::rotate_client_ca(site, host, registries),
        Change::DisablePasswords(logins) => pool::disable_passwords(site, host, logins),
        Change::AskHosts(logins) => pool::ask_hosts(site, host, logins),
        Change::RestoreRegistry => {
            let create = ["install", "-dm700", "-ogatehouse", "-ggatehouse", STATE];
            site.run(host, &create, "")?;
            fill_store().map(drop)
        }
        Change::MigrateRegistry => {
            archive::snapshot_embedded_registry(site, host)?;
            if !fill_store()? {
                // The router would reject a store with another ID. It has no cluster to serve.
                site.stop(host, ROUTER_UNIT)?;
                let routes = format!("{STATE}/last-known-routes.jsonl");
                site.run(host, &["rm", "-f", &routes], "")?;
            }
            archive::discard_snapshot(site, host)
        }
        Change::RestoreBroker {
            is_shared,
            has_pool,
        } => broker::restore(site, host, *is_shared, *has_pool),
        Change::Unbind(account) => {
            broker::fleet(site, host, &["unbind", "--yes", "--account", account]).map(drop)
        }
        Change::Enrol {
            target,
            brokers,
            key,
            catalog,
        } => pool::enrol(site, brokers, target, key, || {
            prepare_pool_host(target, catalog, site.environment)
        }),
        Change::RollOut { skip, is_restored } => broker::roll_out(site, host, skip, *is_restored),
    }
}

/// The last command completes it, and the others can be repeated.
fn add_router_user(site: &Site<'_>, host: &str) -> Result<()> {
    let (etcd, name) = (site.etcd(host), REGISTRY_ETCD_USER);
    for (kind, more) in [("role", None), ("user", Some("--no-password"))] {
        if etcd.run(&[kind, "get", name]).is_err() {
            etcd.run(&Vec::from_iter([kind, "add", name].into_iter().chain(more)))?;
        }
    }
    etcd.run(&[
        "role",
        "grant-permission",
        name,
        "--prefix=true",
        "readwrite",
        "/gatehouse/",
    ])?;
    etcd.run(&["user", "grant-role", name, name]).map(drop)
}
