//! Bind and unbind, each as one transaction.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::model::bounds::MAX_ITEMS;
use crate::model::clock;
use crate::model::parameters::Access;
use crate::model::random;
use crate::model::record::{Binding, Operation, OperationKind, Phase};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, Transaction, keys};

/// Bindings of one cluster. They are deleted with it, in one transaction.
const MAX_BINDINGS: usize = 100;
/// Further ones that have expired, and are being revoked to make room.
const MAX_EVICTED: usize = 10;
const CROWDED_WAIT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

pub(crate) const UNKNOWN: &str = "there is no service binding with this ID";

/// Identifies a binding to the API.
pub(crate) struct Address<'a> {
    pub(crate) account: &'a str,
    pub(crate) instance_id: &'a str,
    pub(crate) binding_id: &'a str,
}

/// What a new binding may do.
pub(crate) enum Wanted {
    Access(Access),
    /// The same as the binding with this ID, which it succeeds.
    Rotation(String),
}

pub(crate) async fn find(
    transaction: &mut Transaction<'_>,
    address: &Address<'_>,
) -> Result<Option<Binding>, Rejection> {
    match transaction
        .get::<String>(&keys::instance(address.account, address.instance_id))
        .await?
    {
        Some(cluster) => Ok(transaction
            .get(&keys::binding(&cluster, address.binding_id))
            .await?),
        None => Ok(None),
    }
}

/// Accepts a binding, or recognises its repeat.
pub(crate) async fn bind(
    broker: &Broker,
    address: &Address<'_>,
    wanted: &Wanted,
    created_by: Option<&str>,
) -> Result<Binding, Rejection> {
    loop {
        let (mut transaction, now) = (broker.transaction(), clock::now());
        let cluster = transaction
            .instance(address.account, address.instance_id)
            .await?;
        let cluster = cluster.filter(|it| it.phase != Phase::Deleted);
        let cluster = cluster.ok_or(Rejection::NoInstance)?;
        let all: Vec<Binding> = transaction.all(&keys::binding(&cluster.name, "")).await?;
        let named = |id: &str| all.iter().find(|it| it.id == id);
        let access = match wanted {
            Wanted::Access(access) => Some(access),
            Wanted::Rotation(id) => named(id).map(|it| &it.access),
        };
        match named(address.binding_id) {
            Some(it) if it.operation.kind == OperationKind::Unbind => return Err(Rejection::Busy),
            Some(it) if access.is_none_or(|access| *access == it.access) => return Ok(it.clone()),
            Some(_) => {
                return Err(Rejection::Conflict(
                    "a binding with this ID exists with other parameters".to_owned(),
                ));
            }
            None => {}
        }
        let access = access
            .ok_or_else(|| Rejection::Invalid(format!("predecessor_binding_id: {UNKNOWN}")))?;
        if cluster.phase == Phase::Failed {
            return Err(Rejection::Unprocessable(
                "the instance was not created: delete it".to_owned(),
            ));
        }
        if cluster.phase != Phase::Running || cluster.operation.is_doing(OperationKind::Delete) {
            return Err(Rejection::Busy);
        }
        if let Some(reason) = config::cluster::pod_security::bypass(
            cluster.pod_security(),
            &access.role,
            access.namespace.as_deref(),
        ) {
            return Err(Rejection::Invalid(reason));
        }
        let mut kept = all
            .iter()
            .filter(|it| !it.operation.is_doing(OperationKind::Unbind));
        if all.len() >= MAX_BINDINGS {
            let expired = kept.find(|it| it.expires.is_some_and(|at| at < now));
            let expired = expired.filter(|_| all.len() < MAX_BINDINGS + MAX_EVICTED);
            let full = || {
                Rejection::Unprocessable(format!(
                    "the instance has {MAX_BINDINGS} bindings, which is the limit: delete one"
                ))
            };
            let mut evicted = expired.ok_or_else(full)?.clone();
            evicted.operation = Operation::new(OperationKind::Unbind, now);
            transaction.put(keys::binding(&cluster.name, &evicted.id), &evicted, None);
        }
        let binding = Binding {
            cluster: cluster.name,
            id: address.binding_id.to_owned(),
            tenant: cluster.tenant,
            credential: random::name(Binding::CREDENTIAL_PREFIX, 12),
            access: access.clone(),
            operation: Operation::new(OperationKind::Bind, now),
            encrypted: None,
            expires: None,
            created_by: created_by.map(str::to_owned),
            downloaded_by: Vec::new(),
        };
        transaction.put(keys::binding(&binding.cluster, &binding.id), &binding, None);
        if transaction.commit().await?.is_some() {
            return Ok(binding);
        }
    }
}

