//! The operator's view of service bindings.

use super::protocol::BindingReport;
use crate::model::record::{Binding, Cluster};
use crate::model::rejection::Rejection;
use crate::shared::Broker;
use crate::storage::database::keys;
use crate::transactions::bindings::{self, Address};

/// A cluster's bindings, or the one with this ID. `revokes`: also start to revoke them.
pub(super) async fn select(
    broker: &Broker,
    cluster: &Cluster,
    id: Option<&str>,
    revokes: bool,
) -> Result<Vec<BindingReport>, Rejection> {
    let all: Vec<Binding> = broker
        .transaction()
        .all(&keys::binding(&cluster.name, ""))
        .await?;
    let mut reports = Vec::new();
    for binding in all.into_iter().filter(|it| id.is_none_or(|id| it.id == id)) {
        if revokes {
            let address = Address {
                account: &cluster.account,
                instance_id: &cluster.instance_id,
                binding_id: &binding.id,
            };
            match bindings::unbind(broker, &address).await {
                Ok(_) => tracing::info!(
                    cluster = cluster.name,
                    binding = binding.id,
                    "revoking a binding for the operator"
                ),
                Err(Rejection::Gone(_)) => continue,
                Err(rejection) => return Err(rejection),
            }
        }
        reports.push(BindingReport {
            cluster: binding.cluster,
            id: binding.id,
            credential: binding.credential,
            error: binding.operation.failure.map(|it| it.message),
        });
    }
    Ok(reports)
}
