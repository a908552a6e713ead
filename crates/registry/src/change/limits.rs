//! Traffic limits of tenants.

use super::{Decision, of_newer_version, transact};
use crate::keys;
use crate::problem::Problem;
use crate::record::{Limits, is_newer};
use crate::shared::RouteRegistry;
use crate::store::{Put, Range, Revision, Transaction};

/// Replaces the limits of a tenant; `None` removes them.
///
/// # Errors
/// If the store does not take it.
pub async fn set_limits(
    registry: &RouteRegistry,
    tenant: &str,
    limits: Option<&Limits>,
) -> Result<Revision, Problem> {
    let key = keys::limits(tenant);
    let (revision, ()) = transact(registry, &[Range::key(&key)], |listing| {
        let mut transaction = Transaction::default();
        match (limits, listing.entries.first()) {
            (None, None) => return Ok(Decision::Nothing(())),
            (None, Some(_)) => transaction.deletes.push(key.clone()),
            (Some(_), Some(old)) if is_newer(&old.value) => return Err(of_newer_version()),
            (Some(limits), _) => transaction.puts.push(Put {
                key: key.clone(),
                value: serde_json::to_vec(limits).expect("limits are JSON").into(),
                lease: None,
            }),
        }
        Ok(Decision::Commit(transaction, ()))
    })
    .await?;
    Ok(revision)
}
