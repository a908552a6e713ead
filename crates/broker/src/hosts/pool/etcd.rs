//! The leases in etcd, with one key for each host.

use std::collections::BTreeMap;

use config::router::EtcdStore;
use store::etcd::Etcd;
use store::{Committed, MOST_CHANGES, Put, Range, Revision, Store, StoreError, Transaction};
use tokio::runtime::Runtime;

use super::PoolError;
use super::leases::{FORMAT, Leases, MIGRATIONS, Record};

/// Holds [`FORMAT`]. An import writes it last, so hosts without it are incomplete.
const HEADER: &str = "format";
const HOSTS: &str = "host/";

pub(super) struct SharedLeases {
    store: Store,
    runtime: Runtime,
}

/// The keys at one revision.
pub(super) struct Stored {
    revision: Revision,
    values: BTreeMap<String, Vec<u8>>,
}

impl SharedLeases {
    pub(super) fn open(config: &EtcdStore) -> Result<Self, PoolError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime
            .map_err(|it| PoolError::Storage(format!("cannot start a client for etcd: {it}")))?;
        let etcd = runtime.block_on(async { Etcd::open(config) });
        Ok(Self {
            store: Store::Etcd(etcd.map_err(failed)?),
            runtime,
        })
    }

    pub(super) fn read(&self) -> Result<Stored, PoolError> {
        let listing = self.runtime.block_on(self.store.list()).map_err(failed)?;
        let entries = listing.entries.into_iter();
        Ok(Stored {
            revision: listing.revision,
            values: entries.map(|it| (it.key, it.value.into())).collect(),
        })
    }

    /// Writes what differs, unless another process has written since `before`.
    ///
    /// A change of many hosts takes several transactions. Those only follow `pool.yaml`, which the next call completes.
    pub(super) fn write(
        &self,
        before: &Stored,
        leases: &Leases,
        is_import: bool,
    ) -> Result<(), PoolError> {
        let mut puts = Vec::from_iter(leases.0.iter().map(|it| {
            let value = serde_json::to_vec(it).expect("a record has text keys");
            (format!("{HOSTS}{} {}", it.name, it.address), value)
        }));
        let header = (HEADER.to_owned(), FORMAT.to_string().into_bytes());
        puts.insert(if is_import { puts.len() } else { 0 }, header);
        puts.retain(|(key, value)| before.values.get(key) != Some(value));
        let mut since = before.revision;
        for puts in puts.chunks(MOST_CHANGES) {
            let put = |(key, value): &(String, Vec<u8>)| Put {
                key: key.clone(),
                value: value.clone().into(),
                lease: None,
            };
            let transaction = Transaction {
                unchanged: vec![Range::key(HEADER), Range::prefix(HOSTS)],
                since,
                puts: puts.iter().map(put).collect(),
                ..Transaction::default()
            };
            match self
                .runtime
                .block_on(self.store.commit(&transaction))
                .map_err(failed)?
            {
                Committed::Done(revision) => since = revision,
                Committed::Conflict => {
                    return Err(PoolError::Storage(
                        "another host has just changed the leases: try again".to_owned(),
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Stored {
    /// `None` for a new pool, or an interrupted import.
    pub(super) fn leases(&self) -> Result<Option<Leases>, PoolError> {
        let Some(format) = self.values.get(HEADER) else {
            return Ok(None);
        };
        let Ok(format @ 1..=FORMAT) = serde_json::from_slice(format) else {
            return Err(PoolError::Storage(
                "the leases in etcd have a newer format: upgrade the provisioner".to_owned(),
            ));
        };
        let hosts = self.values.iter().filter(|it| it.0.starts_with(HOSTS));
        let records = hosts.map(|(key, value)| {
            MIGRATIONS.decode::<Record>(format, value).map_err(|it| {
                PoolError::Storage(format!("the lease {key:?} in etcd is corrupt: {it}"))
            })
        });
        Ok(Some(Leases(records.collect::<Result<_, _>>()?)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: StoreError) -> PoolError {
    PoolError::Storage(format!("cannot use the leases in etcd: {error}"))
}
