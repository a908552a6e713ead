//! The store of several routers: an etcd cluster, over mutual TLS.
//!
//! Every call has a deadline, and goes to another member if the first does not answer. A listing
//! comes in pages, so that it may take as long as it needs. A watch stays at one member, and ends
//! when that one falls silent or has lost the others.

pub mod api;
mod failure;
mod identity;
mod members;
mod pages;
mod upkeep;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use config::router::EtcdStore;
use tracing::{debug, warn};

use super::{Committed, KeyValue, LeaseId, Listing, Range, Revision, StoreError, Transaction};
use api::{
    Compare, Comparison, DeleteRangeRequest, Operation, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, Target, TxnRequest,
};
use members::{Members, Patience, Repeat};
use pages::PageSize;
pub use upkeep::{Compacted, History, Room};
pub use watch::Watch;

/// How often a listing begins anew because its revision was compacted meanwhile.
const LISTINGS: usize = 3;

/// A store in an etcd cluster.
#[derive(Debug)]
pub struct Etcd {
    members: Arc<Members>,
    prefix: Prefix,
    /// As of the last listing, and whatever was heard since.
    cluster: Mutex<Option<ClusterTerm>>,
}

/// Tells a cluster from one that was put in its place. Its number comes from the addresses of its
/// members and `--initial-cluster-token`; its term never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClusterTerm {
    id: u64,
    term: u64,
}

impl Etcd {
    /// Reads the certificates, and connects when it is asked for something.
    ///
    /// # Errors
    /// [`StoreError::Failed`] with the file that cannot be used, or with the address or prefix that
    /// is none.
    pub fn open(store: &EtcdStore) -> Result<Self, StoreError> {
        Ok(Self {
            prefix: Prefix::new(&store.prefix)?,
            members: Arc::new(Members::new(store)?),
            cluster: Mutex::new(None),
        })
    }

    /// See [`Store::read_partly`](super::Store::read_partly). Ranges are in order and do not overlap
    /// with others of their kind; what is in `keys` comes last.
    pub(super) async fn read(
        &self,
        ranges: &[Range],
        keys: &[Range],
    ) -> Result<Listing, StoreError> {
        let get = |range: &Range, keys_only| {
            RequestOp::from(Operation::Range(RangeRequest {
                key: self.prefix.of(&range.start),
                range_end: self.prefix.of(&range.end),
                keys_only,
                ..RangeRequest::default()
            }))
        };
        let whole = ranges.iter().map(|range| get(range, false));
        let keys = keys.iter().map(|range| get(range, true));
        let mut gets: Vec<RequestOp> = whole.chain(keys).collect();
        if gets.is_empty() {
            // For the revision.
            gets.push(self.look());
        }
        let answer = self
            .members
            .call(Repeat::Always, |link| {
                let txn = TxnRequest {
                    success: gets.clone(),
                    ..TxnRequest::default()
                };
                async move { link.api.txn(txn).await }
            })
            .await?;
        let mut entries = Vec::new();
        for part in answer.responses.into_iter().filter_map(|it| it.range) {
            entries.extend(self.entries(part.kvs));
        }
        Ok(Listing {
            revision: revision_of(answer.header.map(|it| it.revision))?,
            entries,
        })
    }

    /// See [`Store::list`](super::Store::list).
    ///
    /// # Errors
    /// As [`Store::list`](super::Store::list).
    pub async fn list(&self) -> Result<Listing, StoreError> {
        for _ in 0..LISTINGS {
            match self.list_once().await {
                Err(StoreError::Compacted) => {}
                listing => return listing,
            }
        }
        let reason = "etcd is compacted faster than it can be listed";
        Err(StoreError::Unavailable(reason.into()))
    }

