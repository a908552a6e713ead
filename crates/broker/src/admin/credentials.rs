//! The credentials that a cluster should have, so that a restore in place can delete the others.

use crate::model::record::{Binding, OperationKind};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::keys;

/// The credentials' names of the bindings that are not being deleted.
pub(super) async fn valid(broker: &Broker, cluster: &str) -> Result<Vec<String>, Rejection> {
    let bindings: Vec<Binding> = broker
        .transaction()
        .all(&keys::binding(cluster, ""))
        .await?;
    let bound = bindings
        .into_iter()
        .filter(|it| it.operation.kind == OperationKind::Bind);
    Ok(bound.map(|it| it.credential).collect())
}
