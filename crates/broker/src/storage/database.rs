//! Records in the store: their keys, their format, and transactions over them.

use daemon::stored::{DecodeError, Migration, Migrations};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use store::{Committed, KeyValue, LeaseId, Listing, Put, Range, Revision, Store, StoreError};

use crate::model::record::Cluster;
use crate::model::rejection::Rejection;

/// The formats of every record. A broker neither reads nor overwrites a record of a newer one.
const MIGRATIONS: Migrations = Migrations(&[
    Migration::Adds("the space, the shared settings, and each backup's keys and size"),
    Migration::Adds("restore points, kept hosts and credentials"),
    Migration::Adds("data disks"),
]);
const FORMAT: u32 = MIGRATIONS.newest();
/// The format of every record but that of a cluster with data disks, so that a platform without them can be rolled back.
const FORMAT_WITHOUT_DISKS: u32 = 3;

/// The keys. Account and cluster names hold no slash, so the text after them needs no escaping.
pub(crate) mod keys {
    use crate::model::record::Subject;

    pub(crate) const CLUSTERS: &str = "cluster/";
    pub(crate) const BINDINGS: &str = "binding/";
    /// Followed by a record's key. Its lease is that of the broker which works on the record.
    pub(crate) const CLAIMS: &str = "claim/";
    /// Followed by a cluster's key, it is claimed like a record's: for its backups, which run beside its other tasks.
    pub(crate) const BACKUPS: &str = "backups-of/";
    pub(crate) const API_TOKENS: &str = "api-token/";
    pub(crate) const CONTROLS: &str = "controls";
    pub(crate) const OFFSITE_BACKUP: &str = "offsite-backup";
    /// Followed by what only the running brokers need: who leads, who is there, and whose backups are complete.
    pub(crate) const REPLICATION: &str = "replication/";

    pub(crate) fn rollout(subject: Subject) -> &'static str {
        match subject {
            Subject::Release => "rollout",
            Subject::Settings => "reconfiguration",
            Subject::Hosts => "maintenance",
        }
    }

    pub(crate) fn cluster(name: &str) -> String {
        format!("{CLUSTERS}{name}")
    }

    /// Holds the cluster's name.
    pub(crate) fn instance(account: &str, id: &str) -> String {
        format!("instance/{account}/{id}")
    }

    pub(crate) fn binding(cluster: &str, id: &str) -> String {
        format!("{BINDINGS}{cluster}/{id}")
    }

    /// The name of the cluster in a binding's key; `None` for any other key.
    pub(crate) fn cluster_of_binding(key: &str) -> Option<&str> {
        Some(key.strip_prefix(BINDINGS)?.split_once('/')?.0)
    }

    /// Holds the cluster's number of hosts. Unlike the cluster's record, it rarely changes, so quota checks rarely conflict.
    pub(crate) fn usage(tenant: &str, cluster: &str) -> String {
        format!("usage/{tenant} {cluster}")
    }

    pub(crate) fn api_token(account: &str, name: &str) -> String {
        format!("{API_TOKENS}{account}/{name}")
    }

    pub(crate) fn administrator(user: &str) -> String {
        format!("administrator/{user}")
    }

    /// On a lease, so no backup has it.
    pub(crate) fn session(user: &str, digest: &str) -> String {
        format!("session/{user}/{digest}")
    }

    /// On a lease, like a session.
    pub(crate) fn shared_grant(user: &str) -> String {
        format!("shared-grant/{user}")
    }

    pub(crate) fn claim(record: &str) -> String {
        format!("{CLAIMS}{record}")
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DatabaseError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "the record {key:?} has format {format}, and this broker supports formats up to {FORMAT}: upgrade it"
    )]
    Format { key: String, format: u32 },
    #[error("the record {key:?} is corrupt: {cause}")]
    Corrupt {
        key: String,
        cause: serde_json::Error,
    },
}

impl From<DatabaseError> for Rejection {
    fn from(error: DatabaseError) -> Self {
        tracing::error!(%error, "cannot serve a request");
        Self::Unavailable
    }
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: u32,
    record: T,
}

