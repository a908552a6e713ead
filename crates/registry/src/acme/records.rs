//! The records of one CA, in memory. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use registry_client::hex::to_hex;
use serde::de::DeserializeOwned;

use super::{Account, Budget, Delays, Name, Order};
use crate::keys::{ACME, ACME_ORDERS};
use crate::record::is_newer;
use crate::store::{Event, Put, Revision};

/// What the store holds for one CA, or the part of it that was read.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The account.
    pub account: Option<Account>,
    /// By name or wildcard.
    pub names: BTreeMap<String, Arc<Name>>,
    /// By tenant.
    pub budgets: BTreeMap<String, Budget>,
    /// By name or wildcard.
    pub orders: BTreeMap<String, Order>,
    /// How long the CAs have asked all routers to wait.
    pub pauses: Delays,
    /// Keys of records that this version must not replace: newer or unreadable.
    pub(super) frozen: BTreeSet<String>,
    pub(super) revision: Revision,
    pub(super) keys: Keys,
}

/// A record to write.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a transaction has only a few")]
pub enum Change<'a> {
    /// The account; `None` deletes it.
    Account(Option<Account>),
    /// A name.
    Name(&'a str, Name),
    /// A tenant's budget.
    Budget(&'a str, Budget),
    /// [`Records::pauses`].
    Pauses(Delays),
}

/// The keys of one CA.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    pub(super) account: String,
    pub(super) names: String,
    pub(super) budgets: String,
    pub(super) pauses: String,
}

impl Records {
    /// No records yet, of the CA with this directory URL.
    #[must_use]
    pub fn new(directory: &str) -> Self {
        let ca = to_hex(&digest(&SHA256, directory.as_bytes()).as_ref()[..8]);
        Self {
            keys: Keys {
                account: format!("{ACME}account/{ca}"),
                names: format!("{ACME}name/{ca}/"),
                budgets: format!("{ACME}budget/{ca}/"),
                pauses: format!("{ACME}pause/{ca}"),
            },
            ..Self::default()
        }
    }

    /// A copy of a name's record, or an empty one.
    #[must_use]
    pub fn name(&self, name: &str) -> Name {
        self.names
            .get(name)
            .map(|it| Name::clone(it))
            .unwrap_or_default()
    }

    /// A tenant's budget.
    #[must_use]
    pub fn budget(&self, tenant: &str) -> Budget {
        self.budgets.get(tenant).copied().unwrap_or_default()
    }

    /// Whether this version must leave a name's record alone.
    #[must_use]
    pub fn is_frozen(&self, name: &str) -> bool {
        !self.frozen.is_empty() && self.frozen.contains(&format!("{}{name}", self.keys.names))
    }

    /// Whether this version must leave the account's record alone.
    #[must_use]
    pub fn is_account_frozen(&self) -> bool {
        self.frozen.contains(&self.keys.account)
    }

    /// Applies a change of the store. False if the key is not one of this CA's.
    pub fn apply(&mut self, event: &Event) -> bool {
        let (key, value) = match event {
            Event::Put(entry) => (&*entry.key, Some(&*entry.value)),
            Event::Delete(key) => (&**key, None),
        };
        let is_readable = if key == self.keys.account {
            self.account = value.and_then(parse);
            self.account.is_some()
        } else if key == self.keys.pauses {
            self.pauses = value.and_then(parse).unwrap_or_default();
            true
        } else if let Some(name) = key.strip_prefix(&self.keys.names) {
            set(&mut self.names, name, value.and_then(parse).map(Arc::new))
        } else if let Some(tenant) = key.strip_prefix(&self.keys.budgets) {
            set(&mut self.budgets, tenant, value.and_then(parse))
        } else if let Some(name) = key.strip_prefix(ACME_ORDERS) {
            set(&mut self.orders, name, value.and_then(parse))
        } else {
            return false;
        };
        match value {
            Some(value) if !is_readable || is_newer(value) => self.frozen.insert(key.to_owned()),
            _ => self.frozen.remove(key),
        };
        true
    }
}

impl Change<'_> {
    /// The key, and its new value unless it is deleted.
    pub(super) fn encode(&self, keys: &Keys) -> (String, Option<Put>) {
        let (key, value) = match self {
            Self::Account(account) => (keys.account.clone(), account.as_ref().map(json)),
            Self::Pauses(pauses) => (keys.pauses.clone(), Some(json(pauses))),
            Self::Name(name, record) => (format!("{}{name}", keys.names), Some(json(record))),
            Self::Budget(tenant, it) => (format!("{}{tenant}", keys.budgets), Some(json(it))),
        };
        let put = value.map(|value| Put {
            key: key.clone(),
            value,
            lease: None,
        });
        (key, put)
    }
}

pub(super) fn json(record: &impl serde::Serialize) -> bytes::Bytes {
    serde_json::to_vec(record).expect("records are JSON").into()
}

pub(super) fn parse<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value).ok()
}

fn set<T>(map: &mut BTreeMap<String, T>, key: &str, value: Option<T>) -> bool {
    match value {
        Some(value) => drop(map.insert(key.to_owned(), value)),
        None => drop(map.remove(key)),
    }
    map.contains_key(key)
}
