//! The operator's ways out of a failed audit.

use std::collections::BTreeMap;
use std::fs::File;
use std::panic::resume_unwind;
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use config::broker::{BrokerConfig, PlansFile};
use config::router::RegistryStore;
use store::{Embedded, Range, Store};

use super::adoption::{self, AdoptionReport, PresentedOrder};
use super::audit::{Marker, Mismatch, RESTORING, STAMP, Stamp};
use super::reconcile::{Found, by_node, is_between_hosts, reconcile, role_of};
use super::{Dump, directory, storage};
use crate::hosts::pool::{Pool, PoolError};
use crate::hosts::provider::Provider;
use crate::model::clock::{self, Millis};
use crate::model::record::{Binding, Cluster, Controls, Phase, Subject};
use crate::storage::database::{DatabaseError, Transaction, decode, delete_all, keys};
use crate::storage::key::Key;
use crate::storage::sealed_order;

const CONFLICT: &str =
    "a running broker has changed the store: stop all brokers, and repeat the command";

/// An open store. No broker can start on its state directory meanwhile. Every method can be repeated after a failure.
pub struct Recovery<'a> {
    config: &'a BrokerConfig,
    store: Store,
    _lock: File,
}

/// What accepting a store would change.
pub struct Corrections {
    /// One line for each change, and for each cluster that has no record.
    pub notes: Vec<String>,
    /// Each record, before and after.
    clusters: Vec<(Cluster, Cluster)>,
}

/// The orders for [`Recovery::adopt`], and what it needs to judge them.
pub struct AdoptionRequest<'a> {
    /// What the masters have stored.
    pub presented: &'a [PresentedOrder],
    /// The time of the backup from which the store has just been restored. A later order then replaces what the store and the pool
    /// have, and [`Recovery::accept`] must follow. Without it, the store is current, and an order that contradicts it is refused.
    pub backup_time: Option<Millis>,
    /// The IDs of the orders that count although only a retired key proves them.
    pub trusted: &'a [String],
    /// The broker's key.
    pub key: &'a Key,
    /// The broker's plans.
    pub plans: &'a PlansFile,
    /// The built-in pool, whose leases are lost with the broker's records. Any other provider knows its own hosts.
    pub pool: Option<&'a Pool>,
}

impl<'a> Recovery<'a> {
    /// Opens the store, or creates an empty one.
    ///
    /// # Errors
    /// If the broker is running, or the store cannot be read.
    pub async fn open(config: &'a BrokerConfig) -> Result<Self> {
        Ok(Self {
            config,
            _lock: storage::lock(&config.state)?,
            store: storage::open(config).await?,
        })
    }

    /// Reads all records of an existing store.
    ///
    /// # Errors
    /// As [`Self::open`], and if it is empty.
    pub async fn back_up(config: &'a BrokerConfig) -> Result<Dump> {
        if config.store != RegistryStore::Embedded {
            return Dump::take(&storage::open(config).await?).await;
        }
        let file = config.state.join(storage::STORE_FILE);
        file.metadata()
            .with_context(|| format!("cannot read {}", file.display()))?;
        Dump::take(&Self::open(config).await?.store).await
    }

    /// Writes a backup's records.
    ///
    /// # Errors
    /// If the store is not empty.
    pub async fn restore(&self, dump: &Dump) -> Result<()> {
        dump.restore(&self.store).await
    }

    /// Copies the embedded store's records to etcd, and renames its file. Returns whether there was one.
    ///
    /// # Errors
    /// If the store is not etcd, or has other records.
    pub async fn migrate(&self) -> Result<bool> {
        ensure!(
            self.config.store != RegistryStore::Embedded,
            "the broker has no etcd to move its records to: set `store.etcd`"
        );
        let file = self.config.state.join(storage::STORE_FILE);
        if !file.try_exists()? {
            return Ok(false);
        }
        let embedded = Embedded::open_named(&self.config.state, storage::STORE_FILE).await?;
        let dump = Dump::take(&Store::Embedded(embedded)).await?;
        let is_copied = Dump::take(&self.store)
            .await
            .is_ok_and(|it| it.equals(&dump));
        if !is_copied {
            dump.restore(&self.store).await?;
        }
        std::fs::rename(&file, file.with_extension("redb.migrated"))?;
        File::open(&self.config.state)?.sync_all()?;
        Ok(true)
    }

