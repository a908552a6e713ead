//! Everything that a store holds, carried over to another: from a router's own file to etcd when the
//! router gets company, or back.
//!
//! Keys and values are copied as they are, those of newer versions too. What hung on a lease hangs on a
//! new one of the same time to live, which runs from the copy on. What was revoked is in neither store.

mod inventory;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use config::router::EtcdStore;

use super::keys::{self, STORE_FORMAT};
use super::store::etcd::Etcd;
use super::store::{
    Committed, Embedded, KeyValue, LeaseId, MOST_CHANGES, Put, Store, StoreError, Transaction,
    embedded,
};
pub use inventory::{Inventory, inventory};
use plan::{Group, plan};

/// How often a part is written while the store is out of reach: to write it twice is no harm.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

/// Where a store is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// The embedded store in this folder.
    Folder(PathBuf),
    /// An etcd cluster.
    Etcd(EtcdStore),
}

/// Everything of a store, as of one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Records.
    pub entries: Vec<KeyValue>,
    /// The times to live of the leases that some hang on.
    pub leases: HashMap<LeaseId, Duration>,
}

/// What was carried over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// Records by kind.
    pub inventory: Inventory,
    /// Records that were only in the target, and are gone.
    pub removed: usize,
    /// The shortest time to live: what hangs on it goes then, unless it is renewed.
    pub soonest_end: Option<Duration>,
}

/// Why nothing, or not everything, was carried over.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// There is no store to read.
    #[error("{0}: no embedded store found")]
    Missing(PathBuf),
    /// There is nothing in it.
    #[error("the source has {}", config::phrases::EMPTY_STORE)]
    Empty,
    /// The target has content of its own, and nobody said that it may go.
    #[error("the target already contains {0}")]
    Occupied(Inventory),
    /// The source or the target has a newer format than this version can read.
    #[error(
        "one of the two stores was written by a newer version: copy with that version's `router`"
    )]
    Newer,
    /// A store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It failed after something had been written.
    #[error("failed after copying {written} of {all} records: {error}")]
    Partly {
        /// Records that are there.
        written: usize,
        /// Records that should be.
        all: usize,
        /// What happened.
        error: StoreError,
    },
}

impl Place {
    /// Everything that is there. An embedded store must not be in use, and stays as it is.
    ///
    /// # Errors
    /// [`CopyError::Missing`], or what the store fails with.
    pub async fn contents(&self) -> Result<Contents, CopyError> {
        match self {
            Self::Folder(folder) => {
                let found = embedded::look(folder).await?;
                let (listing, leases) = found.ok_or_else(|| CopyError::Missing(folder.clone()))?;
                Ok(Contents {
                    entries: listing.entries,
                    leases: leases.into_iter().collect(),
                })
            }
            Self::Etcd(config) => {
                let store = Etcd::open(config)?;
                let mut entries = store.list().await?.entries;
                let all: BTreeSet<LeaseId> = entries.iter().filter_map(|it| it.lease).collect();
                let mut leases = HashMap::new();
                for lease in all {
                    // One that has ended meanwhile takes its keys along.
                    if let Some(ttl) = store.time_to_live(lease).await? {
                        leases.insert(lease, ttl);
                    }
                }
                entries.retain(|it| it.lease.is_none_or(|lease| leases.contains_key(&lease)));
                Ok(Contents { entries, leases })
            }
        }
    }

    /// Opens it to be written to; an embedded store is made where there is none.
    ///
    /// # Errors
    /// What the store fails with.
    pub async fn open(&self) -> Result<Store, StoreError> {
        Ok(match self {
            Self::Folder(folder) => Store::Embedded(Embedded::open(folder).await?),
            Self::Etcd(config) => Store::Etcd(Etcd::open(config)?),
        })
    }
}

/// Writes everything into a store. `replace`: what is there already goes; else it must hold nothing but
/// what routers write by themselves.
///
/// # Errors
/// Why nothing was written, or [`CopyError::Partly`]: to ask again with `replace` ends it.
pub async fn fill(target: &Store, from: &Contents, replace: bool) -> Result<Copied, CopyError> {
    let found = inventory(from.entries.iter().map(|it| &*it.key));
    if found.is_empty() {
        return Err(CopyError::Empty);
    }
    let before = target.list().await?.entries;
    let mut formats = from.entries.iter().chain(&before);
    if formats.any(|it| it.key == STORE_FORMAT && !keys::knows_format(&it.value)) {
        return Err(CopyError::Newer);
    }
    let theirs = inventory(before.iter().map(|it| &*it.key));
    if !theirs.is_empty() && !replace {
        return Err(CopyError::Occupied(theirs));
    }
    let plan = plan(&from.entries, &before);
    let all = plan.groups.iter().map(|it| it.entries.len()).sum();
    let mut written = 0;
    let partly = |error, written| match written {
        0 => CopyError::Store(error),
        written => CopyError::Partly {
            written,
            all,
            error,
        },
    };
    let mut part = Transaction::default();
    for Group { lease, entries } in &plan.groups {
        let lease = match lease.and_then(|lease| from.leases.get(&lease)) {
            None => None,
            Some(ttl) => {
                let granted = target.grant(*ttl).await;
                Some(granted.map_err(|error| partly(error, written))?)
            }
        };
        for entry in entries {
            part.puts.push(Put {
                key: entry.key.clone(),
                value: entry.value.clone(),
                lease,
            });
            if part.check_size().is_err() {
                let last = part.puts.pop();
                let full = std::mem::take(&mut part);
                part.puts.extend(last);
                write(target, &full)
                    .await
                    .map_err(|error| partly(error, written))?;
                written += full.puts.len();
            }
        }
    }
    write(target, &part)
        .await
        .map_err(|error| partly(error, written))?;
    written += part.puts.len();
    // After what takes their place, since routers may follow.
    for some in plan.removed.chunks(MOST_CHANGES) {
        let part = Transaction {
            deletes: some.to_vec(),
            ..Transaction::default()
        };
        write(target, &part)
            .await
            .map_err(|error| partly(error, written))?;
    }
    Ok(Copied {
        inventory: found,
        removed: plan.removed.len(),
        soonest_end: plan
            .groups
            .iter()
            .filter(|it| !it.is_routers_own())
            .filter_map(|it| from.leases.get(&it.lease?).copied())
            .min(),
    })
}

async fn write(target: &Store, part: &Transaction) -> Result<(), StoreError> {
    if part.puts.is_empty() && part.deletes.is_empty() {
        return Ok(());
    }
    let mut attempt = 1;
    loop {
        match target.commit(part).await {
            Ok(Committed::Done(_)) => return Ok(()),
            Ok(Committed::Conflict) => {
                let reason = "an unconditional change failed a precondition";
                return Err(StoreError::Failed(reason.to_owned()));
            }
            Err(StoreError::Unavailable(_)) if attempt < ATTEMPTS => {
                attempt += 1;
                tokio::time::sleep(PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Records by the lease that they hang on.
fn by_lease(entries: &[KeyValue]) -> BTreeMap<LeaseId, Vec<&KeyValue>> {
    let mut groups: BTreeMap<LeaseId, Vec<&KeyValue>> = BTreeMap::new();
    for entry in entries {
        if let Some(lease) = entry.lease {
            groups.entry(lease).or_default().push(entry);
        }
    }
    groups
}
