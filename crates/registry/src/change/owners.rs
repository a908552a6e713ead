//! Sets and removes the owners of tenants.

use super::{Decision, of_newer_version, transact};
use crate::keys;
use crate::problem::Problem;
use crate::record::{Ownership, is_newer};
use crate::shared::RouteRegistry;
use crate::store::{Put, Range, Revision, Transaction};

/// Replaces the owner of a tenant; `None` removes it. Returns the revision of the change, or `None` if the store already agreed.
///
/// # Errors
/// If the store is not writable, or a newer version has written the record.
pub async fn set_owner(
    registry: &RouteRegistry,
    tenant: &str,
    ownership: Option<&Ownership>,
) -> Result<Option<Revision>, Problem> {
    let key = keys::owner(tenant);
    let wanted = ownership.map(|it| serde_json::to_vec(it).expect("an owner is JSON"));
    let (revision, is_changed) = transact(registry, &[Range::key(&key)], |listing| {
        let stored = listing.entries.first().map(|entry| &entry.value[..]);
        if stored == wanted.as_deref() {
            return Ok(Decision::Nothing(false));
        }
        let mut transaction = Transaction::default();
        match &wanted {
            None => transaction.deletes.push(key.clone()),
            Some(_) if stored.is_some_and(is_newer) => return Err(of_newer_version()),
            Some(value) => transaction.puts.push(Put {
                key: key.clone(),
                value: value.clone().into(),
                lease: None,
            }),
        }
        Ok(Decision::Commit(transaction, true))
    })
    .await?;
    Ok(is_changed.then_some(revision))
}