    /// Compares the records with the provider's hosts and the backup files.
    ///
    /// # Errors
    /// If any of them cannot be read.
    pub async fn compare(&self) -> Result<Corrections> {
        let backups = &self.config.backups;
        let purge_at = clock::after(clock::now(), backups.undelete_within);
        let facts =
            directory::read(&backups.directory).context("cannot read `backups.directory`")?;
        let (mut unknown, mut notes, mut clusters) = (facts.directories, Vec::new(), Vec::new());
        for before in self.clusters().await? {
            let (name, mut cluster) = (&before.name, before.clone());
            let found = self
                .find(&before)
                .with_context(|| format!("cannot inspect {name}"))?;
            let changes = reconcile(&mut cluster, &found, purge_at);
            notes.extend(changes.iter().map(|it| format!("{name}: {it}")));
            unknown.remove(name);
            clusters.push((before, cluster));
        }
        for name in unknown {
            let hosts = Provider(&self.config.provider).list(&name)?;
            let ids: Vec<String> = hosts.into_iter().map(|it| it.id).collect();
            notes.push(format!(
                "{name}: has no record; its backups and its hosts {ids:?} are left alone"
            ));
        }
        Ok(Corrections { notes, clusters })
    }

    /// Writes the corrections, revokes all API tokens, pauses the fleet, and makes this store the current one.
    ///
    /// # Errors
    /// If the store or the backup directory cannot be written.
    pub async fn accept(&self, corrections: &Corrections) -> Result<()> {
        // From here until the last write, every store fails its audit.
        let marker = Marker::generate();
        directory::mark(&self.config.backups.directory, &marker, |_| true)
            .context("cannot write to `backups.directory`")?;
        for (before, cluster) in &corrections.clusters {
            self.replace(before, cluster).await?;
        }
        // Any of them may have been revoked since this copy of the store was made.
        delete_all(&self.store, keys::API_TOKENS).await?;
        let mut transaction = Transaction::begin(&self.store);
        let mut controls: Controls = transaction.get(keys::CONTROLS).await?.unwrap_or_default();
        controls.set_paused(true);
        transaction.put(keys::CONTROLS.to_owned(), &controls, None);
        // This directory is the current one, whichever was in sync.
        for entry in transaction.read(Range::prefix(keys::REPLICATION)).await? {
            transaction.delete(entry.key);
        }
        for subject in Subject::ALL {
            transaction.delete(keys::rollout(subject).to_owned());
        }
        transaction.put(
            STAMP.to_owned(),
            &Stamp {
                marker,
                is_incomplete: true,
            },
            None,
        );
        transaction.commit().await?.context(CONFLICT).map(drop)
    }

    /// Records the clusters of these orders, and leases the pool's hosts to them.
    ///
    /// # Errors
    /// If the store cannot be read or written.
    pub async fn adopt(&self, request: &AdoptionRequest<'_>) -> Result<AdoptionReport> {
        let mut report = AdoptionReport::default();
        let candidates = request.presented.iter().map(|order| {
            let opened = sealed_order::open(request.key, &order.sealed);
            (order.address, sealed_order::id(&order.sealed), opened)
        });
        let (since, records) = (request.backup_time.unwrap_or(0), self.clusters().await?);
        let selected = adoption::select(
            candidates.collect(),
            since,
            &records,
            request.trusted,
            &mut report,
        );
        for order in selected {
            let name = order.name.clone();
            if let Err(reason) = self.adopt_one(order, request, &mut report).await? {
                report.refused.push(format!("{name}: {reason}"));
            }
        }
        Ok(report)
    }

