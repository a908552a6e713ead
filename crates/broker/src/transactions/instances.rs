//! Provision, update, cancel and deprovision, each as one transaction. `user` is who asks, as the cluster's history names them.

use crate::decisions::health;
use crate::decisions::orders::{self, Change, Order};
use crate::model::clock;
use crate::model::parameters::{Parameters, invalid};
use crate::model::random;
use crate::model::record::{Cluster, Phase};
use crate::model::rejection::{Rejection, UNKNOWN_INSTANCE};
use crate::shared::Broker;
use crate::storage::database::{Transaction, keys};
use crate::storage::view;

const POOL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// What an order for the instance ID of a deleted cluster means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ids {
    /// It is a delayed repeat: a platform uses each ID once.
    Unique,
    /// It is a new order: people reuse names. The deleted cluster becomes `ID.NAME`.
    Reusable,
}

/// Accepts an order, or recognises its repeat.
pub(crate) async fn provision(
    broker: &Broker,
    order: &Order,
    ids: Ids,
    user: &str,
) -> Result<Cluster, Rejection> {
    // A broker that has just started does not know yet which settings are proven.
    view::wait_until(|| broker.view.is_following())
        .await
        .then_some(())
        .ok_or(Rejection::Unavailable)?;
    loop {
        let mut transaction = broker.transaction();
        let existing = transaction
            .instance(&order.account, &order.instance_id)
            .await?;
        let source = order.parameters.restore.as_ref();
        if let Some(cluster) = existing {
            let is_source =
                source.is_some_and(|it| [&cluster.instance_id, &cluster.name].contains(&it));
            let is_free = match (ids, cluster.phase) {
                // Restoring under the old ID is deliberate, unless this very order is what was deleted.
                (Ids::Unique, Phase::Deleted) => is_source && cluster.order.1 != order.parameters,
                (Ids::Reusable, Phase::Deleted) => true,
                (Ids::Reusable, Phase::Failed) => is_source,
                _ => false,
            };
            if !is_free {
                return orders::check_repeat(&cluster, order).map(|()| cluster);
            }
            if !is_source && !transaction.free_instance_id(cluster).await? {
                return Err(Rejection::Conflict(
                    "a deleted cluster has this name and cannot be renamed: choose another name"
                        .to_owned(),
                ));
            }
        }
        let (before, mut cluster) = match source {
            Some(source) => {
                let deleted = match transaction.instance(&order.account, source).await? {
                    Some(cluster) => Some(cluster),
                    None => {
                        transaction
                            .get(&keys::cluster(&name_of(broker, order, source)))
                            .await?
                    }
                };
                let cluster = orders::restore(
                    deleted.as_ref(),
                    order,
                    &broker.plans,
                    &broker.view.situation(),
                )?;
                (deleted, cluster)
            }
            None => {
                check_backup_quota(broker, &order.tenant)?;
                let name = random::name("k", 9);
                if transaction.entry(&keys::cluster(&name)).await?.is_some() {
                    continue;
                }
                (
                    None,
                    orders::create(order, name, &broker.plans, clock::now())?,
                )
            }
        };
        check_features(broker, &order.parameters, &cluster)?;
        cluster.settings = Some(broker.settings_for_new());
        cluster.operation.requested_by = Some(user.to_owned());
        if commit(broker, transaction, before.as_ref(), &cluster).await? {
            return Ok(cluster);
        }
    }
}

/// The name of the cluster that had the instance ID `source` before a failed restore, or else `source` itself.
fn name_of(broker: &Broker, order: &Order, source: &str) -> String {
    let is_source = |it: &&Cluster| {
        it.account == order.account
            && it.tenant == order.tenant
            && it.former_instance_id.as_deref() == Some(source)
    };
    broker.view.with_clusters(|mut all| {
        Iterator::find(&mut all, is_source)
            .map_or(source, |it| &it.name)
            .to_owned()
    })
}

fn check_backup_quota(broker: &Broker, tenant: &str) -> Result<(), Rejection> {
    let config = &broker.config;
    broker
        .view
        .with_clusters(|all| orders::check_backup_quota(tenant, all, config))
}

/// Refuses a parameter that the cluster's release cannot fulfil. An update applies its parameters before it upgrades.
fn check_features(broker: &Broker, given: &Parameters, cluster: &Cluster) -> Result<(), Rejection> {
    let has_gateway = |release| broker.features(release).unwrap_or_default().has_gateway;
    if !given.settings.wants_builtin_gateway() || has_gateway(&cluster.release) {
        return Ok(());
    }
    let advice = if has_gateway(broker.plans.latest()) {
        "upgrade the cluster first"
    } else {
        "ask the operator for a release with Traefik, or name your own controller's Service"
    };
    Err(invalid(
        "gateway",
        format!("the cluster's release has no add-on for the Gateway API: {advice}"),
    ))
}

