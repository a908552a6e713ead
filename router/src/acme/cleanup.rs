//! Removes DNS-01 records, also those that another process left behind.

use registry::acme::{LedgerError, Name, Order, Records};
use registry_client::jitter::fraction;

use super::context::{Context, now};
use super::schedule::cleanup_at;
use super::wanted::{CLEANUP, Wanted};
use super::{hook, timing};

/// A hook may always fail for a record that does not exist.
const ATTEMPTS: u32 = 5;

/// Takes the name's lock and removes its records, if that is still due.
pub(super) async fn run(
    context: &Context,
    wanted: &Wanted,
    read: &Records,
) -> Result<(), LedgerError> {
    let (ledger, record) = (context.ledger()?, read.name(&wanted.name));
    if now() < cleanup_at(wanted, &record, read) {
        return Ok(());
    }
    let order = Order {
        tenant: CLEANUP.to_owned(),
        renewal: false,
        challenge: None,
    };
    let Some(lock) = ledger.lock(read, &wanted.name, &order, &[]).await? else {
        return Ok(());
    };
    let removed = ledger
        .holding(&lock, remove(context, wanted, &record))
        .await;
    ledger.unlock(lock).await;
    removed
}

/// Removes the DNS-01 records that are due. The caller holds the name's lock.
pub(super) async fn remove(
    context: &Context,
    wanted: &Wanted,
    record: &Name,
) -> Result<(), LedgerError> {
    let name = &wanted.name;
    for (value, mut cleanup) in record.txt_records.clone() {
        if now() < cleanup.retry_at {
            continue;
        }
        let record = hook::record_name(name, cleanup.alias.as_deref());
        let result = hook::run(context, "cleanup", &record, &value).await;
        if let Err(error) = &result {
            tracing::warn!(name, error = error.line(), "cannot remove a DNS-01 record");
            cleanup.failures += 1;
            cleanup.retry_at = now() + timing::backoff(cleanup.failures, u64::MAX, fraction());
        }
        let is_done = result.is_ok() || cleanup.failures >= ATTEMPTS;
        let store = |it: &mut Name| {
            match is_done {
                true => it.txt_records.remove(&value),
                false => it.txt_records.insert(value.clone(), cleanup.clone()),
            };
        };
        context.edit(wanted, store).await?;
    }
    Ok(())
}
