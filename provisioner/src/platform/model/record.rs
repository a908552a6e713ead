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
    /// The brokers that all clusters admit. It is empty while they admit any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub brokers: BTreeSet<IpAddr>,
    /// Whether missing data must come from a backup.
    pub is_restoring: bool,
    pub operator_token: String,
    pub acme_key: String,
    pub backup_key: String,
    /// The broker's. `None` until the first run has generated it, or has read it from a backup.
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
    /// The [serial](config::platform::secrets_serial) of the secrets, which is the time of their last rotation in seconds since 1970.
    /// It is zero before the first rotation, and while the platform's bundle does not support it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub secrets_serial: u64,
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
    /// The stages that the CAs have yet to complete. Each round of `apply` takes the first.
    #[serde(skip_serializing_if = "is_default")]
    pub ca_stages: Vec<CaStage>,
    /// Whether the secret of the routers' client CAs has yet to be replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub is_client_ca_pending: bool,
    /// Whether those stages are part of a restore. The restore has paused the fleet, and their rollouts must run nevertheless.
    #[serde(skip_serializing_if = "is_default")]
    pub is_part_of_restore: bool,
    /// The accounts whose service bindings have yet to be revoked.
    #[serde(skip_serializing_if = "is_default")]
    pub accounts_to_unbind: BTreeSet<String>,
    /// Whether a run has tried that. A broken cluster makes it fail, so later runs try it after all their other steps.
    #[serde(skip_serializing_if = "is_default")]
    pub has_tried_unbinding: bool,
}

/// A stage of the CAs' rotation. Hosts that are one stage apart accept each other's certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CaStage {
    TrustNew,
    SignWithNew,
    RemoveOld,
}

impl CaStage {
    pub(crate) const ALL: [Self; 3] = [Self::TrustNew, Self::SignWithNew, Self::RemoveOld];
}

impl From<CaStage> for crate::model::pki::rotation::Step {
    fn from(stage: CaStage) -> Self {
        match stage {
            CaStage::TrustNew => Self::Trust,
            CaStage::SignWithNew => Self::Use,
            CaStage::RemoveOld => Self::Forget,
        }
    }
}

impl Rotation {
    /// With the current one, this stays below the six attempts that sshd allows by default.
    pub(crate) const MAX_FORMER_SSH_KEYS: usize = 4;

    /// What remains to be done, for the operator. It is empty when no rotation is in progress.
    pub(crate) fn remaining_work(&self) -> Vec<String> {
        let replacements = [
            (
                !self.former_tokens.is_empty(),
                "the old token is still accepted",
            ),
            (
                self.next_acme_key.is_some(),
                "the new ACME key is not used yet",
            ),
            (
                self.next_ssh_key.is_some() || self.is_revoking_ssh_keys,
                "the pool's hosts may still accept the old SSH key",
            ),
            (
                !self.ca_stages.is_empty()
                    || self.is_client_ca_pending
                    || self.ca_serial != self.clusters_ca_serial,
                "the old CAs may still be trusted",
            ),
        ];
        let replacements = replacements
            .into_iter()
            .filter(|(is_pending, _)| *is_pending)
            .map(|(_, what)| what.to_owned());
        let bindings = self.accounts_to_unbind.iter().map(|account| {
            let hint = match self.has_tried_unbinding {
                true => " (`provisioner fleet status` lists the clusters that need repair)",
                false => "",
            };
            format!("the kubeconfigs of the service bindings of {account} are still valid{hint}")
        });
        replacements.chain(bindings).collect()
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SshKey {
    pub private: String,
    /// `TYPE BASE64`
    pub public: String,
}

/// The values in `platform.yaml`, by path: `catalog.plans[small].sizes`.
pub(crate) type Fields = BTreeMap<String, String>;

/// What the [`Record`] keeps of a `platform.yaml` that has been applied.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedFile {
    pub fields: Fields,
    pub edits: Vec<Edit>,
}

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
    pub(crate) fn set_applied_file(&mut self, file: AppliedFile) {
        self.fields = file.fields;
        self.edits = file.edits;
    }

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

    /// The stage that the CAs take in this round. A restore first has to bring the backup's CAs back.
    pub(crate) fn ca_stage(&self) -> Option<CaStage> {
        let first = self.rotation.ca_stages.first();
        first.copied().filter(|_| !self.is_restoring)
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