    async fn list_once(&self) -> Result<Listing, StoreError> {
        let mut listing = Listing {
            revision: self.now().await?,
            entries: Vec::new(),
        };
        let mut start = self.prefix.start();
        let mut size = PageSize::default();
        let mut cluster: Option<ClusterTerm> = None;
        loop {
            let page = match self.page(&start, size, listing.revision).await {
                Err(StoreError::Unavailable(reason)) => {
                    // Either the cluster is out of reach, or the page is too much for it.
                    self.now().await?;
                    let smaller = size
                        .halved()
                        .ok_or(StoreError::Unavailable(reason.clone()))?;
                    debug!(reason, keys = size.keys(), "retrying with a smaller page");
                    size = smaller;
                    continue;
                }
                page => page?,
            };
            let bytes = page.kvs.iter().map(|it| it.key.len() + it.value.len());
            size = size.after(page.kvs.len(), bytes.sum());
            let now = page.header.as_ref().map(ClusterTerm::of);
            if let (Some(before), Some(now)) = (cluster, now)
                && !now.continues(before)
            {
                // The pages before this one were another's.
                return Err(StoreError::Compacted);
            }
            cluster = now.or(cluster);
            let last = page.kvs.last().map(|last| last.key.clone());
            listing.entries.extend(self.entries(page.kvs));
            match last {
                Some(mut last) if page.more => {
                    last.push(0);
                    start = last;
                }
                _ => {
                    *self.cluster() = cluster;
                    return Ok(listing);
                }
            }
        }
    }

    /// The cluster's revision, which costs next to nothing to ask for.
    async fn now(&self) -> Result<Revision, StoreError> {
        self.read(&[], &[]).await.map(|seen| seen.revision)
    }

    async fn page(
        &self,
        start: &[u8],
        size: PageSize,
        revision: Revision,
    ) -> Result<RangeResponse, StoreError> {
        let request = RangeRequest {
            key: start.to_owned(),
            range_end: self.prefix.end(),
            limit: size.keys(),
            revision: revision.0,
            ..RangeRequest::default()
        };
        let page = self
            .members
            .call_within(Patience::PAGE, Repeat::Always, |link| {
                let request = request.clone();
                async move { link.api.range(request).await }
            });
        page.await
    }

    /// See [`Store::watch`](super::Store::watch).
    pub(super) async fn watch(&self, after: Revision) -> Result<Watch, StoreError> {
        let opened = self
            .members
            .call(Repeat::Always, |link| {
                watch::open(link, &self.prefix, after)
            })
            .await?;
        let members = Arc::clone(&self.members);
        let now = ClusterTerm::of(&opened.header);
        let same = {
            let mut cluster = self.cluster();
            let same = cluster.is_none_or(|before| now.continues(before));
            if same && cluster.is_some() {
                *cluster = Some(now);
            }
            same
        };
        let is_behind = opened.header.revision < after.0;
        let ended = (is_behind || !same).then_some(StoreError::Compacted);
        let prefix = self.prefix.clone();
        Ok(Watch::new(members, prefix, after, opened, ended))
    }

