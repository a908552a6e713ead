//! A backup of the store, which fits either kind of store.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use store::{Committed, MOST_CHANGES, Put, Range, Store, Transaction};

use super::audit::RESTORING;
use crate::model::record::Cluster;
use crate::storage::database::{decode_value, keys};

const FORMAT: u32 = 1;

/// All records at one revision. Its JSON is the backup file.
#[derive(Debug, Serialize, Deserialize)]
pub struct Dump {
    format: u32,
    sha256: String,
    records: BTreeMap<String, String>,
}

impl Dump {
    /// Reads a backup file.
    ///
    /// # Errors
    /// If it is damaged, or of a newer format.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let dump: Self =
            serde_json::from_slice(bytes).context("not a complete backup of a store")?;
        ensure!(
            dump.format == FORMAT,
            "the backup has format {}: upgrade the provisioner",
            dump.format
        );
        ensure!(
            dump.sha256 == checksum(&dump.records),
            "the backup is damaged: use another one"
        );
        Ok(dump)
    }

    /// How many clusters it has.
    #[must_use]
    pub fn clusters(&self) -> usize {
        self.records
            .keys()
            .filter(|it| it.starts_with(keys::CLUSTERS))
            .count()
    }

    /// The records of its clusters.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn cluster_records(&self) -> Result<Vec<Cluster>> {
        let clusters = self
            .records
            .iter()
            .filter(|it| it.0.starts_with(keys::CLUSTERS));
        Ok(clusters
            .map(|(key, it)| decode_value(key, it.as_bytes()))
            .collect::<Result<_, _>>()?)
    }

    /// Whether another backup has the same records.
    pub(super) fn equals(&self, other: &Self) -> bool {
        self.sha256 == other.sha256
    }

    /// Leaves out the claims, which end with their broker, the state of replication, and the serial of the secrets.
    pub(crate) async fn take(store: &Store) -> Result<Self> {
        let mut records = BTreeMap::new();
        for entry in store
            .list()
            .await?
            .entries
            .into_iter()
            .filter(|it| it.lease.is_none() && !it.key.starts_with(keys::REPLICATION))
            .filter(|it| it.key != config::platform::secrets_serial::KEY)
        {
            let value = String::from_utf8(entry.value.into());
            let value = value.with_context(|| format!("the record {:?} is corrupt", entry.key))?;
            records.insert(entry.key, value);
        }
        ensure!(
            !records.is_empty() && !records.contains_key(RESTORING),
            "the store is empty or only partly restored, so there is nothing to back up: check `state` and `store`"
        );
        Ok(Self {
            format: FORMAT,
            sha256: checksum(&records),
            records,
        })
    }

    /// Fills an empty store, or one whose restore was interrupted.
    pub(super) async fn restore(&self, store: &Store) -> Result<()> {
        let listing = store.list().await?;
        let mut stale: Vec<String> = listing.entries.into_iter().map(|it| it.key).collect();
        ensure!(
            stale.is_empty() || stale.iter().any(|it| it == RESTORING),
            "the store is not empty: move broker.redb out of `state`, or choose another `store.etcd.prefix`"
        );
        stale.retain(|it| it != RESTORING);
        let mut since = listing.revision;
        let mut commit = async |puts: Vec<Put>, deletes: Vec<String>| {
            let unchanged = vec![Range::key(RESTORING)];
            let transaction = Transaction {
                unchanged,
                since,
                puts,
                deletes,
                present: Vec::new(),
            };
            match store.commit(&transaction).await? {
                Committed::Done(revision) => since = revision,
                Committed::Conflict => anyhow::bail!("another restore has started: wait for it"),
            }
            Ok(())
        };
        let put = |key: &str, value: &str| Put {
            key: key.to_owned(),
            value: value.to_owned().into(),
            lease: None,
        };
        commit(vec![put(RESTORING, "")], Vec::new()).await?;
        for keys in stale.chunks(MOST_CHANGES) {
            commit(Vec::new(), keys.to_vec()).await?;
        }
        for (key, value) in &self.records {
            commit(vec![put(key, value)], Vec::new()).await?;
        }
        commit(Vec::new(), vec![RESTORING.to_owned()]).await
    }
}

fn checksum(records: &BTreeMap<String, String>) -> String {
    let json = serde_json::to_vec(records).expect("its keys are text");
    STANDARD.encode(digest(&SHA256, &json))
}