pub(super) fn encode(record: &impl Serialize) -> Vec<u8> {
    encode_as(FORMAT_WITHOUT_DISKS, record)
}

/// An older broker would take the host that has a node's disk for a leftover, and release it.
pub(super) fn encode_cluster(cluster: &Cluster) -> Vec<u8> {
    match cluster.has_disks() {
        true => encode_as(FORMAT, cluster),
        false => encode(cluster),
    }
}

fn encode_as(format: u32, record: &impl Serialize) -> Vec<u8> {
    let envelope = Envelope { format, record };
    serde_json::to_vec(&envelope).expect("records have text keys and UTF-8 paths")
}

pub(crate) fn decode<T: DeserializeOwned>(entry: &KeyValue) -> Result<T, DatabaseError> {
    decode_value(&entry.key, &entry.value)
}

pub(crate) fn decode_value<T: DeserializeOwned>(
    key: &str,
    value: &[u8],
) -> Result<T, DatabaseError> {
    let key = || key.to_owned();
    let corrupt = |cause| DatabaseError::Corrupt { key: key(), cause };
    let Envelope::<&RawValue> { format, record } =
        serde_json::from_slice(value).map_err(corrupt)?;
    let decoded = MIGRATIONS.decode(format, record.get().as_bytes());
    decoded.map_err(|error| match error {
        DecodeError::Format { .. } => DatabaseError::Format { key: key(), format },
        DecodeError::Corrupt(cause) => corrupt(cause),
    })
}

/// The calls that a [`Transaction`] makes to its store. The simulation implements them in memory.
pub(crate) trait TransactionalStore {
    async fn read_range(&self, range: &Range) -> Result<Listing, StoreError>;
    async fn commit_changes(&self, changes: &store::Transaction) -> Result<Committed, StoreError>;
}

impl TransactionalStore for Store {
    async fn read_range(&self, range: &Range) -> Result<Listing, StoreError> {
        self.read(std::slice::from_ref(range)).await
    }

    async fn commit_changes(&self, changes: &store::Transaction) -> Result<Committed, StoreError> {
        self.commit(changes).await
    }
}

/// Reads, then writes that are committed only if nothing that was read has changed.
pub(crate) struct Transaction<'a, S = Store> {
    store: &'a S,
    since: Option<Revision>,
    changes: store::Transaction,
}

impl<'a, S: TransactionalStore> Transaction<'a, S> {
    pub(crate) fn begin(store: &'a S) -> Self {
        Self {
            store,
            since: None,
            changes: store::Transaction::default(),
        }
    }

    pub(crate) async fn read(&mut self, range: Range) -> Result<Vec<KeyValue>, DatabaseError> {
        let listing = self.store.read_range(&range).await?;
        self.since.get_or_insert(listing.revision);
        self.changes.unchanged.push(range);
        Ok(listing.entries)
    }

    pub(crate) async fn entry(&mut self, key: &str) -> Result<Option<KeyValue>, DatabaseError> {
        let entry = self.read(Range::key(key)).await?.pop();
        // The store does not count a deletion as a change.
        self.changes
            .present
            .extend(entry.iter().map(|it| it.key.clone()));
        Ok(entry)
    }

    pub(crate) async fn get<T: DeserializeOwned>(
        &mut self,
        key: &str,
    ) -> Result<Option<T>, DatabaseError> {
        self.entry(key).await?.as_ref().map(decode).transpose()
    }

    pub(crate) async fn all<T: DeserializeOwned>(
        &mut self,
        prefix: &str,
    ) -> Result<Vec<T>, DatabaseError> {
        self.read(Range::prefix(prefix))
            .await?
            .iter()
            .map(decode)
            .collect()
    }

    /// The cluster that an account knows by this ID.
    pub(crate) async fn instance(
        &mut self,
        account: &str,
        id: &str,
    ) -> Result<Option<Cluster>, DatabaseError> {
        match self.get::<String>(&keys::instance(account, id)).await? {
            Some(name) => self.get(&keys::cluster(&name)).await,
            None => Ok(None),
        }
    }