    /// The names of the recorded clusters.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn cluster_names(&self) -> Result<Vec<String>> {
        let clusters = self.clusters().await?.into_iter();
        Ok(clusters.map(|cluster| cluster.name).collect())
    }

    /// The inner error is the reason for a refusal.
    async fn adopt_one(
        &self,
        order: Cluster,
        request: &AdoptionRequest<'_>,
        report: &mut AdoptionReport,
    ) -> Result<Result<(), String>> {
        let is_store_older = request.backup_time.is_some();
        let mut transaction = Transaction::begin(&self.store);
        let older: Option<Cluster> = transaction.get(&keys::cluster(&order.name)).await?;
        let namesake = transaction
            .instance(&order.account, &order.instance_id)
            .await?;
        let namesake = namesake.filter(|other| other.name != order.name);
        let hosts_of = |cluster: &Cluster| {
            Vec::from_iter(
                cluster
                    .slots
                    .iter()
                    .filter_map(|slot| Some(slot.host.as_ref()?.id.clone())),
            )
        };
        if let Some(current) = older.as_ref().filter(|_| !is_store_older) {
            if current.phase != Phase::Running {
                return Ok(Err(
                    "the broker has a record of it, and it is not running".to_owned()
                ));
            }
            report
                .adopted
                .push(format!("{}: the broker already has its record", order.name));
            report.hosts.extend(hosts_of(current));
            return Ok(Ok(()));
        }
        if self
            .config
            .accounts
            .iter()
            .all(|account| account.name != order.account)
        {
            return Ok(Err(format!(
                "its account {} is not in `accounts`: add it",
                order.account
            )));
        }
        if !order.release.bundle.exists() {
            let version = order.release.version;
            return Ok(Err(format!(
                "the broker lacks the bundle of its release {version}: list that in `catalog.releases`"
            )));
        }
        if let Some(other) = namesake
            .as_ref()
            .filter(|other| !is_store_older && other.phase != Phase::Deleted)
        {
            return Ok(Err(format!(
                "the cluster {} has its instance ID now: delete that one first",
                other.name
            )));
        }
        if let Some(other) = namesake {
            let other_name = other.name.clone();
            if !transaction.free_instance_id(other).await? {
                return Ok(Err(format!(
                    "the cluster {other_name} has its instance ID, and cannot be renamed to {0}.{other_name}: delete the cluster with that ID",
                    order.instance_id
                )));
            }
        }
        let mut cluster = adoption::record_for(order, older.as_ref(), &request.plans.cluster);
        let leased = match request.pool {
            Some(pool) => lease(pool, &cluster, is_store_older)?,
            None => self.match_provider(&mut cluster).map(|()| Vec::new()),
        };
        let leased = match leased {
            Ok(leased) => leased,
            Err(reason) => return Ok(Err(reason)),
        };
        transaction.put_cluster(older.as_ref(), &cluster);
        transaction.commit().await?.context(CONFLICT)?;
        let verb = if older.is_some() {
            "updated"
        } else {
            "adopted"
        };
        report.adopted.push(format!(
            "{}: {verb} as {:?} of the account {}, on {}",
            cluster.name,
            cluster.instance_id,
            cluster.account,
            hosts_of(&cluster).join(", ")
        ));
        report.hosts.extend(if is_store_older {
            leased
        } else {
            hosts_of(&cluster)
        });
        Ok(Ok(()))
    }

    /// Gives an adopted cluster the hosts that the provider has for it: the broker would release those that its record lacks.
    fn match_provider(&self, cluster: &mut Cluster) -> Result<(), String> {
        let found = self.find(cluster).map_err(|error| format!("{error:#}"))?;
        let mut masters = cluster.slots.iter().filter(|slot| slot.role.is_master());
        if !masters
            .any(|slot| slot.host.is_some() && found.hosts.get(&slot.name) == slot.host.as_ref())
        {
            return Err("the provider has none of the masters that its order lists".to_owned());
        }
        let purge_at = clock::after(clock::now(), self.config.backups.undelete_within);
        reconcile(cluster, &found, purge_at);
        Ok(())
    }

    /// Gives an account's clusters to another account, and returns their number.
    ///
    /// # Errors
    /// If `new` is not configured, `old` has no cluster, or both use the same instance ID.
    pub async fn rename_account(&self, old: &str, new: &str) -> Result<usize> {
        let account = self.config.accounts.iter().find(|it| it.name == new);
        let account = account
            .with_context(|| format!("the account {new} is not in `accounts`: add it first"))?;
        let clusters = self.clusters().await?.into_iter();
        let moved: Vec<Cluster> = clusters.filter(|it| it.account == old).collect();
        ensure!(
            !moved.is_empty(),
            "the account {old} has no clusters: check its name"
        );
        // Otherwise it could go on ordering for that tenant.
        let is_declared = account.tenant.is_some() || account.marketplace.is_some();
        if let Some(other) = moved.iter().find(|it| it.tenant != new && !is_declared) {
            bail!(
                "the account {new} would get a cluster of the tenant {}: set its `tenant` or its `marketplace` first",
                other.tenant
            );
        }
        for Cluster {
            instance_id: id, ..
        } in &moved
        {
            let taken = Transaction::begin(&self.store)
                .entry(&keys::instance(new, id))
                .await?;
            ensure!(
                taken.is_none(),
                "the account {new} already uses the instance ID {id:?}: choose another account"
            );
        }
        for before in &moved {
            let cluster = Cluster {
                account: new.to_owned(),
                ..before.clone()
            };
            self.replace(before, &cluster).await?;
        }
        // Their secrets have the old name, and must not open a later account of that name.
        delete_all(&self.store, &keys::api_token(old, "")).await?;
        Ok(moved.len())
    }

    async fn clusters(&self) -> Result<Vec<Cluster>> {
        let entries = self.store.list().await?.entries;
        ensure!(
            entries.iter().all(|it| it.key != RESTORING),
            Mismatch::Restoring
        );
        let clusters = entries
            .iter()
            .filter(|it| it.key.starts_with(keys::CLUSTERS));
        Ok(clusters.map(decode).collect::<Result<_, _>>()?)
    }

    fn find(&self, cluster: &Cluster) -> Result<Found> {
        let (provider, mut hosts) = (Provider(&self.config.provider), BTreeMap::new());
        let (listed, disks) = provider.list_with_disks(&cluster.name)?;
        let (mut machines, prefix) = (BTreeMap::new(), cluster.key_named("").len());
        for (node, listed) in by_node(cluster, listed, &disks) {
            machines.insert(node.clone(), listed.key[prefix..].to_owned());
            let slot = cluster.slots.iter().find(|it| it.name == node);
            let host = match slot.and_then(|it| it.host.clone()) {
                Some(host) if host.id == listed.id => host,
                // Its machine is destroyed, and the provider would create another.
                Some(host) if is_between_hosts(cluster, &node, &disks) => host,
                _ => provider.describe(&cluster.name, &cluster.tenant, role_of(cluster, &node), &listed.key).with_context(|| format!(
                    "the provider lists the host {}, but does not return it (if it was never finished, release it with the provider, and try again)",
                    listed.key
                ))?,
            };
            hosts.insert(node, host);
        }
        let path = self.config.backups.directory.join(&cluster.name);
        let backups = directory::backups(&path, &cluster.release);
        let backups = backups.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Found {
            hosts,
            machines,
            disks,
            backups,
        })
    }

    async fn replace(&self, before: &Cluster, cluster: &Cluster) -> Result<()> {
        let mut transaction = Transaction::begin(&self.store);
        let current = transaction
            .get::<Cluster>(&keys::cluster(&cluster.name))
            .await?;
        ensure!(current.as_ref() == Some(before), CONFLICT);
        if cluster.phase == Phase::Deleted {
            for binding in transaction
                .all::<Binding>(&keys::binding(&cluster.name, ""))
                .await?
            {
                transaction.delete(keys::binding(&cluster.name, &binding.id));
            }
        }
        transaction.put_cluster(Some(before), cluster);
        transaction.commit().await?.context(CONFLICT).map(drop)
    }
}