/// `change` gets the cluster as it is in the transaction.
pub(crate) async fn update(
    broker: &Broker,
    account: &str,
    id: &str,
    user: &str,
    change: impl Fn(&Cluster) -> Change,
) -> Result<Cluster, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let before = live(&mut transaction, account, id).await?;
        let before = before.ok_or(Rejection::NoInstance)?;
        let mut cluster = before.clone();
        let change = change(&before);
        check_features(broker, &change.parameters, &before)?;
        orders::update(&mut cluster, &change, &broker.plans, clock::now())?;
        record_user(&before, &mut cluster, user);
        if commit(broker, transaction, Some(&before), &cluster).await? {
            return Ok(cluster);
        }
    }
}

pub(crate) async fn cancel(
    broker: &Broker,
    account: &str,
    id: &str,
    user: &str,
) -> Result<Cluster, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let before = live(&mut transaction, account, id).await?;
        let before = before.ok_or(Rejection::NoInstance)?;
        let mut cluster = before.clone();
        orders::cancel(&mut cluster, user)?;
        if commit(broker, transaction, Some(&before), &cluster).await? {
            return Ok(cluster);
        }
    }
}

/// A request that only repeats the operation in progress leaves it to its first user.
fn record_user(before: &Cluster, cluster: &mut Cluster, user: &str) {
    if cluster.operation.id != before.operation.id {
        cluster.operation.requested_by = Some(user.to_owned());
    }
}

pub(crate) async fn deprovision(
    broker: &Broker,
    account: &str,
    id: &str,
    user: &str,
) -> Result<Cluster, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let before = live(&mut transaction, account, id).await?;
        let before = before.ok_or_else(|| Rejection::Gone(UNKNOWN_INSTANCE.to_owned()))?;
        let mut cluster = before.clone();
        orders::delete(&mut cluster, clock::now());
        record_user(&before, &mut cluster, user);
        if commit(broker, transaction, Some(&before), &cluster).await? {
            return Ok(cluster);
        }
    }
}

/// Starts a health check if the tenant is reading old results. `transaction` has read the cluster.
pub(crate) async fn refresh_for_reader(mut transaction: Transaction<'_>, cluster: &Cluster) {
    if let Some(due) = health::check_for_reader(cluster, clock::now()) {
        transaction.put_cluster(Some(cluster), &due);
        // If this fails, the next request or the regular check does it.
        let _ = transaction.commit().await;
    }
}

/// An account's cluster, unless it is deleted.
pub(crate) async fn live(
    transaction: &mut Transaction<'_>,
    account: &str,
    id: &str,
) -> Result<Option<Cluster>, Rejection> {
    Ok(transaction
        .instance(account, id)
        .await?
        .filter(|it| it.phase != Phase::Deleted))
}

/// The pool also checks the quota when it leases a host, so a count that is late or missing only delays the refusal.
async fn quarantined_hosts(broker: &Broker, tenant: &str) -> usize {
    let driver = std::sync::Arc::clone(&broker.driver);
    let tenant = tenant.to_owned();
    let counted = tokio::task::spawn_blocking(move || driver.quarantined_hosts(&tenant));
    let counted = tokio::time::timeout(POOL_TIMEOUT, counted).await;
    counted.ok().and_then(Result::ok).unwrap_or(0)
}

/// Stores a cluster if its tenant's quota allows it. `false` after a conflict.
async fn commit(
    broker: &Broker,
    mut transaction: Transaction<'_>,
    before: Option<&Cluster>,
    cluster: &Cluster,
) -> Result<bool, Rejection> {
    if before == Some(cluster) {
        return Ok(true);
    }
    let used = before.and_then(Cluster::usage);
    if let Some(hosts) = cluster.usage().filter(|it| Some(*it) > used) {
        let usage = transaction.all(&keys::usage(&cluster.tenant, "")).await?;
        let quota = broker.config.quota_of(&cluster.tenant);
        orders::check_quota(&usage, used, hosts, quota)?;
        let wanted = usage.iter().sum::<usize>() + hosts - used.unwrap_or(0);
        let is_other = |it: &Cluster| it.tenant == cluster.tenant && it.name != cluster.name;
        let deleted = broker
            .view
            .clusters_where(|it| it.phase == Phase::Deleted && is_other(it));
        let kept = deleted.iter().flat_map(|it| &it.kept_hosts);
        let kept = kept.filter(|it| it.is_needed()).count();
        orders::check_kept_hosts(wanted, kept, quota)?;
        orders::check_quarantine(
            wanted + kept,
            quarantined_hosts(broker, &cluster.tenant).await,
            quota,
        )?;
    }
    transaction.put_cluster(before, cluster);
    let is_committed = transaction.commit().await?.is_some();
    if is_committed {
        let Cluster {
            name,
            account,
            tenant,
            operation,
            ..
        } = cluster;
        tracing::info!(cluster = name, account, tenant, operation = ?operation.kind, "accepted a request");
    }
    Ok(is_committed)
}