    pub(crate) fn put(&mut self, key: String, record: &impl Serialize, lease: Option<LeaseId>) {
        self.changes.puts.push(Put {
            key,
            value: encode(record).into(),
            lease,
        });
    }

    pub(crate) fn delete(&mut self, key: String) {
        self.changes.deletes.push(key);
    }

    /// Writes a cluster and the keys that are derived from it.
    pub(crate) fn put_cluster(&mut self, before: Option<&Cluster>, cluster: &Cluster) {
        let instance = |it: &Cluster| keys::instance(&it.account, &it.instance_id);
        if before.map(instance) != Some(instance(cluster)) {
            self.changes.deletes.extend(before.map(instance));
            self.put(instance(cluster), &cluster.name, None);
        }
        if before.and_then(Cluster::usage) != cluster.usage() {
            let key = keys::usage(&cluster.tenant, &cluster.name);
            match cluster.usage() {
                Some(hosts) => self.put(key, &hosts, None),
                None => self.delete(key),
            }
        }
        self.changes.puts.push(Put {
            key: keys::cluster(&cluster.name),
            value: encode_cluster(cluster).into(),
            lease: None,
        });
    }

    /// Gives a cluster the instance ID `ID.NAME`, so that another cluster can overwrite the key of its ID. Returns `false`, and
    /// writes nothing, if the account already uses that new ID.
    pub(crate) async fn free_instance_id(
        &mut self,
        mut cluster: Cluster,
    ) -> Result<bool, DatabaseError> {
        cluster.instance_id = format!("{}.{}", cluster.instance_id, cluster.name);
        let key = keys::instance(&cluster.account, &cluster.instance_id);
        if self.entry(&key).await?.is_some() {
            return Ok(false);
        }
        self.put(key, &cluster.name, None);
        self.put(keys::cluster(&cluster.name), &cluster, None);
        Ok(true)
    }

    /// Deletes the keys with this prefix, up to as many as one transaction holds. Returns their number.
    async fn delete_some(&mut self, prefix: &str) -> Result<usize, DatabaseError> {
        let entries = self.read(Range::prefix(prefix)).await?;
        self.changes.deletes = Vec::from_iter(
            entries
                .into_iter()
                .map(|it| it.key)
                .take(store::MOST_CHANGES),
        );
        Ok(self.changes.deletes.len())
    }

    /// `None` after a conflict: read and decide again.
    pub(crate) async fn commit(mut self) -> Result<Option<Revision>, DatabaseError> {
        self.changes.since = self.since.unwrap_or_default();
        if self.changes.puts.is_empty() && self.changes.deletes.is_empty() {
            return Ok(Some(self.changes.since));
        }
        Ok(match self.store.commit_changes(&self.changes).await? {
            Committed::Done(revision) => Some(revision),
            Committed::Conflict => None,
        })
    }
}

/// Deletes all keys with this prefix, and returns their number.
pub(crate) async fn delete_all(store: &Store, prefix: &str) -> Result<usize, DatabaseError> {
    let mut deleted = 0;
    loop {
        let mut transaction = Transaction::begin(store);
        match transaction.delete_some(prefix).await? {
            0 => return Ok(deleted),
            count => deleted += transaction.commit().await?.map_or(0, |_| count),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_a_newer_format_is_not_read() {
        let entry = |value: &'static str| KeyValue {
            key: "usage/a b".to_owned(),
            value: value.into(),
            created: Revision(1),
            modified: Revision(1),
            lease: None,
        };
        assert_eq!(
            decode::<usize>(&entry(r#"{"format":1,"record":3}"#)).unwrap(),
            3
        );
        let newer = decode::<usize>(&entry(r#"{"format":5,"record":3}"#));
        assert!(matches!(
            newer,
            Err(DatabaseError::Format { format: 5, .. })
        ));
    }
}
