//! What every host with the broker's role stores about the platform: its secrets, and the changes that are complete.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use agent::component::{Component, File};
use config::platform::PlatformSpec;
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
    /// The host whose files have the broker's records and the pool's leases, while any has.
    pub broker: Option<String>,
    /// Whether those belong in etcd. While `broker` is set too, they are being moved there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_shared_broker: bool,
    /// The hosts that `--without` has left out. They may have outdated secrets, and are cut off from the others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub absent: BTreeSet<String>,
    /// The routers that all clusters admit.
    pub routers: BTreeSet<IpAddr>,
    /// Whether missing data must come from a backup.
    pub is_restoring: bool,
    pub operator_token: String,
    pub acme_key: String,
    pub backup_key: String,
    /// The broker's. Releases up to 0.2.0 keep it only in its home directory.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ssh_key: Option<SshKey>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rotation: Rotation,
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

/// The secrets that are being replaced. A new one is accepted everywhere before it is used, and an old one until then.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rotation {
    pub former_tokens: Vec<String>,
    pub next_acme_key: Option<String>,
    pub next_ssh_key: Option<SshKey>,
    /// Newest first. A later rotation tries them on the hosts that this one did not reach.
    pub former_ssh_keys: Vec<SshKey>,
    /// Whether those have yet to be removed from the pool's hosts.
    pub is_revoking_ssh_keys: bool,
    /// Counts the changes of the route registry's CAs.
    pub ca_serial: u32,
    /// The last of them that all clusters have.
    pub clusters_ca_serial: u32,
}

impl Rotation {
    /// With the current one, this stays below the six attempts that sshd allows by default.
    pub(crate) const MAX_FORMER_SSH_KEYS: usize = 4;
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SshKey {
    pub private: String,
    /// `TYPE BASE64`
    pub public: String,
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

    /// One that leads to every file whose existence depends on the record.
    pub(crate) fn with_every_file(spec: &PlatformSpec) -> Self {
        let key = SshKey::default();
        Self {
            passwords: spec
                .accounts
                .iter()
                .map(|it| (it.name.clone(), String::new()))
                .collect(),
            locked_password: "locked".to_owned(),
            ssh_key: Some(key.clone()),
            rotation: Rotation {
                former_ssh_keys: vec![key; Rotation::MAX_FORMER_SSH_KEYS],
                ..Rotation::default()
            },
            ..Self::default()
        }
    }

    /// Whether a broker has been given its data.
    pub(crate) fn has_broker(&self) -> bool {
        self.broker.is_some() || self.has_shared_broker
    }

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