/// Leases an adopted cluster's hosts to it, and returns those whose leases have changed. The inner error is the reason for a refusal.
fn lease(pool: &Pool, cluster: &Cluster, may_take: bool) -> Result<Result<Vec<String>, String>> {
    let slots = cluster.slots.iter();
    let hosts = slots.filter_map(|slot| Some((cluster.key_of(&slot.name), slot.host.clone()?)));
    let hosts = Vec::from_iter(hosts);
    // A pool in etcd blocks on a runtime of its own, which must not happen on a thread of the caller's.
    let leased = thread::scope(|scope| {
        let adopt = || pool.adopt(&cluster.name, &cluster.tenant, &hosts, may_take);
        scope
            .spawn(adopt)
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    });
    match leased {
        Err(PoolError::Rejected(reason)) => Ok(Err(reason)),
        leased => Ok(Ok(leased?)),
    }
}

/// Records the operator's word that no cluster or binding without a record is left.
pub(crate) async fn resolve(store: &Store) -> Result<(), DatabaseError> {
    loop {
        let mut transaction = Transaction::begin(store);
        if let Some(mut stamp) = transaction.get::<Stamp>(STAMP).await? {
            stamp.is_incomplete = false;
            transaction.put(STAMP.to_owned(), &stamp, None);
        }
        if transaction.commit().await?.is_some() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