/// Records that a user has a binding's kubeconfig.
pub(crate) async fn record_download(
    broker: &Broker,
    binding: &Binding,
    user: &str,
) -> Result<(), Rejection> {
    let key = keys::binding(&binding.cluster, &binding.id);
    loop {
        let mut transaction = broker.transaction();
        let current = transaction.get::<Binding>(&key).await?;
        let mut current = current.ok_or_else(|| Rejection::Gone(UNKNOWN.to_owned()))?;
        if current
            .created_by
            .iter()
            .chain(&current.downloaded_by)
            .any(|it| it == user)
        {
            return Ok(());
        }
        current.downloaded_by.insert(0, user.to_owned());
        current.downloaded_by.truncate(MAX_ITEMS);
        transaction.put(key.clone(), &current, None);
        if transaction.commit().await?.is_some() {
            return Ok(());
        }
    }
}

/// Starts to revoke a binding, even one that is still being created.
pub(crate) async fn unbind(broker: &Broker, address: &Address<'_>) -> Result<Binding, Rejection> {
    loop {
        let mut transaction = broker.transaction();
        let binding = find(&mut transaction, address).await?;
        let mut binding = binding.ok_or_else(|| Rejection::Gone(UNKNOWN.to_owned()))?;
        if !binding.operation.is_doing(OperationKind::Unbind) {
            binding.operation = Operation::new(OperationKind::Unbind, clock::now());
            transaction.put(keys::binding(&binding.cluster, &binding.id), &binding, None);
        }
        if transaction.commit().await?.is_some() {
            return Ok(binding);
        }
    }
}

/// Waits until the binding's operation is over, an attempt at it has failed, or the timeout. A request beyond the cluster's limit
/// waits only briefly. `None`: the binding is deleted.
pub(crate) async fn wait(
    broker: &Broker,
    binding: &Binding,
    timeout: Duration,
) -> Result<Option<Binding>, Rejection> {
    // If the cluster hangs, the waiting requests must not use up their account's share of the API.
    let place = broker.binding_waiters(&binding.cluster).try_acquire_owned();
    let timeout = if place.is_ok() {
        timeout
    } else {
        timeout.min(CROWDED_WAIT)
    };
    let (key, deadline) = (
        keys::binding(&binding.cluster, &binding.id),
        Instant::now() + timeout,
    );
    let is_pending =
        |it: &Binding| it.operation == binding.operation && it.operation.is_in_progress();
    loop {
        let current = broker.transaction().get(&key).await?;
        if !current.as_ref().is_some_and(is_pending) || Instant::now() >= deadline {
            return Ok(current);
        }
        sleep(POLL).await;
    }
}

/// The credentials' names of a cluster's bindings that are not being deleted. A restore of a running cluster deletes the others.
pub(crate) async fn valid_credentials(
    transaction: &mut Transaction<'_>,
    cluster: &str,
) -> Result<Vec<String>, DatabaseError> {
    let bindings: Vec<Binding> = transaction.all(&keys::binding(cluster, "")).await?;
    let bound = bindings
        .into_iter()
        .filter(|it| it.operation.kind == OperationKind::Bind);
    Ok(bound.map(|it| it.credential).collect())
}