    fn cluster(&self) -> MutexGuard<'_, Option<ClusterTerm>> {
        // It is whole at every moment.
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// See [`Store::commit`](super::Store::commit).
    pub(super) async fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        let txn = self.txn(transaction);
        let answer = self
            .members
            .call(Repeat::IfUndone, |link| {
                let txn = txn.clone();
                async move { link.api.txn(txn).await }
            })
            .await?;
        if !answer.succeeded {
            return Ok(Committed::Conflict);
        }
        let revision = revision_of(answer.header.map(|it| it.revision))?;
        Ok(Committed::Done(revision))
    }

    /// A condition on a range holds if it holds for each key in it, and so if there is none
    /// (`applyCompare` in etcd's `apply.go`: what is not there has revision 0).
    fn txn(&self, transaction: &Transaction) -> TxnRequest {
        let next = transaction.since.0.saturating_add(1);
        let ranges = transaction.unchanged.iter();
        let unchanged = ranges.filter(|it| it.start < it.end).map(|range| {
            let (start, end) = (self.prefix.of(&range.start), self.prefix.of(&range.end));
            Compare::new(start, Comparison::Less, Target::ModRevision(next)).up_to(end)
        });
        let present = transaction.present.iter().map(|key| {
            let key = self.prefix.of(key);
            Compare::new(key, Comparison::Greater, Target::CreateRevision(0))
        });
        let puts = transaction.puts.iter().map(|put| {
            Operation::Put(PutRequest {
                key: self.prefix.of(&put.key),
                value: put.value.to_vec(),
                lease: put.lease.map_or(0, |lease| lease.0),
            })
        });
        let deletes = transaction.deletes.iter().map(|key| {
            let key = self.prefix.of(key);
            Operation::Delete(DeleteRangeRequest { key })
        });
        let mut changes: Vec<RequestOp> = puts.chain(deletes).map(RequestOp::from).collect();
        if changes.is_empty() {
            // Else etcd judges the conditions by what one member happens to know.
            changes.push(self.look());
        }
        TxnRequest {
            compare: unchanged.chain(present).collect(),
            success: changes,
            failure: Vec::new(),
        }
    }

    /// See [`Store::grant`](super::Store::grant).
    pub(super) async fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        let seconds = i64::try_from(seconds.max(1)).unwrap_or(i64::MAX);
        let lease = self
            .members
            // One that nobody hears of ends by itself.
            .call(Repeat::Always, |link| async move {
                link.api.grant(seconds).await
            });
        lease.await.map(LeaseId)
    }

    /// See [`Store::renew`](super::Store::renew).
    pub(super) async fn renew(&self, lease: LeaseId) -> Result<(), StoreError> {
        self.members
            .call(Repeat::Always, |link| async move {
                link.api.keep_alive(lease.0).await
            })
            .await
    }

    /// What a lease was granted for; `None` if it has ended.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] or [`StoreError::Failed`].
    pub async fn time_to_live(&self, lease: LeaseId) -> Result<Option<Duration>, StoreError> {
        let answer = self
            .members
            .call(Repeat::Always, |link| async move {
                link.api.time_to_live(lease.0).await
            })
            .await;
        match answer {
            // Of one that has ended it is -1 that remains.
            Ok(answer) if answer.ttl < 0 => Ok(None),
            Ok(answer) => Ok(u64::try_from(answer.granted_ttl)
                .ok()
                .map(Duration::from_secs)),
            Err(StoreError::LeaseGone) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// See [`Store::revoke`](super::Store::revoke).
    pub(super) async fn revoke(&self, lease: LeaseId) -> Result<(), StoreError> {
        let revoked = self
            .members
            .call(Repeat::Always, |link| async move {
                link.api.revoke(lease.0).await
            })
            .await;
        match revoked {
            Err(StoreError::LeaseGone) => Ok(()),
            other => other,
        }
    }

    /// Reads next to nothing, but as of now.
    fn look(&self) -> RequestOp {
        RequestOp::from(Operation::Range(RangeRequest {
            key: self.prefix.start(),
            limit: 1,
            ..RangeRequest::default()
        }))
    }

    fn entries(&self, found: Vec<api::KeyValue>) -> impl Iterator<Item = KeyValue> {
        let entries = found.into_iter();
        entries.filter_map(|entry| entry_of(&self.prefix, entry))
    }
}

impl ClusterTerm {
    fn of(header: &ResponseHeader) -> Self {
        Self {
            id: header.cluster_id,
            term: header.raft_term,
        }
    }

    /// Whether this can be what became of the other.
    fn continues(self, before: Self) -> bool {
        self.id == before.id && self.term >= before.term
    }
}

/// What all our keys begin with. Ends in `/`, so that no other's begin with it.
#[derive(Clone, Debug)]
struct Prefix(Arc<str>);

impl Prefix {
    fn new(prefix: &str) -> Result<Self, StoreError> {
        match prefix.ends_with('/') {
            true => Ok(Self(prefix.into())),
            false => {
                let text = format!("etcd's prefix {prefix:?} does not end in a slash");
                Err(StoreError::Failed(text))
            }
        }
    }

    fn of(&self, key: &str) -> Vec<u8> {
        [self.0.as_bytes(), key.as_bytes()].concat()
    }

    fn start(&self) -> Vec<u8> {
        self.of("")
    }

    fn end(&self) -> Vec<u8> {
        Range::prefix(&self.0).end.into_bytes()
    }
}

fn entry_of(prefix: &Prefix, entry: api::KeyValue) -> Option<KeyValue> {
    let text = String::from_utf8(entry.key).ok();
    let key = text.as_deref().and_then(|key| key.strip_prefix(&*prefix.0));
    if key == Some(upkeep::COMPACTION) {
        return None;
    }
    let Some(key) = key else {
        warn!(
            prefix = &*prefix.0,
            "etcd returned a key that is not UTF-8 or is outside the prefix"
        );
        return None;
    };
    Some(KeyValue {
        key: key.to_owned(),
        value: Bytes::from(entry.value),
        created: Revision(entry.create_revision),
        modified: Revision(entry.mod_revision),
        lease: (entry.lease != 0).then_some(LeaseId(entry.lease)),
    })
}

fn revision_of(header: Option<i64>) -> Result<Revision, StoreError> {
    let missing = || StoreError::Failed("etcd: response without a header".into());
    header.map(Revision).ok_or_else(missing)
}
