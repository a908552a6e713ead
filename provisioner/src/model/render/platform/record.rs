//! What every edge host stores about the platform: its secrets, and the changes that are complete.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use agent::component::{Component, File};
use serde::{Deserialize, Serialize};

use crate::model::render::{empty, live};

/// It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    /// Counts the changes. After an interrupted run, the host with the highest one is right.
    pub serial: u64,
    pub zone: String,
    /// Where the route registry's data is, once it has any.
    pub store: Option<Store>,
    /// The host with the broker's data, once it has any.
    pub broker: Option<String>,
    /// The routers that all clusters admit.
    pub routers: BTreeSet<IpAddr>,
    /// Whether missing data must come from a backup.
    pub is_restoring: bool,
    pub operator_token: String,
    pub acme_key: String,
    pub backup_key: String,
    /// By account.
    pub passwords: BTreeMap<String, String>,
    /// Removed accounts. The broker keeps them, locked, because it would not start if one had just ordered a cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub former_accounts: BTreeSet<String>,
    /// That of locked accounts. No command prints it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub locked_password: String,
    /// The broker's `generation`, which each restore raises.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u64,
    /// Whether only private addresses reach the route registry by default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_private_registry: bool,
    /// The last file that was applied completely.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fields: Fields,
    /// The latest changes of those, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub edits: Vec<Edit>,
}

/// The values in `platform.yaml`, by path: `catalog.plans[small].sizes`.
pub(crate) type Fields = BTreeMap<String, String>;

/// One `apply` of a changed file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub time: String,
    /// `USER@MACHINE`
    pub author: String,
    /// The earlier values of the fields that it changed.
    pub before: BTreeMap<String, Option<String>>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Store {
    /// In the router of this host.
    Embedded(String),
    Etcd,
}

impl Record {
    pub(crate) const PATH: &str = "/var/lib/gatehouse/platform.json";

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Self)) {
        let before = self.clone();
        change(self);
        self.serial += u64::from(*self != before);
    }

    pub(super) fn component(&self) -> Component {
        let text = serde_json::to_string_pretty(self).expect("its keys are text");
        Component {
            files: vec![File {
                mode: 0o600,
                ..live(Self::PATH, text)
            }],
            ..empty("platform record")
        }
    }
}
